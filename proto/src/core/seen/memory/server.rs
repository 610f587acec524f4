//! Our own PostgreSQL.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// What is remembered of the server as a process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Server {
    /// PostgreSQL was seen running, and no stop has been ordered since.
    pub was_running: bool,
    /// A callback has run in this process, so PostgreSQL is known to be ours.
    pub callback_called: bool,
    /// Since when PostgreSQL has been starting.
    pub starting_since: Option<MonoTime>,
    /// Since when the files in the data directory cannot be opened.
    pub unreadable_since: Option<MonoTime>,
    /// Since when processes of PostgreSQL have remained without a postmaster.
    pub orphans_since: Option<MonoTime>,
    /// The pid of the postmaster whose promotion is pending.
    pub told_to_promote: Option<i32>,
    /// A job has set the upstream since the agent started. Until then the configured upstream is unknown.
    pub source_set: bool,
}

/// Failed starts of PostgreSQL since it last ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Starts {
    /// The last state was a failed start.
    #[serde(rename = "start_failed")]
    pub last_failed: bool,
    /// The number of consecutive failed starts.
    #[serde(rename = "failed_starts")]
    pub failed: u32,
    /// The earliest time of the next start.
    #[serde(rename = "start_not_before")]
    pub not_before: Option<MonoTime>,
}

impl Starts {
    /// Resets the count, so that earlier failures do not count against the next attempt to lead.
    pub fn count_anew(&mut self) {
        self.failed = 0;
    }
}
