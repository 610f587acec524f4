//! Requests to etcd and their answers, on their way and at the server; what its watches bring; and leases that run out.

use super::clock::{MS, SEC, T};
use super::etcd::EXPIRY_SCAN;
use super::keeper::RETRY_PAUSE;
use super::network::{ETCD, Plane};
use super::story::Tag;
use super::world::{Ev, ToAgent, World};
use proto::core::seen::{Task, TaskResult};
use proto::dcs::txn::{Op, Txn, TxnOutcome};
use proto::dcs::{Entry, Key, LeaseRecord, Snapshot};
use proto::ids::{Epoch, LeaseId, Revision};
use proto::lease::record::Terms;
use proto::time::MonoTime;
use std::rc::Rc;
use std::time::Duration;

/// A request as it travels.
#[derive(Clone, Debug)]
pub enum Req {
    Txn(Txn, LeaseId),
    Read,
    Record,
    Header,
    Grant(u64),
    Beat(LeaseId),
}

/// An answer as it travels.
#[derive(Clone, Debug)]
pub enum Rep {
    Txn(TxnOutcome),
    Read(Rc<Snapshot>, usize),
    Record(Option<Entry>),
    Header(u64, i64),
    Granted(LeaseId, T),
    /// Whether the lease is known.
    Beat(bool),
    /// A deposed leader of etcd says that it is, and has not lengthened it.
    StaleBeat,
    /// It has no space left.
    NoSpace,
    /// It was meant for another cluster.
    Stranger,
}

/// What an answer is for.
#[derive(Clone, Debug)]
pub enum For {
    Commit(Task, Txn, LeaseId, Option<(LeaseRecord, MonoTime)>),
    ReadAfter(Task, TaskResult, Option<(LeaseRecord, MonoTime)>),
    Withdraw(Epoch, Txn, LeaseId),
    List,
    Check,
    Grant(Duration, MonoTime),
    Move,
    Beat(MonoTime),
    LeaderIsOurs(MonoTime),
    Renew(Terms, LeaseRecord, Txn, LeaseId),
    /// The record stands as the leader has written it.
    CheckRecord(Terms, MonoTime),
    ReadRecord(Terms),
}

impl For {
    fn of_keeper(&self) -> bool {
        matches!(
            self,
            Self::Grant(..)
                | Self::Move
                | Self::Beat(_)
                | Self::LeaderIsOurs(_)
                | Self::Renew(..)
                | Self::CheckRecord(..)
                | Self::ReadRecord(_)
        )
    }
}

fn adds(txn: &Txn) -> bool {
    txn.then.iter().any(|op| matches!(op, Op::Put { .. }))
}

impl World {
    pub fn request(&mut self, n: usize, req: Req, limit: T, what: For) {
        let keeper = what.of_keeper();
        let id = self.pend(n, what);
        let inc = self.inc(n);
        let world = self.agent(n).cluster_id;
        if self.net.ok(Plane::Etcd, n, ETCD) && self.nodes[n].powered {
            let wait = self.net.latency(Plane::Etcd, &mut self.rng);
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
        self.agent_after(n, limit, ToAgent::Timeout { id, keeper });
    }

    pub fn arrive(&mut self, n: usize, inc: u32, id: u64, req: Req, world: u64) {
        if self.store.down > 0 {
            // Some requests wait in a queue until there is a leader again: unknown to their sender.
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
            let wait = self.net.latency(Plane::Etcd, &mut self.rng);
            let rep = Box::new(rep);
            let what = ToAgent::Reply { id, keeper, rep };
            self.after(wait, Ev::Agent { n, inc, what });
        }
    }

    /// What etcd answers somebody who is no member; `None` for nothing.
    pub fn ask_etcd(&mut self, req: Req) -> Option<Rep> {
        let here = self.store.snap.cluster_id;
        (self.store.down == 0).then(|| self.serve(0, req, here))
    }

    fn serve(&mut self, n: usize, req: Req, world: u64) -> Rep {
        let here = self.store.snap.cluster_id;
        let now = self.now;
        match req {
            Req::Header => Rep::Header(here, self.read_by(n).0.revision.0),
            Req::Read => {
                let (snapshot, log) = self.read_by(n);
                Rep::Read(Rc::new(snapshot.clone()), log)
            }
            _ if world != here => Rep::Stranger,
            Req::Txn(txn, _) if self.store.full > 0 && (self.store.past_quota || adds(&txn)) => {
                Rep::NoSpace
            }
            Req::Grant(_) if self.store.full > 0 => Rep::NoSpace,
            Req::Txn(txn, session) => Rep::Txn(self.commit_to_etcd(Some(n), &txn, session)),
            Req::Record => Rep::Record(self.store.get("record").cloned()),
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

    /// Once a proof was not answered there, another server is asked.
    fn asks_a_stale_lessor(&self, n: usize) -> bool {
        let left = self.nodes[n].agent.as_ref().is_some_and(|a| a.keeper.left);
        self.nodes[n].stale_lessor > 0 && !left
    }

    /// What this member reads, and where a watch goes on from there: even linearizable reads were answered
    /// with the past by etcd before 3.4.42, 3.5.28 and 3.6.9 (etcd 20418).
    fn read_by(&self, n: usize) -> (&Snapshot, usize) {
        let now = &self.store.snap;
        match &self.nodes[n].past {
            Some((past, log)) if past.cluster_id == now.cluster_id => (past, *log),
            _ => (now, self.store.log.len()),
        }
    }

    /// Every write to etcd passes here, so that the checks see it and the watches bring it.
    pub fn commit_to_etcd(&mut self, by: Option<usize>, txn: &Txn, session: LeaseId) -> TxnOutcome {
        let renews = txn.then.iter().any(|op| *op.key() == Key::Record);
        let before = renews.then(|| self.store.get("record").cloned()).flatten();
        let outcome = self.store.commit(txn, session);
        if let TxnOutcome::Committed(revision) = outcome {
            self.story.mix(u64::try_from(revision.0).unwrap_or(0));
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

    /// Schedules what the watches that stand will bring.
    pub fn tell_watches(&mut self) {
        let upto = self.store.log.len();
        for n in 0..self.nodes.len() {
            let inc = self.inc(n);
            let Some(agent) = self.nodes[n].agent.as_ref().filter(|a| a.watched.is_live()) else {
                continue;
            };
            if agent.watch_broken || agent.cluster_id != self.store.snap.cluster_id {
                continue;
            }
            let watch = agent.watch;
            if !self.net.ok(Plane::Etcd, ETCD, n) || !self.nodes[n].powered {
                // The stream holds its messages back until the connection is given up.
                self.agent(n).watch_broken = true;
                continue;
            }
            let wait = self.net.latency(Plane::Etcd, &mut self.rng);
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

    pub fn answered(&mut self, n: usize, what: For, rep: Option<Rep>) {
        let rep = rep.filter(|r| !matches!(r, Rep::Stranger));
        match (what, rep) {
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
                self.task_done(n, Task::Promise, unknown, None);
            }
            (For::List, Some(Rep::Read(snapshot, log))) => self.listed(n, &snapshot, log),
            (For::List, _) => self.list_failed(n),
            (For::Check, Some(Rep::Header(world, revision))) => {
                self.checked(n, world, Revision(revision));
            }
            (For::Check, _) => self.check_unanswered(n),
            (For::Grant(asked, sent), Some(Rep::Granted(id, ttl))) => {
                self.granted(n, asked, sent, id, ttl);
            }
            (For::Grant(..), _) => self.session_done(n, RETRY_PAUSE),
            (For::Move, _) => {}
            (For::Beat(sent), Some(Rep::Beat(true))) => self.beat(n, sent),
            (For::Beat(sent), Some(Rep::StaleBeat)) => self.stale_beat(n, sent),
            (For::Beat(_), Some(Rep::Beat(false))) => self.session_lost(n),
            (For::Beat(_), _) => self.session_done(n, RETRY_PAUSE),
            (For::LeaderIsOurs(sent), rep) => {
                let ours = match rep {
                    Some(Rep::Txn(outcome)) => Some(matches!(outcome, TxnOutcome::Committed(_))),
                    _ => None,
                };
                self.leader_is_ours(n, sent, ours);
            }
            (For::Renew(terms, written, txn, session), Some(Rep::Txn(outcome))) => {
                self.renewed(n, &terms, written, &txn, session, outcome);
            }
            (For::Renew(..), _) => self.record_done(n, RETRY_PAUSE),
            (For::CheckRecord(terms, sent), Some(Rep::Txn(outcome))) => {
                self.record_checked(n, &terms, sent, &outcome);
            }
            (For::CheckRecord(..), _) => self.record_done(n, RETRY_PAUSE),
            (For::ReadRecord(terms), Some(Rep::Record(found))) => {
                self.found_record(n, &terms, found.as_ref());
            }
            (For::ReadRecord(_), _) => self.record_done(n, RETRY_PAUSE),
        }
    }
}
