//! How much time the caller of a planned stop has. A limit that Patroni would have met must be met, so the preparation
//! is shortened unless the caller has said that it waits.
//!
//! The worst case: clients wait for the shutdown checkpoint as long as with Patroni.

use crate::core::seen::Checkpoints;
use std::time::Duration;

/// After this time, the REST API responds that the result of a switchover is unknown.
const REQUEST_LIMIT: Duration = Duration::from_secs(20);

/// About what Patroni needs for a stop or a switchover besides its checkpoints. So much optional work is always free.
const SLACK: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Budget {
    /// The caller waits while there is progress.
    Unlimited,
    /// A caller of the REST API. Patroni would run one checkpoint before the stop.
    Request,
    /// The agent may be killed at a time that it does not know. Patroni would stop at once.
    Signal,
    /// The stop must begin now.
    Spent,
}

impl Budget {
    pub fn of_request(waits: bool) -> Self {
        if waits {
            Self::Unlimited
        } else {
            Self::Request
        }
    }

    /// What is left after `elapsed`. A request that has timed out anyway gains nothing from haste.
    pub(super) fn after(self, elapsed: Duration, rounds: &Checkpoints) -> Self {
        match self {
            Self::Request if rounds.first >= Some(REQUEST_LIMIT) => Self::Unlimited,
            Self::Signal if elapsed >= SLACK => Self::Spent,
            other => other,
        }
    }

    /// Whether other members may still be awaited.
    pub(super) fn allows_wait(self, elapsed: Duration) -> bool {
        self == Self::Unlimited || elapsed < SLACK
    }

    /// Whether one more checkpoint fits, with the shutdown after it.
    pub(super) fn allows_checkpoint(self, elapsed: Duration, rounds: &Checkpoints) -> bool {
        // Under a varying load, the next ones need not be shorter.
        let longest = rounds.last.max(rounds.predicted).unwrap_or_default();
        match self.after(elapsed, rounds) {
            Self::Request => elapsed + 2 * longest + SLACK <= REQUEST_LIMIT,
            Self::Unlimited | Self::Signal => true,
            Self::Spent => false,
        }
    }
}
