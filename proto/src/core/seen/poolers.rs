//! The commands for the connection poolers, and their results.

use crate::config::Pooler;
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long open transactions may take to end after a `PAUSE`. All other clients already wait during that time.
pub const DRAIN_LIMIT: Duration = Duration::from_millis(1500);

/// One request to all poolers at once. Each request finishes within seconds, with a
/// [`PoolerReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolerOrder {
    /// Find out which databases can be paused. Changes nothing.
    Survey(Vec<Pooler>),
    /// `PAUSE` these databases, and wait [`DRAIN_LIMIT`] for their transactions.
    Pause {
        /// The poolers, each with its databases.
        poolers: Vec<Pooler>,
        /// No `PAUSE` is sent after this time, because another member may have resumed the pooler by then.
        not_after: MonoTime,
    },
    /// `RESUME` these databases.
    Resume {
        /// The poolers, each with its databases.
        poolers: Vec<Pooler>,
        /// How long to wait, before `RESUME`, for each pooler's connections to be routed only to
        /// the primary.
        wait: Duration,
    },
}

/// The result of a [`PoolerOrder`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolerReport {
    /// After a `Survey` query, the databases that can be paused. After a resume, the poolers that were resumed.
    pub done: Vec<Pooler>,
    /// Messages about steps that were skipped or failed, but do not block the planned change.
    pub skipped: Vec<String>,
    /// What prevents pausing the poolers, such as an open transaction.
    pub obstacles: Vec<String>,
    /// After a resume, how many clients were waiting.
    pub clients: u64,
}
