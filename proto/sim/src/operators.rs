//! Simulated operators: configuration changes, requests, manual changes of keys, and the repairs that the agents leave
//! to an operator.
//!
//! Operators send requests in every state, including duplicate and impossible requests. A request must be executed soon
//! or not at all: [`World::is_timely`].

use super::clock::{SEC, T, wall};
use super::faults::{Fault, Kind};
use super::postgres::Disk;
use super::world::World;
use proto::core::judge::failsafe;
use proto::core::seen::FailoverCheckpoint;
use proto::core::seen::{DataDir, Job, RequestedReinit, RequestedRestart, StopReason};
use proto::dcs::txn::{Op, Txn};
use proto::dcs::{ClusterView, FailoverRecord, Key};
use proto::ids::LeaseId;
use serde_json::Value;
use std::collections::BTreeMap;

/// A system identifier that no cluster of the simulator has.
const STRANGER: &str = "7999999999999999999";
const RUBBISH: &str = "{";

/// A request must not be executed later than this. A member refuses a request that it could not begin within 5 s.
const TIMELY: T = 12 * SEC;

/// The time limit for a switchover or failover request. The leader refuses one that it could not begin within 10 s, but
/// it may see the request up to 15 s late.
const TIMELY_IN_ETCD: T = 25 * SEC;

/// The times of the operators' requests.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    /// Requests to one member, by their numbers.
    requests: BTreeMap<u64, T>,
    /// The time of the switchover or failover request.
    handover: T,
    /// How many commits preceded that request.
    commits_before: usize,
    /// For each leader, when it began to prepare a stop, and when it last did so.
    preparations: BTreeMap<usize, (T, T)>,
}

impl World {
    /// Fails the run if a job executes a request that is too old.
    pub fn is_timely(&mut self, n: usize, job: &Job) {
        let is_still_down = self.nodes[n].pg.run != crate::postgres::Run::Running
            && self.commits.len() == self.people.commits_before;
        let asked = match job {
            // Guarantee L15: a failover remains the way out for as long as the outage lasts.
            Job::Stop {
                why: StopReason::ManualFailover,
                ..
            } if is_still_down => None,
            Job::Restart {
                request: Some(id), ..
            }
            | Job::Reinitialize {
                request: Some(id), ..
            } => self.people.requests.get(id).map(|at| (*at, TIMELY)),
            // A stop that is ordered again continues a request that began in time.
            Job::Stop {
                why: StopReason::Switchover | StopReason::ManualFailover,
                ..
            } if self.nodes[n].pg.run != crate::postgres::Run::Stopping => {
                Some((self.people.handover, TIMELY_IN_ETCD))
            }
            _ => None,
        };
        let begun = self.prepares_since(n).unwrap_or(self.now);
        let Some((asked, _)) = asked.filter(|(at, limit)| begun > at + limit) else {
            return;
        };
        let ago = (self.now - asked) / SEC;
        self.fail(format!(
            "late: n{n} begins {}, which somebody asked for {ago} s ago",
            job.label()
        ));
    }

    /// Called for each decision. A request begins with its preparation, which must not last for ever.
    pub fn note_preparation(&mut self, n: usize) {
        let memory = &self.agent(n).m;
        let runs_checkpoint = memory
            .handover
            .as_ref()
            .is_some_and(|handover| handover.checkpoint == Some(FailoverCheckpoint::Running));
        let catches_up = memory
            .handover
            .as_ref()
            .is_some_and(|handover| handover.backlog.is_some() && handover.stop_ordered.is_none());
        if memory.preparation.is_none() && !catches_up && !runs_checkpoint {
            return;
        }
        let since = self.prepares_since(n).unwrap_or(self.now);
        self.people.preparations.insert(n, (since, self.now));
        if self.now > since + 8 * self.conditions.checkpoint + 120 * SEC {
            self.fail(format!(
                "endless: n{n} has prepared its stop for {} s",
                (self.now - since) / SEC
            ));
        }
    }

    fn prepares_since(&self, n: usize) -> Option<T> {
        let (since, last) = *self.people.preparations.get(&n)?;
        (self.now < last + TIMELY).then_some(since)
    }

    /// Notes that the leader has written a failover request itself.
    pub fn leader_requests_failover(&mut self) {
        self.people.handover = self.people.handover.max(self.now);
    }

    /// A request that this member neither executes nor refuses, if there is one.
    pub fn left_undone(&self, n: usize) -> Option<String> {
        let agent = self.nodes[n].agent.as_ref()?;
        let (requests, done) = (&agent.o.requests, &agent.m);
        let restart = requests.restart.as_ref().map(|request| request.id);
        let copy = requests.reinitialize.as_ref().map(|request| request.id);
        let waits = restart.filter(|id| !done.requests.is_restart_done(*id));
        let waits = waits.or(copy.filter(|id| !done.requests.is_copy_done(*id)));
        waits.map(|id| format!("n{n} keeps request {id}: {requests:?}"))
    }

    /// Whether the member accepts requests, which needs a running agent.
    fn takes_requests(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        node.agent.is_some() && node.frozen + node.agent_frozen + node.stalled == 0
    }

    fn new_request(&mut self) -> u64 {
        self.requests += 1;
        self.people.requests.insert(self.requests, self.now);
        self.requests
    }

    /// `POST /restart`. It is refused while a job runs, unless that job is a hanging start.
    pub fn ask_restart(&mut self, n: usize) {
        if !self.takes_requests(n) {
            return;
        }
        let (id, wait) = (self.new_request(), !self.conditions.impatient);
        let agent = self.agent(n);
        let job = agent.o.job.as_ref().map(|running| &running.job);
        if matches!(job, None | Some(Job::StartStandby { .. }))
            && agent.o.requests.restart.is_none()
        {
            agent.o.requests.restart = Some(RequestedRestart {
                id,
                timeout: None,
                now: false,
                wait,
            });
            self.decide(n);
        }
    }

    fn write_by_hand(&mut self, op: Op) {
        self.commit_to_etcd(None, &Txn::always(vec![op]), LeaseId(0));
    }

    pub fn delete(&mut self, key: Key) {
        // The members then cannot detect the restore (`docs/explanation/guarantees.md`).
        if key == Key::Record && self.has_restored_record() {
            self.past_is_forgotten();
        }
        self.write_by_hand(Op::Delete(key));
        self.key_taken();
    }

    /// Overwrites `/initialize` with the identifier of another cluster, and restores it when the fault ends.
    pub fn write_system(&mut self, begins: bool) {
        let now = self.store.get("initialize").map(|e| e.value.as_str());
        let value = match (begins, now) {
            (true, Some(_)) => STRANGER.to_owned(),
            (false, Some(STRANGER)) => self.checks.system().unwrap_or_default(),
            _ => return,
        };
        self.write_by_hand(Op::put(Key::Initialize, value));
    }

    /// Overwrites `/record` with garbage, and deletes it when the fault ends.
    pub fn garble_record(&mut self, begins: bool) {
        match self.store.get("record").map(|e| e.value.as_str()) {
            Some(_) if begins => self.write_by_hand(Op::put(Key::Record, RUBBISH)),
            Some(RUBBISH) => self.delete(Key::Record),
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
        // With `force`: the running job is cancelled.
        let running = agent.o.job.as_ref().map(|running| running.id);
        agent.o.requests.reinitialize = Some(RequestedReinit {
            id,
            from_leader,
            skip_source_check: false,
        });
        if let Some(running) = running {
            self.cancel_job(n, running);
        }
        self.decide(n);
    }

    /// The operator reinitializes members that need it: those that cannot stream and may not remove their data
    /// automatically, and those with the data of a cluster that lost the bootstrap race. A member that reports
    /// divergence is repaired at once; one that merely does not stream is noticed `later`.
    pub fn operator_copies_anew(&mut self, later: bool) {
        self.operator_repairs_the_leader();
        for n in 0..self.nodes.len() {
            if later {
                self.empty_a_stranger(n);
            }
            let node = &self.nodes[n];
            let streams = node.pg.conn.is_some() || node.pg.writable();
            // A power loss before the first WAL record of a manual promotion leaves a history file that no WAL position
            // reveals.
            let by_hand =
                later && self.checks.by_hand.contains_key(&n) && !self.differs_in_number(n);
            let could_connect = self.now >= node.pg.wal_changed + self.time_to_connect();
            let asks = (!self.wipe || by_hand)
                && !streams
                && node.agent.as_ref().is_some_and(|a| {
                    let rule = a.m.last_rule.as_ref();
                    let stuck = matches!(rule, "diverged" | "left-alone")
                        || later && could_connect && matches!(rule, "following" | "wait-recopy")
                        || later && node.pg.closed && self.is_ahead_of_reverted_primary(n);
                    let asked = a.o.requests.reinitialize.as_ref();
                    stuck && asked.is_none_or(|request| a.m.requests.is_copy_done(request.id))
                });
            if asks {
                self.trace.reach("operator-copies-anew");
                self.ask_reinitialize(n, true);
            }
        }
    }

    /// Whether the member has the primary's timeline number with a different history, which its agent can detect.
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
        // The agent has exited because other members have bootstrapped the cluster, and leaves its server untouched.
        let left = self.primary().is_some() && !node.pg.writable();
        let idle = !node.pg.lives() || left;
        if node.disk.dir == DataDir::Initialised && !ours && never_ours && idle {
            self.trace.reach("operator-empties-directory");
            self.kill_postgres(n, 0);
            self.nodes[n].disk = Disk::empty();
        }
    }

    pub fn set_config(&mut self, key: &str, value: Value) {
        // If etcd has lost the configuration, the operator writes all of it again.
        let stored = self.store.get("config");
        let stored = stored.and_then(|entry| serde_json::from_str(&entry.value).ok());
        let mut doc: serde_json::Map<String, Value> = stored.unwrap_or_else(|| self.doc.clone());
        doc.insert(key.to_owned(), value);
        self.config_is(doc.clone());
        self.write_by_hand(Op::put(Key::Config, Value::Object(doc).to_string()));
    }

    /// The checks use this configuration from now on.
    pub fn config_is(&mut self, doc: serde_json::Map<String, Value>) {
        let was_paused = self.config.pause;
        self.config = crate::defaults::expected(&doc, self.config.synchronous_mode_strict);
        self.doc = doc;
        if was_paused && !self.config.pause {
            self.pause_ended();
        }
        if !self.config.is_synchronous() {
            // An asynchronous election may choose a standby that lacks the earlier synchronous commits.
            self.commits.iter_mut().for_each(|c| c.strict = false);
        }
    }

    /// Schedules a switchover for a time within the fault, or for eight hours later. The operator cancels a pending
    /// request when the fault ends.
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

    /// Writes the request as `POST /switchover` and `/failover` do, or as a control tool does that reaches no agent and
    /// therefore validates nothing.
    pub fn ask_switchover(&mut self, kind: Kind, to: usize) {
        let leader = self.store.get("leader").map(|e| e.value.clone());
        let candidate = self.names[to].clone();
        let sync = self.config.is_synchronous();
        let Some(leader) = leader else {
            if kind == Kind::Failover && (!sync || self.all_voters_stay(to)) {
                self.write_request(FailoverRecord::value(None, Some(&candidate), None));
            }
            return;
        };
        if self.rng.u32(0..6) == 0 {
            // First an invalid request (wrong leader, or a candidate that already leads), then a valid one.
            self.trace.reach("operator-asks-for-nonsense");
            let wrong = &self.names[(to + 1) % self.names.len()];
            self.write_request(FailoverRecord::value(Some(wrong), Some(&candidate), None));
        }
        if candidate.as_str() == leader {
            return;
        }
        let value = match kind {
            // A request without a leader's name can promote a member that lacks commits. So it is sent only in
            // asynchronous mode, or if the leader or the voters are alive to check the candidate.
            Kind::Failover if sync && !self.only_a_disk_hangs() && !self.all_voters_stay(to) => {
                return;
            }
            Kind::Failover => FailoverRecord::value(None, Some(&candidate), None),
            _ => {
                let named = (kind != Kind::Switchover).then_some(&candidate);
                let wait = !self.conditions.impatient;
                let options = proto::dcs::RequestOptions {
                    wait,
                    ..Default::default()
                };
                let site = self
                    .site_of(to)
                    .filter(|_| named.is_none() && self.rng.u32(0..4) > 0);
                let value =
                    FailoverRecord::value_with(Some(&leader.as_str().into()), named, None, options);
                FailoverRecord::in_site(value, site.as_deref())
            }
        };
        self.write_request(value);
    }

    /// Whether the leader is lost, the candidate is a voter, and no fault keeps another voter from responding.
    fn all_voters_stay(&self, candidate: usize) -> bool {
        let sync = self.sync_key();
        let others = self
            .faults
            .iter()
            .filter(|f| !matches!(f.kind, Kind::Failover | Kind::CutPg | Kind::Pause));
        let is_lost =
            |n: usize| sync.leader.as_ref() == Some(&self.names[n]) && !self.nodes[n].powered;
        others.count() == 1
            && self.promotions == 0
            && sync.lists(&self.names[candidate])
            && (0..self.nodes.len()).any(is_lost)
    }

    fn only_a_disk_hangs(&self) -> bool {
        self.faults.len() == 2
            && self
                .primary()
                .is_some_and(|n| self.suffers(n, Kind::DiskHangs))
    }

    /// Runs `gardenctl forget` for a member that is in `/failsafe` and has no member key, although it may return.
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

    pub fn write_request(&mut self, value: String) {
        self.people.handover = self.now;
        self.people.commits_before = self.commits.len();
        self.write_by_hand(Op::put(Key::Failover, value));
    }

    /// A configuration change may be lost with etcd, and members then keep the configuration that they know. The
    /// operator notices that and repeats the change.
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

    /// S23: after etcd was lost, the operator fails over to the member with the most WAL. A timeline from a manual
    /// promotion is ignored if there is another.
    pub fn operator_names_the_best(&mut self) {
        let initialize = self.store.get("initialize");
        if self.primary().is_some() || initialize.is_some_and(|e| e.value.is_empty()) {
            return;
        }
        let place = |n: &usize| {
            let disk = &self.nodes[*n].disk;
            let led = !self.checks.hand_made.contains(&disk.branch);
            // `gardenctl explain` names no member that cannot start, as one may that has diverged from the archive.
            let agent = self.nodes[*n].agent.as_ref();
            let fails = agent.is_some_and(|agent| agent.m.starts.failed() >= 3);
            (!fails, led, self.branches[disk.branch].tli, disk.flush)
        };
        let has_data =
            |n: &usize| self.nodes[*n].disk.dir == DataDir::Initialised && !self.nodes[*n].is_copy;
        let members = (0..self.nodes.len()).filter(|n| !self.nodes[*n].pg.remote);
        let whole = members.filter(has_data);
        let Some(best) = whole.max_by_key(place) else {
            return;
        };
        self.trace.reach("operator-names-candidate");
        self.write_request(FailoverRecord::overriding(&self.names[best]));
    }
}
