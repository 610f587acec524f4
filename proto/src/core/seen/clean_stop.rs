//! Whether a primary that was shut down cleanly has run again since, on a disk that was then reverted.

use serde::{Deserialize, Serialize};

/// What the agent has found out about a stopped primary at its own start. It holds until the first job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CleanStop {
    /// The data is no cleanly stopped primary, has no unlogged table, or may have run again.
    #[default]
    Unknown,
    /// The agent is finding out, within a time limit.
    Checking,
    /// Nothing has continued this WAL, by evidence that a snapshot of the disks does not bring back.
    Last,
    /// Nothing shows whether this WAL was continued, and there is no archive to ask.
    NoWitness,
}

impl CleanStop {
    /// Whether this is the default.
    pub fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}
