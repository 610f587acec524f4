//! What the owner is told, when, and by whom. The agent runs the checks and sends the messages.
//!
//! ```text
//!  diagnosis, events ─▶ Watcher ─▶ Message ─▶ receivers
//!                          ▲                      │ accepted
//!  the other members ◀─▶ Ledger ◀─────────────────┘
//! ```
//!
//! There is no queue: a message is the difference between the diagnosis and the [`Ledger`] of what was told.
//!
//! The worst cases: members that cannot reach each other all speak. The ledger is only in memory, so a restart of all
//! agents repeats the open findings, and does not tell the end of those that it has cured. A finding that begins and
//! ends while no receiver works is not told; a failover is, within a day.

mod ledger;
mod message;
#[cfg(test)]
mod tests;
mod voice;
mod watcher;

pub use ledger::Ledger;
pub use message::Message;
pub use voice::{Attempt, Receiver, Voice, latest_attempts, pulse, speaker};
pub use watcher::Watcher;

use std::time::Duration;

/// All times, as multiples of `garden.doctor_interval`, which is a minute by default.
#[derive(Clone, Copy, Debug)]
pub struct Times(pub Duration);

impl Times {
    /// The pause between the runs that confirm a change.
    pub fn recheck(self) -> Duration {
        self.0 / 4
    }

    /// A change must last this long, so that a switchover or one slow response is not told.
    pub fn confirm(self) -> Duration {
        self.0 / 2
    }

    /// How long a confirmed change waits for others, so that they are one message.
    pub fn gather(self) -> Duration {
        self.0 * 3 / 4
    }

    /// How long planned work is not told. With the next run and its confirmation, that is less than 15 minutes.
    pub fn quiet(self) -> Duration {
        self.0 * 12
    }

    /// A finding that returns within this time flaps. Its end is told after this time at the latest.
    pub fn flapping(self) -> Duration {
        self.0 * 60
    }

    /// How often a failure is repeated.
    pub fn day(self) -> Duration {
        self.0 * 1440
    }

    /// The pause after this many messages in a row that no receiver has accepted.
    pub fn retry(self, failures: u32) -> Duration {
        self.recheck() * 2_u32.pow(failures.min(5))
    }

    /// For how long such a member leaves the messages to others.
    pub fn yielding(self) -> Duration {
        self.0 * 10
    }
}
