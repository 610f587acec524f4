//! Stalls that this member has survived, and other reasons for a longer lease.

use crate::ids::Epoch;
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Stalls since the agent started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stalls {
    /// The longest stall.
    pub longest: Duration,
    /// When the last stall was noticed.
    pub last_at: Option<MonoTime>,
    /// When the last decision was taken.
    pub decided_at: Option<MonoTime>,
    /// The last extension of our lease.
    pub extended: Option<(Epoch, MonoTime)>,
    /// The time after which the next extension was due.
    pub extend_every: Duration,
    /// The shortest lease that the renewal thread was given since the last extension.
    pub lease_wanted: Option<Duration>,
    /// At the last decision, another member held the leader lock in `/record`.
    pub foreign_record: bool,
    /// When this member took over from a leader that had not released the lock.
    pub took_over_at: Option<MonoTime>,
    /// When a claim of the leader lock was last confirmed only after a third of the usual lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_claim_at: Option<MonoTime>,
    /// Since when this leader has been the only member.
    pub alone_since: Option<MonoTime>,
    /// A member that still has its key does not respond to this leader.
    pub member_lost: bool,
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
