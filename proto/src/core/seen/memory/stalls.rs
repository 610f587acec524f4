//! Stalls that this member has survived, and other reasons for a longer lease.

use crate::dcs::{LeaseRecord, RecordState};
use crate::ids::{Epoch, MemberName};
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Stalls since the agent started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stalls {
    /// The longest stall.
    longest: Duration,
    /// When the last stall was noticed.
    last_at: Option<MonoTime>,
    /// When the last decision was taken.
    decided_at: Option<MonoTime>,
    /// The last extension of our lease.
    extended: Option<(Epoch, MonoTime)>,
    /// The time after which the next extension was due.
    extend_every: Duration,
    /// The shortest lease that the renewal thread was given since the last extension.
    lease_wanted: Option<Duration>,
    /// At the last decision, another member held the leader lock in `/record`.
    foreign_record: bool,
    /// When this member took over from a leader that had not released the lock.
    took_over_at: Option<MonoTime>,
    /// When a claim of the leader lock was last confirmed only after a third of the usual lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    slow_claim_at: Option<MonoTime>,
    /// Since when this leader has been the only member.
    alone_since: Option<MonoTime>,
    /// A member that still has its key does not respond to this leader.
    member_lost: bool,
}

impl Stalls {
    /// Whether the agent has just resumed after a stall. Its requests may then have timed out although the servers are
    /// healthy.
    pub fn has_just_ended(&self, now: MonoTime) -> bool {
        let not_decided = self
            .decided_at
            .is_some_and(|at| now.since(at) >= Duration::from_secs(2));
        not_decided
            || self
                .last_at
                .is_some_and(|at| now.since(at) < Duration::from_secs(1))
    }

    /// The longest stall.
    pub fn longest(&self) -> Duration {
        self.longest
    }

    /// When the last stall was noticed.
    pub fn last_at(&self) -> Option<MonoTime> {
        self.last_at
    }

    /// The shortest lease that the renewal thread was given since the last extension.
    pub fn lease_wanted(&self) -> Option<Duration> {
        self.lease_wanted
    }

    /// When this member took over from a leader that had not released the lock.
    pub fn took_over_at(&self) -> Option<MonoTime> {
        self.took_over_at
    }

    /// When a claim of the leader lock was last confirmed late.
    pub fn slow_claim_at(&self) -> Option<MonoTime> {
        self.slow_claim_at
    }

    /// Whether a member that still has its key did not respond at the last check.
    pub fn member_lost(&self) -> bool {
        self.member_lost
    }

    /// By how much an extension of the lease was late, if it came `interval` after the previous one.
    pub fn lateness(&self, interval: Duration) -> Duration {
        interval.saturating_sub(self.extend_every)
    }

    /// A decision is taken. Returns the time since the previous one.
    pub fn decided(&mut self, now: MonoTime) -> Duration {
        let before = self.decided_at.replace(now);
        before.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// A stall of this length has ended.
    pub fn survived(&mut self, length: Duration, now: MonoTime) {
        self.last_at = Some(now);
        self.longest = self.longest.max(length);
    }

    /// Notes the epoch and time of the last extension of our lease, and returns those of the previous decision.
    pub fn note_extension(&mut self, held: Option<(Epoch, MonoTime)>) -> Option<(Epoch, MonoTime)> {
        if self.extended != held {
            self.lease_wanted = None;
        }
        std::mem::replace(&mut self.extended, held)
    }

    /// The renewal thread is ordered to extend a lease of this length at the interval `every`.
    pub fn lease_ordered(&mut self, length: Duration, every: Duration) {
        self.extend_every = every;
        self.lease_wanted = Some(self.lease_wanted.unwrap_or(length).min(length));
    }

    /// Our claim of the leader lock was confirmed late.
    pub fn claim_was_slow(&mut self, now: MonoTime) {
        self.slow_claim_at = Some(now);
    }

    /// Notes who holds `/record`. If it passes to us without a release, we have taken over.
    pub fn note_holder(&mut self, record: &LeaseRecord, me: &MemberName, now: MonoTime) {
        let held = record.state == RecordState::Held;
        let ours = record.owner == *me;
        if std::mem::replace(&mut self.foreign_record, held && !ours) && held && ours {
            self.took_over_at = Some(now);
        }
    }

    /// Notes whether this leader is the only member, and returns for how long.
    pub fn note_alone(&mut self, alone: bool, now: MonoTime) -> Option<Duration> {
        self.alone_since = alone.then(|| self.alone_since.unwrap_or(now));
        self.alone_since.map(|since| now.since(since))
    }

    /// The leader has checked whether a member that still has its key is lost.
    pub fn members_checked(&mut self, one_is_lost: bool) {
        self.member_lost = one_is_lost;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_before_the_next_decision_and_shortly_after_it() {
        let at = |ms| MonoTime(0) + Duration::from_millis(ms);
        let mut stalls = Stalls {
            decided_at: Some(at(0)),
            ..Stalls::default()
        };
        assert_eq!(
            [1_000, 3_500].map(|ms| stalls.has_just_ended(at(ms))),
            [false, true]
        );
        (stalls.decided_at, stalls.last_at) = (Some(at(3_500)), Some(at(3_500)));
        assert_eq!(
            [3_600, 4_500].map(|ms| stalls.has_just_ended(at(ms))),
            [true, false]
        );
    }
}
