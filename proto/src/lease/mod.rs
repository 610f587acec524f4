//! The leader's lease, and what a member may believe about etcd and about other members.
//!
//! Each module is a small state machine: events and the time go in, orders come out. The agent and
//! the simulator share this code, and each performs its own I/O.
//!
//! | module | decides |
//! |---|---|
//! | [`holder`] | which record is this member's, what a restarted agent inherits, which deadline the guardian gets |
//! | [`record`], [`renewer`] | whether the members are asked or the record is checked or written, and the resulting deadline |
//! | [`session`] | the etcd lease, and the leadership while `/leader` is the lock |
//! | [`heartbeat`] | what the leader reports to the members, and whose heartbeats count |
//! | [`watch`], [`reading`], [`trust`] | what confirms a view of etcd, for how long, and whether etcd was restored |
//! | [`timeouts`] | how long to wait for a slow etcd |
//! | [`peer`] | which member has responded, and what a leader without etcd is granted |

pub mod heartbeat;
pub mod holder;
mod outage;
pub mod peer;
pub mod reading;
pub mod record;
pub mod renewer;
pub mod session;
pub mod timeouts;
pub mod trust;
pub mod watch;

use crate::core::decision::LeaseGoal;
use crate::time::MonoTime;
use std::time::Duration;
use watch::Watch;

/// How long one server of etcd may take for a request that can be repeated on another server.
pub const ATTEMPT_LIMIT: Duration = Duration::from_secs(1);

/// The lease is not extended any more when the HA loop has made no progress for a third of the
/// lease, or for this long if that is more. The loop wakes up about once a second even if nothing
/// happens.
pub const PROGRESS_LIMIT_MIN: Duration = Duration::from_secs(2);

/// The delay before a failed etcd request is retried while the lease is valid.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The input from which the lease renewal thread chooses its next step.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// The current time.
    pub now: MonoTime,
    /// The leases that the HA loop wants renewed.
    pub goal: &'a LeaseGoal,
    /// When the HA loop last made a decision.
    pub progress: MonoTime,
    /// The watched keys.
    pub watch: &'a Watch,
    /// The deadline for killing PostgreSQL that the guardian process has confirmed; `None` if no
    /// deadline is set.
    pub guardian: Option<MonoTime>,
    /// How long this host may need to kill PostgreSQL.
    pub fencing: Duration,
}

/// How long to wait before the next step. New orders end the wait earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// Wait for this long.
    For(Duration),
    /// Wait for [`timeouts::Patience::pause`], but at most for this long.
    Backoff(Duration),
}

impl Pause {
    /// The next step follows at once.
    pub const NONE: Self = Self::For(Duration::ZERO);

    /// The time to wait. `backoff` is the current value of [`timeouts::Patience::pause`].
    pub fn length(self, backoff: Duration) -> Duration {
        match self {
            Self::For(length) => length,
            Self::Backoff(most) => backoff.min(most),
        }
    }
}

/// Whether the HA loop's last decision, at `progress`, is recent enough to renew a lease of this
/// `length`. An agent that hangs must not remain the leader.
pub fn progressing(progress: MonoTime, now: MonoTime, length: Duration) -> bool {
    now.since(progress) <= (length / 3).max(PROGRESS_LIMIT_MIN)
}

/// How long one etcd server may take to extend a lease of this `length` before the next server is
/// asked.
pub fn attempt_limit(length: Duration) -> Duration {
    (length / 6).min(ATTEMPT_LIMIT)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod fixture;
