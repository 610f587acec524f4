//! How the lease record is renewed. [`super::renewer`] chooses among the requests that are built here.
//!
//! Each renewal writes the next `seq`, under the condition that the lease record still has the
//! revision that we know. What follows depends on the response:
//!
//! | response | what follows |
//! |---|---|
//! | committed | the new deadline is the time of the first attempt plus the length of the lease |
//! | none | the same renewal is sent again, with the same `seq`; the time of the first attempt still counts |
//! | the condition failed, and the record has our session and the `seq` that we sent | an earlier attempt was committed |
//! | the same, right after this process took the record over | continue from that record, with the old deadline |
//! | the condition failed, and another member has requested a renewal (a challenge) | renew it, which answers the challenge |
//! | the condition failed, and the record is not ours | this member is not the leader any more |
//!
//! If every member can request a renewal (a challenge), `/record` is *quiet*: it is written only on
//! demand. In between, a *check* extends the lease: a transaction that etcd commits, which writes
//! nothing, and which fails if `/record` is not as we wrote it. A check without a response is
//! ignored, since nothing depends on it. For a while after a check, [confirmations from the other
//! members](crate::core::judge::vouching) may replace further checks.
//!
//! Checks also continue while a renewal fails, as it does in a full etcd. Once etcd has committed
//! that renewal, the checks fail, because the revision has changed.

use super::millis;
use crate::core::decision::LeaseGoal;
use crate::core::judge::vouching::Sight;
use crate::core::seen::HeldRecord;
use crate::dcs::{Compare, Entry, Key, LeaseRecord, Op, RecordEntry, RecordState, Txn};
use crate::ids::{Epoch, MemberName, Revision};
use crate::time::MonoTime;
use std::time::Duration;

/// The parameters for renewing the leader's lease, from [`LeaseGoal::Record`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The epoch in which this member leads.
    pub epoch: Epoch,
    /// How long the lease is valid after a renewal was sent.
    pub length: Duration,
    /// How long other members must see the lease record unchanged before they take over.
    pub wait: Duration,
    /// The time between two renewals.
    pub every: Duration,
    /// The members that the lease record lists.
    pub members: Vec<MemberName>,
    /// Rewrite `/record` only on demand. Otherwise extend the lease by checking that the key is unchanged.
    pub quiet: bool,
    /// The revision at which another member has asked the leader to renew `/record` (a challenge); zero if none is
    /// pending.
    pub challenged: Revision,
    /// Time between two heartbeats; zero for none.
    pub heartbeat: Duration,
    /// For how long after a check in etcd the members' confirmations alone may extend the lease.
    pub vouched: Duration,
}

/// The takeover wait (a week, in milliseconds) that `/record` announces while the leader renews it
/// only on request. Every member waits so long before it takes over a record that nobody has
/// challenged. With a shorter time, a standby would replace a healthy, quiet leader.
const QUIET_WAIT_MS: u64 = 7 * 24 * 3600 * 1000;

impl Terms {
    /// Extracts the parameters; `None` unless the goal is to hold `/record`.
    pub fn of(goal: &LeaseGoal) -> Option<Self> {
        let LeaseGoal::Record {
            epoch,
            length,
            wait,
            every,
            members,
            quiet,
            challenged,
            heartbeat,
            vouched,
            ttl: _,
        } = goal
        else {
            return None;
        };
        Some(Self {
            epoch: *epoch,
            length: *length,
            wait: *wait,
            every: *every,
            members: members.clone(),
            quiet: *quiet,
            challenged: *challenged,
            heartbeat: *heartbeat,
            vouched: *vouched,
        })
    }
}

/// The state of renewing the leader lease that this process holds in `/record`.
#[derive(Clone, Debug)]
pub struct Renewal {
    /// The last record that is known to be committed.
    base: LeaseRecord,
    held: HeldRecord,
    /// The latest lease deadline so far in this leadership. The guardian process may still be set
    /// to kill PostgreSQL only then.
    furthest: MonoTime,
    /// When the last successful write of `/record` was first sent. Other members may have seen it from then on.
    written_at: MonoTime,
    /// The send time of the last lease check or renewal that etcd committed.
    checked_at: MonoTime,
    /// When the pending renewal was first sent. A later check that finds `/record` unchanged moves this time forward.
    first_send: Option<MonoTime>,
    /// A read-only check has extended the lease since the last attempt to write `/record`, so the
    /// next attempt can wait.
    postponed: bool,
    /// The pending renewal shortens the time that other members wait before a takeover. A read-only
    /// check must not extend the lease meanwhile, because the lease could outlast that shorter
    /// wait.
    shortens: bool,
    /// Whether this process has committed a renewal. Until then, a renewal that the previous agent sent may still
    /// arrive at etcd.
    settled: bool,
}

/// What the lease record shows after the condition of a renewal failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolved {
    /// The renewal had been committed.
    Renewed(HeldRecord),
    /// `/record` is still ours, but its revision is not the expected one. Send the renewal again.
    Again,
    /// Another member suspects this leader and has asked for a renewal. Renew `/record` at once.
    Challenged,
    /// The lease record is not ours any more, with the reason.
    Lost(String),
}

impl Renewal {
    /// Starts renewing a lease record that this member has just acquired, or held before the agent
    /// was restarted.
    pub fn adopt(base: LeaseRecord, held: HeldRecord) -> Self {
        Self {
            base,
            held,
            furthest: held.sent_at + held.length,
            written_at: held.sent_at,
            checked_at: held.sent_at,
            first_send: None,
            postponed: false,
            shortens: false,
            settled: false,
        }
    }

    /// The epoch of the lease record.
    pub fn epoch(&self) -> Epoch {
        self.held.epoch
    }

    /// The member that holds the lease record.
    pub fn owner(&self) -> &MemberName {
        &self.base.owner
    }

    /// When the next renewal or check is due: at once if a renewal is unanswered, or another member has requested one.
    pub fn due(&self, terms: &Terms) -> MonoTime {
        let challenged = self.base.challenger.is_some() || terms.challenged > self.held.modified;
        // The interval of a longer lease may exceed the lease that is still in force.
        let every = match terms.length > self.held.length {
            true => terms.every.min(self.held.length / 4),
            false => terms.every,
        };
        // Default failsafe mode begins with the first renewal after a claim. Until then, losing etcd stops the primary.
        let claimed = terms.quiet && self.base.seq == 0;
        // Failsafe mode begins and ends only when `/record` says so.
        let announces = terms.vouched.is_zero() != self.base.vouch_ms.is_none();
        match self.first_send {
            Some(at) if self.postponed && !challenged => at + every,
            Some(at) => at,
            None if challenged || claimed || announces => self.held.sent_at,
            None => self.held.sent_at + every,
        }
    }

    /// Whether checking at `now` that `/record` is unchanged would extend the lease. The record must allow that, and
    /// its takeover wait must not end before the extended lease does.
    pub fn check_counts(&self, terms: &Terms, now: MonoTime) -> bool {
        let base = &self.base;
        let stands = base.w_ms.saturating_sub(base.wait_ms().saturating_mul(2));
        self.settled
            && !self.may_shorten()
            && base.challenge_ms.is_some()
            && base.challenger.is_none()
            && terms.challenged <= self.held.modified
            && now < self.written_at + Duration::from_millis(stands)
    }

    fn may_shorten(&self) -> bool {
        self.shortens && self.first_send.is_some()
    }

    /// Whether a check can replace a write of `/record`: its content is up to date, and no renewal is pending.
    pub fn may_check(&self, terms: &Terms, now: MonoTime) -> bool {
        let as_written = LeaseRecord {
            seq: self.base.seq,
            ..self.next(terms, now)
        };
        self.check_counts(terms, now) && self.first_send.is_none() && as_written == self.base
    }

    /// Notes when the guardian process will kill PostgreSQL. Failsafe mode may have moved this
    /// deadline beyond the end of the lease. The wait before a takeover, announced in `/record`, is
    /// shortened only when this deadline is near.
    pub fn guarded_until(&mut self, deadline: Option<MonoTime>) {
        self.furthest = self.furthest.max(deadline.unwrap_or_default());
    }

    /// A transaction that writes nothing and succeeds only if `/record` is unchanged.
    pub fn check(&self) -> Txn {
        Txn::when(
            vec![Compare::Unchanged(Key::Record, self.held.modified)],
            Vec::new(),
        )
    }

    /// Extends the lease from `sent_at`, when a successful check of `/record` was sent.
    pub fn checked(&mut self, sent_at: MonoTime) -> HeldRecord {
        self.checked_at = self.checked_at.max(sent_at);
        // The check found `/record` unchanged, so etcd had not yet committed a pending renewal. If
        // etcd commits that renewal later, its lease may therefore count from `sent_at`.
        self.first_send = self.first_send.map(|first| first.max(sent_at));
        self.postponed = true;
        self.extend(sent_at)
    }

    /// The other members. They get heartbeats, and all must confirm a lease extension that bypasses etcd.
    pub fn others(&self) -> impl Iterator<Item = &MemberName> {
        let members = self.base.members.iter();
        members.filter(|member| **member != self.base.owner)
    }

    /// When the lease ends, unless it is extended.
    pub fn deadline(&self) -> MonoTime {
        self.held.sent_at + self.held.length
    }

    /// Whether the lease may be extended at `now` without a request to etcd, if [`Self::others`]
    /// confirm that they see the same etcd keys (the fingerprint `sight`).
    pub fn may_ask_members(&self, terms: &Terms, now: MonoTime, sight: &Sight) -> bool {
        let vouched = Duration::from_millis(self.base.vouch_ms.unwrap_or(0));
        self.may_check(terms, now)
            && now < self.checked_at + vouched
            && sight.record == self.held.modified
    }

    /// Whether to check `/record` in etcd although the members have confirmed the lease. This begins in the last
    /// quarter of `vouch_ms`, to leave time for a slow etcd.
    pub fn checks_early(&self, now: MonoTime) -> bool {
        let vouched = Duration::from_millis(self.base.vouch_ms.unwrap_or(0));
        now >= self.checked_at + vouched / 4 * 3
    }

    /// Extends the lease from `asked_at` after all other members have confirmed it. An expired
    /// lease is not revived: a member may have sent a takeover transaction since, and forgotten
    /// that in a restart.
    pub fn vouched(&mut self, asked_at: MonoTime, now: MonoTime) -> Option<HeldRecord> {
        (now < self.deadline()).then(|| self.extend(asked_at))
    }

    fn extend(&mut self, sent_at: MonoTime) -> HeldRecord {
        self.held.sent_at = self.held.sent_at.max(sent_at);
        self.furthest = self.furthest.max(sent_at + self.held.length);
        self.held
    }

    /// The lease record that the renewal writes.
    fn next(&self, terms: &Terms, now: MonoTime) -> LeaseRecord {
        // When the lease is shortened, keep announcing the old, longer takeover wait until the old
        // deadline is near. If the response to this renewal is lost, the guardian process still
        // kills PostgreSQL only at the old deadline.
        let longer = self.furthest > now + terms.length;
        let before = if longer { self.base.wait_ms() } else { 0 };
        let wait = millis(terms.wait).max(before);
        LeaseRecord {
            seq: self.base.seq.saturating_add(1),
            state: RecordState::Held,
            l_ms: millis(terms.length),
            w_ms: if terms.quiet {
                wait.max(QUIET_WAIT_MS)
            } else {
                wait
            },
            members: terms.members.clone(),
            challenge_ms: terms.quiet.then_some(wait),
            vouch_ms: Some(millis(terms.vouched)).filter(|ms| *ms > 0),
            challenger: None,
            final_position: None,
            ..self.base.clone()
        }
    }

    /// The lease record and the transaction of one attempt, sent at `now`. A repeated attempt
    /// writes the same record under the same condition, except for lengths that were changed
    /// meanwhile.
    ///
    /// The attempt also writes `/leader`, for tools that read it. The condition `leader` keeps it
    /// from overwriting the key of a member that took it by Patroni's rules. `leader` is `None` if
    /// we have no etcd lease or that condition has failed. Only `/record` is written then, so that
    /// `/leader` cannot block the renewal.
    pub fn attempt(
        &mut self,
        terms: &Terms,
        now: MonoTime,
        leader: Option<Compare>,
    ) -> (LeaseRecord, Txn) {
        let next = self.next(terms, now);
        // A wait that has fallen only with the fencing time still covers the lease that a check would extend.
        let too_short = next.wait_ms() < self.base.wait_ms() && terms.length < self.held.length;
        self.shortens = self.may_shorten() || too_short;
        self.first_send.get_or_insert(now);
        self.postponed = false;
        let mut then = vec![Op::put(Key::Record, next.to_value())];
        let mut when = vec![Compare::Unchanged(Key::Record, self.held.modified)];
        if let Some(compare) = leader {
            when.push(compare);
            then.push(Op::put_leased(Key::Leader, next.owner.as_str()));
        }
        (next, Txn::when(when, then))
    }

    /// The renewal was committed. The new deadline counts from the first attempt.
    pub fn committed(&mut self, written: LeaseRecord, modified: Revision) -> HeldRecord {
        let sent_at = self.first_send.take().unwrap_or(self.held.sent_at);
        let length = Duration::from_millis(written.l_ms);
        self.held = HeldRecord {
            sent_at,
            length,
            modified,
            seq: written.seq,
            ..self.held
        };
        self.furthest = self.furthest.max(sent_at + length);
        (self.written_at, self.checked_at) = (sent_at, sent_at);
        self.base = written;
        self.settled = true;
        self.held
    }

    /// Determines why a renewal's compare-and-set failed, from the `/record` that etcd returned.
    pub fn resolve(&mut self, found: Option<&Entry>) -> Resolved {
        let Some(entry) = found else {
            return Resolved::Lost(String::from("the record was deleted"));
        };
        let found = match RecordEntry::parse(&entry.value, entry.modified) {
            Ok(found) => found,
            Err(problem) => return Resolved::Lost(problem),
        };
        let (record, modified) = (found.record, found.modified);
        let mine = record.epoch == self.held.epoch
            && record.session == self.base.session
            && record.owner == self.base.owner
            && record.state == RecordState::Held;
        let sent = self.base.seq.saturating_add(1);
        if mine && self.settled && self.first_send.is_some() && record.seq == sent {
            return Resolved::Renewed(self.committed(record, modified));
        }
        if modified == self.held.modified {
            // This read is older than the write that made the condition fail (etcd issue 20418).
            return Resolved::Again;
        }
        if mine && self.settled && record.challenger.is_some() && record.seq == self.base.seq {
            // Any renewal still in flight will fail, because the revision of `/record` has changed.
            self.held.modified = modified;
            (self.base, self.first_send) = (record, None);
            return Resolved::Challenged;
        }
        if mine && !self.settled {
            // The committed renewal is either ours or was sent before the agent was restarted,
            // which would give an earlier deadline. The two are indistinguishable, so the deadline
            // is not extended.
            (self.held.modified, self.held.seq) = (modified, record.seq);
            (self.base, self.first_send) = (record, None);
            return Resolved::Again;
        }
        Resolved::Lost(format!(
            "the record now holds epoch {} of {} (session {}, seq {})",
            record.epoch, record.owner, record.session, record.seq
        ))
    }
}

#[cfg(test)]
mod tests;
