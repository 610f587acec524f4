//! The loop that extends the leader's lease: it asks the members to confirm it, checks `/record` or
//! writes it, as [`super::record`] allows. The renewal thread calls [`Renewer::step`], performs the
//! step, reports the result, and starts over.

use super::heartbeat::Plan;
use super::record::{Renewal, Resolved, Terms};
use super::{Facts, Pause, RETRY_PAUSE, attempt_limit, progressing};
use crate::core::judge::transactions;
use crate::core::judge::vouching::Sight;
use crate::core::seen::HeldRecord;
use crate::dcs::{Compare, Entry, Key, LeaseRecord, Txn};
use crate::ids::{Epoch, LeaseId, Revision};
use crate::time::MonoTime;
use std::time::Duration;

/// The I/O that the renewal thread must perform next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// There is no lease record to renew. Wait for new orders.
    Idle,
    /// The HA loop hangs. Wait until it resumes, at most for this long.
    Stalled(Duration),
    /// Nothing is due for this long.
    Wait(Duration),
    /// Ask the members to confirm this fingerprint of the etcd keys, wait at most this long, and
    /// call [`Renewer::asked`].
    Ask(Sight, Duration),
    /// Send this to etcd, and call [`Renewer::answered`]. Abandon it if the goal changes to another epoch.
    Send(Box<Request>),
}

/// An etcd request that checks or renews `/record`. If a condition fails, the same transaction must
/// read `/record`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The epoch of the lease record.
    pub epoch: Epoch,
    /// The transaction.
    pub txn: Txn,
    /// The etcd lease to which the transaction attaches `/leader`.
    pub session: LeaseId,
    /// The lease record to write; `None` for a read-only check.
    pub written: Option<LeaseRecord>,
    /// When the request was issued.
    pub sent_at: MonoTime,
    /// How long to wait for the response.
    pub limit: Limit,
    /// The members have just confirmed the lease, so a failure of this request is harmless.
    pub vouched: bool,
}

/// How long to wait for a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The primary stops unless etcd responds soon. A dead server must not use up the lease, and a slow server's response
    /// must not be thrown away. So the request goes to one server after the other, and the first response counts.
    Urgent {
        /// After this long, the next server is asked, too.
        next_server: Duration,
        /// After this long, all attempts are abandoned.
        total: Duration,
    },
    /// Wait for this long. Do not switch to another etcd server after a timeout, which may be a garbage collection
    /// pause.
    Lenient(Duration),
    /// Wait for this long.
    Fixed(Duration),
    /// Wait for this long, or [longer](super::timeouts::Patience::stretch) while all servers are slow.
    Patient(Duration),
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// etcd has committed the request at this revision.
    Committed(Revision),
    /// A condition failed. The value is the current `/record`, if it exists.
    Refused(Option<Entry>),
    /// etcd does not know this agent's lease.
    LeaseGone,
    /// Any other error, or no response; the request may have been committed. The value is the number of etcd servers.
    Failed(usize),
}

/// What a result means for the leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// The lease was extended. Notify the guardian process first, then the HA loop.
    Earned(HeldRecord),
    /// The lease record is not ours any more, with the reason.
    Lost(String),
}

/// The state of the loop.
#[derive(Clone, Debug, Default)]
pub struct Renewer {
    renewal: Option<Renewal>,
    /// The renewal parameters of the last step, if they were for the lease that we hold.
    terms: Option<Terms>,
    /// An etcd lease that etcd has reported as not found. `/leader` is not written again until we
    /// have a new etcd lease.
    dead_session: LeaseId,
    /// The last renewal was refused although `/record` is ours, so `/leader` may have changed. The
    /// next attempt does not write `/leader`.
    leader_moved: bool,
    /// How many attempts in a row had no response.
    silent: usize,
    /// etcd has not responded to a check since all members confirmed the lease. The members are
    /// reachable, so failsafe mode could keep the primary running.
    backed: bool,
    /// Whether the members have confirmed the lease in this round; `None` if they were not asked. A check in etcd
    /// follows.
    asked: Option<bool>,
    /// A write has failed, so a check comes before the next attempt. A full etcd refuses writes, but not checks.
    write_failed: bool,
    has_etcd: bool,
    /// See [`HeldRecord::unvouched`].
    unvouched: bool,
}

impl Renewer {
    /// Starts renewing a lease record that this member has just acquired, or held before the agent
    /// was restarted.
    pub fn adopt(&mut self, record: LeaseRecord, held: HeldRecord) {
        (self.renewal, self.asked) = (Some(Renewal::adopt(record, held)), None);
    }

    /// The heartbeats to send, as of the last step.
    pub fn plan(&self) -> Option<Plan> {
        Plan::of(self.terms.as_ref()?, self.renewal.as_ref()?, self.has_etcd)
    }

    /// Chooses the next step. `session` is this agent's etcd lease, or zero if it has none.
    pub fn step(&mut self, facts: &Facts, session: LeaseId) -> Step {
        let (now, asked) = (facts.now, self.asked.take());
        let epoch = self.renewal.as_ref().map(Renewal::epoch);
        self.terms = Terms::of(facts.goal).filter(|terms| Some(terms.epoch) == epoch);
        let (Some(terms), Some(renewal)) = (&self.terms, &mut self.renewal) else {
            self.backed = false;
            return Step::Idle;
        };
        self.has_etcd = self.silent == 0;
        if !progressing(facts.progress, now, terms.length) {
            return Step::Stalled(terms.every);
        }
        let early = now.until(renewal.due(terms));
        if asked.is_none() && !early.is_zero() {
            return Step::Wait(early);
        }
        let with_leader = session.0 != 0
            && session != self.dead_session
            && !std::mem::take(&mut self.leader_moved);
        let seen = facts.watch.entry(&Key::Leader).map(|e| e.value.as_str());
        let leader = transactions::leader_beside_record(seen, renewal.owner());
        let leader = leader.filter(|_| with_leader);
        let enough = renewal.may_check(terms, now) && !matches!(leader, Some(Compare::Absent(_)));
        let (written, txn) = if enough || (self.write_failed && renewal.check_counts(terms, now)) {
            let sight = facts
                .watch
                .sight()
                .filter(|_| asked.is_none() && self.silent == 0);
            if let Some(sight) = sight.filter(|s| renewal.may_ask_members(terms, now, s)) {
                // Wait only briefly for the members. If one refuses, the fallback check in etcd
                // must finish within half of the lease, or the members suspect that the leader has
                // failed.
                return Step::Ask(sight, attempt_limit(terms.length) / 4);
            }
            self.has_etcd = asked == Some(true) || (self.silent == 0 && !self.backed);
            (None, renewal.check())
        } else {
            renewal.guarded_until(facts.guardian);
            let (written, txn) = renewal.attempt(terms, now, leader);
            (Some(written), txn)
        };
        let vouched = asked == Some(true) && written.is_none();
        Step::Send(Box::new(Request {
            epoch: terms.epoch,
            txn,
            session,
            written,
            sent_at: now,
            limit: limit(terms, vouched, self.backed, now < renewal.deadline()),
            vouched,
        }))
    }

    /// Processes the result of asking the members, at `asked_at`, to confirm the lease. Returns the
    /// extended lease if all have `agreed` before it expired.
    pub fn asked(&mut self, agreed: bool, asked_at: MonoTime, now: MonoTime) -> Option<HeldRecord> {
        let renewal = self.renewal.as_mut()?;
        let held = agreed.then(|| renewal.vouched(asked_at, now)).flatten();
        self.backed &= held.is_some();
        self.unvouched = !agreed;
        self.asked = match held {
            Some(_) => renewal.checks_early(asked_at).then_some(true),
            None => Some(false),
        };
        held
    }

    /// Processes the result of a request. Returns what it means, and the pause before the next
    /// step.
    pub fn answered(
        &mut self,
        request: &Request,
        reply: Reply,
        now: MonoTime,
    ) -> (Option<News>, Pause) {
        let ours = |renewal: &&mut Renewal| renewal.epoch() == request.epoch;
        let Some(renewal) = self.renewal.as_mut().filter(ours) else {
            return (None, Pause::NONE);
        };
        let resolved = match (reply, request.written.clone()) {
            (Reply::Committed(at), Some(written)) => {
                Resolved::Renewed(renewal.committed(written, at))
            }
            (Reply::Committed(_), None) => Resolved::Renewed(renewal.checked(request.sent_at)),
            (Reply::Refused(found), _) => renewal.resolve(found.as_ref()),
            (Reply::LeaseGone, _) => {
                self.dead_session = request.session;
                return (None, Pause::NONE);
            }
            (Reply::Failed(servers), _) => {
                let runs = now < renewal.deadline();
                return (None, self.failed(request, servers, runs));
            }
        };
        (self.silent, self.backed, self.write_failed) = (0, false, false);
        match resolved {
            Resolved::Renewed(held) => (
                Some(News::Earned(HeldRecord {
                    unvouched: self.unvouched,
                    ..held
                })),
                Pause::NONE,
            ),
            Resolved::Again => {
                self.leader_moved = true;
                (None, Pause::For(RETRY_PAUSE))
            }
            Resolved::Challenged => (None, Pause::NONE),
            Resolved::Lost(why) => {
                self.renewal = None;
                (Some(News::Lost(why)), Pause::NONE)
            }
        }
    }

    /// The delay after a failed request: the next etcd server is tried at once, with a pause after
    /// all have been tried.
    fn failed(&mut self, request: &Request, servers: usize, lease_runs: bool) -> Pause {
        if request.vouched {
            self.backed = true;
            return Pause::NONE;
        }
        self.write_failed |= request.written.is_some();
        self.silent += 1;
        match self.silent.is_multiple_of(servers.max(1)) {
            true if lease_runs && !self.backed => Pause::For(RETRY_PAUSE),
            true => Pause::Backoff(Duration::MAX),
            false => Pause::NONE,
        }
    }
}

fn limit(terms: &Terms, vouched: bool, backed: bool, lease_runs: bool) -> Limit {
    let usual = attempt_limit(terms.length);
    match (vouched, backed) {
        // Wait for the response until the next lease extension is due. An earlier timeout would
        // make all members query an etcd that is already slow.
        (true, false) => Limit::Lenient(terms.every.max(usual)),
        (true, true) => Limit::Fixed(terms.every.max(usual)),
        (false, true) => Limit::Patient(terms.length / 2),
        (false, false) if lease_runs => Limit::Urgent {
            next_server: usual,
            total: terms.length / 2,
        },
        (false, false) => Limit::Patient(usual),
    }
}

#[cfg(test)]
mod tests;
