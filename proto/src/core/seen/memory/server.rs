//! Our own PostgreSQL.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// What is remembered of the server as a process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Server {
    /// PostgreSQL was seen running, and nobody has ordered it to stop since.
    pub was_running: bool,
    /// A callback has run in this process, so PostgreSQL is known to be ours.
    pub callback_called: bool,
    /// Since when PostgreSQL has been starting.
    pub starting_since: Option<MonoTime>,
    /// Since when the files in the data directory cannot be opened.
    pub unreadable_since: Option<MonoTime>,
    /// Since when processes of PostgreSQL have remained without a postmaster.
    pub orphans_since: Option<MonoTime>,
    /// The postmaster that was told to leave recovery, until it has.
    pub told_to_promote: Option<i32>,
    /// A job of this agent has said where PostgreSQL streams from; what an agent before it has said is not known.
    pub source_set: bool,
}

/// Starts that failed, until PostgreSQL is up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Starts {
    /// The last state was a failed start.
    #[serde(rename = "start_failed")]
    pub last_failed: bool,
    /// How many have failed, one after the other.
    #[serde(rename = "failed_starts")]
    pub failed: u32,
    /// No start before this.
    #[serde(rename = "start_not_before")]
    pub not_before: Option<MonoTime>,
}

impl Starts {
    /// Others may lead meanwhile: what has failed so far does not count against the next attempt to lead.
    pub fn count_anew(&mut self) {
        self.failed = 0;
    }
}
