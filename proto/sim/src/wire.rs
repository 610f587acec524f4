//! Requests to etcd and their responses, in flight and at the server; watch events; and the expiry of leases.

use super::clock::{MS, SEC, T, nanos};
use super::etcd::EXPIRY_SCAN;
use super::network::{ETCD, Plane};
use super::world::{Ev, ToAgent, World};
use crate::trace::Tag;
use proto::core::seen::{Task, TaskResult};
use proto::dcs::txn::{Op, Txn, TxnOutcome};
use proto::dcs::{Entry, Key, Snapshot};
use proto::ids::{Epoch, LeaseId, Revision};
use proto::lease::ATTEMPT_LIMIT;
use proto::lease::holder::Claim;
use proto::lease::reading::{Milestone, Reading};
use proto::lease::renewer::Request;
use proto::time::MonoTime;
use std::rc::Rc;
use std::time::Duration;

/// A request in flight.
#[derive(Clone, Debug)]
pub enum Req {
    Txn(Txn, LeaseId),
    Read,
    /// A transaction that extends the leader's lease. It also reads the lease record, and the revision that a watch
    /// should have reached.
    Extend(Txn, LeaseId),
    Header,
    Grant(u64),
    Beat(LeaseId),
}

/// A response in flight.
#[derive(Clone, Debug)]
pub enum Rep {
    Txn(TxnOutcome),
    Read(Rc<Snapshot>, usize),
    Extended(TxnOutcome, Option<Entry>, Header),
    Header(Header),
    Granted(LeaseId, T),
    /// The response to a keepalive: whether etcd knows the lease.
    Beat(bool),
    /// A deposed etcd leader confirms the keepalive, but has not extended the lease.
    StaleBeat,
    /// etcd has no space left.
    NoSpace,
    /// The request was meant for another etcd cluster.
    Stranger,
}

/// The revision that a watch should have reached.
#[derive(Clone, Copy, Debug)]
pub struct Header(Reading);

impl Header {
    fn of(snapshot: &Snapshot) -> Self {
        let newest = snapshot.entries.values().map(|entry| entry.modified).max();
        Self(Reading {
            cluster_id: snapshot.cluster_id,
            revision: snapshot.revision,
            milestone: Milestone {
                newest: newest.unwrap_or(Revision(0)),
                keys: i64::try_from(snapshot.entries.len()).unwrap_or(i64::MAX),
            },
            sent_at: MonoTime::default(),
        })
    }

    /// The reading for a member that sent its request at `sent_at`.
    pub fn sent(self, sent_at: MonoTime) -> Reading {
        Reading { sent_at, ..self.0 }
    }
}

/// The purpose of a request.
#[derive(Clone, Debug)]
pub enum For {
    Commit(Task, Txn, LeaseId, Option<Claim>),
    ReadAfter(Task, TaskResult, Option<Claim>),
    Withdraw(Epoch, Txn, LeaseId),
    List,
    /// A check of the watch with this number.
    Check(u32),
    Session,
    Move,
    Extend {
        request: Box<Request>,
        /// The request to repeat after each interval of this length without a response, up to the time `until`.
        again: (Req, Duration),
        until: MonoTime,
    },
}

/// A request whose response is awaited.
#[derive(Clone, Debug)]
pub struct Sent {
    what: For,
    at: MonoTime,
    /// How often the member had seen etcd replaced by then.
    replacements: u64,
}

impl Sent {
    pub fn extends_the_lease(&self) -> bool {
        matches!(self.what, For::Extend { .. })
    }

    fn of_keeper(&self) -> bool {
        matches!(self.what, For::Session | For::Move | For::Extend { .. })
    }
}

fn adds(txn: &Txn) -> bool {
    txn.then.iter().any(|op| matches!(op, Op::Put { .. }))
}

impl World {
    pub fn request(&mut self, n: usize, req: Req, limit: T, what: For) {
        self.requests += 1;
        let (id, at) = (self.requests, self.local(n));
        self.send(n, id, req);
        let replacements = self.agent(n).watched.keys.replacements();
        let sent = Sent {
            what,
            at,
            replacements,
        };
        self.wait_for(n, id, limit, sent);
    }

    fn wait_for(&mut self, n: usize, id: u64, limit: T, sent: Sent) {
        let keeper = sent.of_keeper();
        self.agent(n).pending.push((id, sent));
        self.agent_after(n, limit, ToAgent::Timeout { id, keeper });
    }

    fn send(&mut self, n: usize, id: u64, req: Req) {
        let inc = self.inc(n);
        let world = self.agent(n).cluster_id;
        if self.net.ok(Plane::Etcd, n, ETCD) && self.nodes[n].powered {
            let wait = self.latency(Plane::Etcd, n, ETCD);
            let req = Box::new(req);
            self.after(
                wait,
                Ev::Arrive {
                    n,
                    inc,
                    id,
                    req,
                    world,
                },
            );
        }
    }

    pub fn arrive(&mut self, n: usize, inc: u32, id: u64, req: Req, world: u64) {
        if self.store.down > 0 {
            // Some requests are queued until etcd has a leader again, without their sender knowing.
            if self.rng.u32(0..4) == 0 {
                let wait = self.rng.u64(100..1_500) * MS;
                self.after(
                    wait,
                    Ev::Arrive {
                        n,
                        inc,
                        id,
                        req: Box::new(req),
                        world,
                    },
                );
            }
            return;
        }
        let rep = self.serve(n, req, world);
        let keeper = self.nodes[n]
            .agent
            .as_ref()
            .and_then(|a| a.pending.iter().find(|(asked, _)| *asked == id))
            .is_some_and(|(_, what)| what.of_keeper());
        let lost = self.net.lossy > 0 && self.rng.u32(0..100) < self.net.lossy;
        if self.net.ok(Plane::Etcd, ETCD, n) && !lost {
            let wait = self.latency(Plane::Etcd, n, ETCD);
            let rep = Box::new(rep);
            let what = ToAgent::Reply { id, keeper, rep };
            self.after(wait, Ev::Agent { n, inc, what });
        }
    }

    /// etcd's response to a client that is not a member; `None` if it does not respond.
    pub fn ask_etcd(&mut self, req: Req) -> Option<Rep> {
        let here = self.store.snap.cluster_id;
        (self.store.down == 0).then(|| self.serve(0, req, here))
    }

    fn serve(&mut self, n: usize, req: Req, world: u64) -> Rep {
        let here = self.store.snap.cluster_id;
        let now = self.now;
        match req {
            Req::Header => Rep::Header(Header::of(self.read_by(n).0)),
            Req::Read => {
                let (snapshot, log) = self.read_by(n);
                Rep::Read(Rc::new(snapshot.clone()), log)
            }
            _ if world != here => Rep::Stranger,
            Req::Txn(txn, _) | Req::Extend(txn, _)
                if self.store.full > 0 && (self.store.past_quota || adds(&txn)) =>
            {
                Rep::NoSpace
            }
            Req::Grant(_) if self.store.full > 0 => Rep::NoSpace,
            Req::Txn(txn, session) => Rep::Txn(self.commit_to_etcd(Some(n), &txn, session)),
            Req::Extend(txn, session) => {
                let outcome = self.commit_to_etcd(Some(n), &txn, session);
                let record = self.store.get("record").cloned();
                Rep::Extended(outcome, record, Header::of(&self.store.snap))
            }
            Req::Grant(seconds) => {
                let (id, ttl) = self.store.grant(now, seconds);
                self.expect_expiry(id.0, now + ttl);
                Rep::Granted(id, ttl)
            }
            Req::Beat(_) if self.asks_a_stale_lessor(n) => Rep::StaleBeat,
            Req::Beat(id) => match self.store.keep_alive(now, id) {
                Some(_) => Rep::Beat(true),
                None => Rep::Beat(false),
            },
        }
    }

    /// Whether keepalives go to a deposed etcd leader. The agent switches servers after a keepalive was not confirmed.
    fn asks_a_stale_lessor(&self, n: usize) -> bool {
        let left = self.nodes[n].agent.as_ref().is_some_and(|a| a.keeper.left);
        self.nodes[n].stale_lessor > 0 && !left
    }

    /// What this member reads, and where a watch continues from there: even linearizable reads could return stale data
    /// in etcd before 3.4.42, 3.5.28 and 3.6.9 (etcd 20418).
    fn read_by(&self, n: usize) -> (&Snapshot, usize) {
        let now = &self.store.snap;
        match &self.nodes[n].past {
            Some((past, log)) if past.cluster_id == now.cluster_id => (past, *log),
            _ => (now, self.store.log.len()),
        }
    }

    /// Every write to etcd passes here, so that the checks see it and the watches deliver it.
    pub fn commit_to_etcd(&mut self, by: Option<usize>, txn: &Txn, session: LeaseId) -> TxnOutcome {
        let renews = txn.then.iter().any(|op| *op.key() == Key::Record);
        let before = renews.then(|| self.store.get("record").cloned()).flatten();
        let outcome = self.store.commit(txn, session);
        if let TxnOutcome::Committed(revision) = outcome {
            self.trace.mix(u64::try_from(revision.0).unwrap_or(0));
            self.committed(by, txn, before.as_ref());
            self.tell_watches();
        }
        outcome
    }

    pub fn expect_expiry(&mut self, id: i64, at: T) {
        let late = self.rng.u64(0..EXPIRY_SCAN);
        let world = self.store.snap.cluster_id;
        self.push(at + late, Ev::Expiry { id, world });
    }

    pub fn lease_expires(&mut self, id: i64, world: u64) {
        if self.store.snap.cluster_id != world {
            return;
        }
        let Some(lease) = self.store.leases.get(&id) else {
            return;
        };
        if self.store.down > 0 {
            self.expect_expiry(id, self.now + SEC);
        } else if lease.expires > self.now {
            let at = lease.expires;
            self.expect_expiry(id, at);
        } else if self.store.revoke(id) {
            self.note(Tag::Etcd, || format!("lease {id} expired"));
            self.tell_watches();
        }
    }

    /// Schedules the delivery of changes to the open watches.
    pub fn tell_watches(&mut self) {
        let upto = self.store.log.len();
        for n in 0..self.nodes.len() {
            let inc = self.inc(n);
            let Some(agent) = self.nodes[n]
                .agent
                .as_ref()
                .filter(|a| a.watched.keys.is_live())
            else {
                continue;
            };
            if agent.watch_broken || agent.cluster_id != self.store.snap.cluster_id {
                continue;
            }
            let watch = agent.watch;
            if !self.net.ok(Plane::Etcd, ETCD, n) || !self.nodes[n].powered {
                // A broken watch delivers nothing until the agent closes the connection.
                self.agent(n).watch_broken = true;
                continue;
            }
            let wait = self.latency(Plane::Etcd, n, ETCD);
            let at = (self.now + wait).max(self.agent(n).watch_last + 1);
            self.agent(n).watch_last = at;
            self.push(
                at,
                Ev::Agent {
                    n,
                    inc,
                    what: ToAgent::Watch { watch, upto },
                },
            );
        }
    }

    /// For how much longer a request without a response stays open. A lease extension is resent to the next server. A
    /// read is resent as TCP would retransmit it.
    fn waits_longer(&mut self, n: usize, id: u64, sent: &Sent) -> Option<Duration> {
        let now = self.local(n);
        let (req, more) = match &sent.what {
            For::Extend { again, until, .. } if now + again.1 / 2 <= *until => {
                (again.0.clone(), again.1.min(now.until(*until)))
            }
            For::Check(_) if self.awaits_read(n, sent.at, true) => (Req::Header, ATTEMPT_LIMIT),
            For::List if self.awaits_read(n, sent.at, false) => (Req::Read, ATTEMPT_LIMIT),
            _ => return None,
        };
        self.send(n, id, req);
        Some(more)
    }

    pub fn answered(&mut self, n: usize, id: u64, sent: Sent, rep: Option<Rep>) {
        if rep.is_none()
            && let Some(more) = self.waits_longer(n, id, &sent)
        {
            return self.wait_for(n, id, nanos(more), sent);
        }
        let is_replaced = sent.replacements != self.agent(n).watched.keys.replacements();
        let rep = rep.filter(|rep| match rep {
            Rep::Txn(TxnOutcome::Committed(_)) | Rep::Extended(TxnOutcome::Committed(_), ..) => {
                !is_replaced
            }
            rep => !matches!(rep, Rep::Stranger | Rep::NoSpace),
        });
        let now = self.local(n);
        let agent = self.agent(n);
        let patience = match sent.of_keeper() {
            true => &mut agent.keeper.patience,
            false => &mut agent.patience,
        };
        match rep {
            Some(_) => patience.answered(now.since(sent.at), now),
            None => patience.failed(now.since(sent.at), 1, now),
        }
        match (sent.what, rep) {
            (For::Commit(task, txn, session, record), rep) => {
                let outcome = match rep {
                    Some(Rep::Txn(outcome)) => outcome,
                    _ => TxnOutcome::Unknown("no answer".into()),
                };
                self.commit_answered(n, task, &txn, session, record, outcome);
            }
            (For::ReadAfter(task, result, record), _) => self.task_done(n, task, result, record),
            (For::Withdraw(epoch, txn, session), Some(Rep::Txn(TxnOutcome::Committed(rev)))) => {
                self.fold_own(n, &txn, session, rev);
                self.withdraw_on_disk(n, epoch);
            }
            (For::Withdraw(..), _) => {
                let unknown = TaskResult::Txn(TxnOutcome::Unknown("no answer".into()));
                self.task_done(n, Task::CutOff, unknown, None);
            }
            (For::List, Some(Rep::Read(snapshot, log))) => self.listed(n, &snapshot, log),
            (For::List, _) => self.list_failed(n),
            (For::Check(watch), _) if watch != self.agent(n).watch => {}
            (For::Check(_), Some(Rep::Header(read))) => self.checked(n, &read.sent(sent.at)),
            (For::Check(_), _) => self.check_unanswered(n),
            (For::Session, rep) => self.session_answered(n, sent.at, rep),
            (For::Move, _) => self.session_again(n, 0),
            (For::Extend { request, .. }, rep) => self.extension_answered(n, &request, rep),
        }
    }
}
