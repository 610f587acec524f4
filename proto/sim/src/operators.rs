//! What people do: the configuration, requests, keys deleted or written by hand, and what an operator does
//! where the cluster leaves it to one.
//!
//! They ask in every state, also in the wrong one, twice, and for what cannot be. What they ask for is
//! done soon or not at all: [`World::is_timely`].

use super::clock::{SEC, T, wall};
use super::faults::{Fault, Kind};
use super::postgres::Disk;
use super::world::World;
use proto::core::judge::failsafe;
use proto::core::seen::{DataDir, Job, RequestedReinit, RequestedRestart, StopReason};
use proto::dcs::txn::{Op, Txn};
use proto::dcs::{ClusterView, FailoverRecord, Key};
use proto::ids::LeaseId;
use serde_json::Value;
use std::collections::BTreeMap;

/// An identifier that no cluster of the simulator has.
const STRANGER: &str = "7999999999999999999";
const RUBBISH: &str = "{";

/// What is carried out later than this is a surprise. A member refuses after 5 s what it could not begin.
const TIMELY: T = 12 * SEC;

/// The same of a request for another leader. That refuses after 10 s what it could not begin, but it may
/// have been cut off from etcd for as long as a fault lasts, and hear of the request then.
const TIMELY_IN_ETCD: T = 25 * SEC;

/// What somebody has asked for, and when.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    /// OperatorRequests to one member, by their numbers.
    wishes: BTreeMap<u64, T>,
    /// The request for another leader.
    handover: T,
}

impl World {
    /// Fails the run when a job does what somebody asked for long ago.
    pub fn is_timely(&mut self, n: usize, job: &Job) {
        let asked = match job {
            Job::Restart { wish: Some(id), .. } | Job::Reinitialize { wish: Some(id), .. } => {
                self.people.wishes.get(id).map(|at| (*at, TIMELY))
            }
            Job::Stop {
                why: StopReason::Switchover | StopReason::ManualFailover,
                ..
            } => Some((self.people.handover, TIMELY_IN_ETCD)),
            _ => None,
        };
        let Some((asked, _)) = asked.filter(|(at, limit)| self.now > at + limit) else {
            return;
        };
        let ago = (self.now - asked) / SEC;
        self.fail(format!(
            "late: n{n} begins {}, which somebody asked for {ago} s ago",
            job.label()
        ));
    }

    /// The leader has written the request itself, or a long fault has ended: it may see the request only now, and cannot tell
    /// its age.
    pub fn request_is_seen_late(&mut self) {
        self.people.handover = self.people.handover.max(self.now);
    }

    /// What this member was asked for and neither does nor refuses.
    pub fn left_undone(&self, n: usize) -> Option<String> {
        let agent = self.nodes[n].agent.as_ref()?;
        let (wishes, done) = (&agent.o.wishes, &agent.m);
        let restart = wishes.restart.as_ref().map(|wish| wish.id);
        let copy = wishes.reinitialize.as_ref().map(|wish| wish.id);
        let waits = restart.filter(|id| done.requests.restart_done != Some(*id));
        let waits = waits.or(copy.filter(|id| done.requests.copy_done != Some(*id)));
        waits.map(|id| format!("n{n} keeps request {id}: {wishes:?}"))
    }

    /// Nobody answers where an agent does not run.
    fn takes_requests(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        node.agent.is_some() && node.frozen + node.agent_frozen + node.stalled == 0
    }

    fn new_request(&mut self) -> u64 {
        self.requests += 1;
        self.people.wishes.insert(self.requests, self.now);
        self.requests
    }

    /// `POST /restart`, refused while a job runs that is not a start which hangs.
    pub fn ask_restart(&mut self, n: usize) {
        if !self.takes_requests(n) {
            return;
        }
        let id = self.new_request();
        let agent = self.agent(n);
        let job = agent.o.job.as_ref().map(|running| &running.job);
        if matches!(job, None | Some(Job::StartStandby { .. })) && agent.o.wishes.restart.is_none()
        {
            agent.o.wishes.restart = Some(RequestedRestart {
                id,
                timeout: None,
                now: false,
            });
            self.decide(n);
        }
    }

    fn write_by_hand(&mut self, op: Op) {
        self.commit_to_etcd(None, &Txn::always(vec![op]), LeaseId(0));
    }

    pub fn delete(&mut self, key: Key) {
        self.write_by_hand(Op::Delete(key));
        self.key_taken();
    }

    /// Overwrites `/initialize` with the identifier of another cluster, and sets it right again.
    pub fn write_system(&mut self, begins: bool) {
        let now = self.store.get("initialize").map(|e| e.value.as_str());
        let value = match (begins, now) {
            (true, Some(_)) => STRANGER.to_owned(),
            (false, Some(STRANGER)) => self.checks.system().unwrap_or_default(),
            _ => return,
        };
        self.write_by_hand(Op::put(Key::Initialize, value));
    }

    /// Overwrites `/record`, and takes it away again.
    pub fn garble_record(&mut self, begins: bool) {
        match self.store.get("record").map(|e| e.value.as_str()) {
            Some(_) if begins => self.write_by_hand(Op::put(Key::Record, RUBBISH)),
            Some(RUBBISH) => {
                // Nobody knows any more how long the last primary may write: whoever does not look breaks S2.
                self.checks.lease_broken |= self.nodes.iter().any(|node| node.pg.writable());
                self.delete(Key::Record);
            }
            _ => {}
        }
    }

    pub fn ask_reinitialize(&mut self, n: usize, from_leader: bool) {
        let view = self.nodes[n]
            .agent
            .as_ref()
            .and_then(|a| a.o.dcs.view.as_ref());
        let leader = view.and_then(|view| view.leader_name());
        if !self.takes_requests(n) || leader.is_none_or(|leader| *leader == self.names[n]) {
            return;
        }
        let id = self.new_request();
        let agent = self.agent(n);
        // With `force`: whatever runs is cancelled.
        let running = agent.o.job.as_ref().map(|running| running.id);
        agent.o.wishes.reinitialize = Some(RequestedReinit { id, from_leader });
        if let Some(running) = running {
            self.cancel_job(n, running);
        }
        self.decide(n);
    }

    /// Where nothing may be thrown away without a person, a member that does not stream waits for one; and
    /// so does one whose data are of a cluster that lost the race to be made. Who says that it has diverged
    /// is helped at once; who only does not stream is noticed `later`.
    pub fn operator_copies_anew(&mut self, later: bool) {
        for n in 0..self.nodes.len() {
            if later {
                self.empty_a_stranger(n);
            }
            let node = &self.nodes[n];
            let streams = node.pg.conn.is_some() || node.pg.writable();
            // A promotion by hand that lost power before its first record leaves a history that no position shows.
            let by_hand =
                later && self.checks.by_hand.contains_key(&n) && !self.differs_in_number(n);
            let asks = (!self.wipe || by_hand)
                && !streams
                && node.agent.as_ref().is_some_and(|a| {
                    let rule = a.m.last_rule.as_ref();
                    let stuck = matches!(rule, "diverged" | "left-alone")
                        || later && matches!(rule, "following" | "wait-recopy");
                    let asked = a.o.wishes.reinitialize.as_ref();
                    stuck && asked.is_none_or(|wish| a.m.requests.copy_done == Some(wish.id))
                });
            if asks {
                self.trace.reach("operator-copies-anew");
                self.ask_reinitialize(n, true);
            }
        }
    }

    /// It has the number of the primary's timeline with another history: that its own agent can tell.
    fn differs_in_number(&self, n: usize) -> bool {
        let Some(primary) = self.primary() else {
            return false;
        };
        let branch = |n: usize| self.nodes[n].disk.branch;
        let (ours, theirs) = (branch(n), branch(primary));
        let number = |b: usize| self.branches[b].tli;
        number(ours) == number(theirs) && self.history(ours) != self.history(theirs)
    }

    fn empty_a_stranger(&mut self, n: usize) {
        let node = &self.nodes[n];
        let ours = self.checks.system() == Some(node.disk.system.to_string());
        let never_ours = !self.commits.iter().any(|c| c.strict && c.node == n);
        // Its agent has ended beside a cluster that others have made, and touches nothing.
        let left = self.primary().is_some() && !node.pg.writable();
        let idle = !node.pg.lives() || left;
        if node.disk.dir == DataDir::Initialised && !ours && never_ours && idle {
            self.trace.reach("operator-empties-directory");
            self.kill_postgres(n, 0);
            self.nodes[n].disk = Disk::empty();
        }
    }

    pub fn set_config(&mut self, key: &str, value: Value) {
        // Where etcd has lost it, an operator writes the whole anew.
        let stored = self.store.get("config");
        let stored = stored.and_then(|entry| serde_json::from_str(&entry.value).ok());
        let mut doc: serde_json::Map<String, Value> = stored.unwrap_or_else(|| self.doc.clone());
        doc.insert(key.to_owned(), value);
        self.config_is(doc.clone());
        self.write_by_hand(Op::put(Key::Config, Value::Object(doc).to_string()));
    }

    /// The checks go by this configuration from now on.
    pub fn config_is(&mut self, doc: serde_json::Map<String, Value>) {
        let was_paused = self.config.pause;
        self.config = proto::config::ClusterConfig::parse(&doc);
        self.doc = doc;
        if was_paused && !self.config.pause {
            self.pause_ended();
        }
        if !self.config.is_synchronous() {
            // An asynchronous election may choose a standby that lacks them.
            self.commits.iter_mut().for_each(|c| c.strict = false);
        }
    }

    /// For a time within the fault, or for eight hours later. The operator cancels what is left when the fault ends.
    pub fn schedule_switchover(&mut self, fault: &Fault, to: usize, begins: bool) {
        let request = self.store.get("failover");
        if !begins && request.is_some_and(|entry| entry.value.contains("scheduled_at")) {
            return self.write_by_hand(Op::put(Key::Failover, "{}"));
        }
        let leader = self.store.get("leader").filter(|_| begins);
        let Some(leader) = leader.map(|entry| entry.value.as_str().into()) else {
            return;
        };
        let soon = fault.dice.is_multiple_of(2);
        let at = self.now + if soon { fault.lasts / 2 } else { 28_800 * SEC };
        let (candidate, time) = (Some(&self.names[to]), wall(at).to_iso());
        self.write_request(FailoverRecord::value(Some(&leader), candidate, Some(&time)));
        self.people.handover = at;
    }

    /// What `POST /switchover` and `/failover` write, and what a control tool writes that reaches no
    /// agent: that one judges nothing.
    pub fn ask_switchover(&mut self, kind: Kind, to: usize) {
        let leader = self.store.get("leader").map(|e| e.value.clone());
        let candidate = self.names[to].clone();
        let sync = self.config.is_synchronous();
        let Some(leader) = leader else {
            if kind == Kind::Failover && !sync {
                self.write_request(FailoverRecord::value(None, Some(&candidate), None));
            }
            return;
        };
        if self.rng.u32(0..6) == 0 {
            // Of somebody who does not lead, or to whom leads already; then again, and right.
            self.trace.reach("operator-asks-for-nonsense");
            let wrong = &self.names[(to + 1) % self.names.len()];
            self.write_request(FailoverRecord::value(Some(wrong), Some(&candidate), None));
        }
        if candidate.as_str() == leader {
            return;
        }
        let value = match kind {
            // Without a leader's name any member will do, also one that lacks commits: only where
            // none are promised, or where the leader lives to check the candidate.
            Kind::Failover if sync && !self.only_a_disk_hangs() => return,
            Kind::Failover => FailoverRecord::value(None, Some(&candidate), None),
            Kind::Switchover => FailoverRecord::value(Some(&leader.as_str().into()), None, None),
            _ => FailoverRecord::value(Some(&leader.as_str().into()), Some(&candidate), None),
        };
        self.write_request(value);
    }

    fn only_a_disk_hangs(&self) -> bool {
        self.faults.len() == 2
            && self
                .primary()
                .is_some_and(|n| self.suffers(n, Kind::DiskHangs))
    }

    /// `gardenctl forget` for a listed member without a key, although it may return.
    pub fn forget_an_absent_member(&mut self) {
        let view = ClusterView::read(&self.store.snap);
        let Some(name) = failsafe::absent(&view).next() else {
            return;
        };
        if let Ok(txn) = failsafe::forget(&view, name) {
            self.trace.reach("member-forgotten");
            self.checks.list_shrank = true;
            self.commit_to_etcd(None, &txn, LeaseId(0));
        }
    }

    fn write_request(&mut self, value: String) {
        self.people.handover = self.now;
        self.write_by_hand(Op::put(Key::Failover, value));
    }

    /// What an operator has changed may be lost with etcd, and then the members go on as they know it: who sees that
    /// changes it again.
    pub fn operator_changes_again(&mut self) {
        let stored = self.store.get("config");
        let stored = stored.and_then(|entry| serde_json::from_str(&entry.value).ok());
        if stored.is_some_and(|stored: serde_json::Map<String, Value>| stored != self.doc) {
            self.trace.reach("operator-changes-again");
            let doc = Value::Object(self.doc.clone()).to_string();
            self.write_by_hand(Op::put(Key::Config, doc));
        }
        let paused = |agent: &super::shell::Agent| agent.s.cluster.pause;
        let seen = self
            .nodes
            .iter()
            .any(|n| n.agent.as_ref().is_some_and(paused));
        if seen && !self.config.pause {
            self.trace.reach("operator-resumes-again");
            self.set_config("pause", serde_json::json!(false));
        }
    }

    /// S23: after etcd was lost a person looks who has most, and says so. A timeline that was made by hand does not
    /// count, if there is another.
    pub fn operator_names_the_best(&mut self) {
        let initialize = self.store.get("initialize");
        if self.primary().is_some() || initialize.is_some_and(|e| e.value.is_empty()) {
            return;
        }
        let place = |n: &usize| {
            let disk = &self.nodes[*n].disk;
            let led = !self.checks.hand_made.contains(&disk.branch);
            (led, self.branches[disk.branch].tli, disk.flush)
        };
        let has_data =
            |n: &usize| self.nodes[*n].disk.dir == DataDir::Initialised && !self.nodes[*n].is_copy;
        let whole = (0..self.nodes.len()).filter(has_data);
        let Some(best) = whole.max_by_key(place) else {
            return;
        };
        self.trace.reach("operator-names-candidate");
        self.write_request(FailoverRecord::overriding(&self.names[best]));
    }
}
