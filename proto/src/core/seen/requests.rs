//! What operators asked of this member.

use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// What operators asked of this member, through REST or a signal.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OperatorRequests {
    /// Stop PostgreSQL cleanly, release the lock and exit.
    pub shutdown: bool,
    /// Restart PostgreSQL now.
    pub restart: Option<RequestedRestart>,
    /// Restart PostgreSQL at a scheduled time.
    pub scheduled_restart: Option<ScheduledRestart>,
    /// Replace the data directory with a new clone.
    pub reinitialize: Option<RequestedReinit>,
    /// How long the shutdown may keep serving clients.
    #[serde(default)]
    pub urgency: Urgency,
    /// The agent's exit ends its container, whose other processes the kernel then kills.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_container: bool,
}

/// An accepted `POST /restart`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RequestedRestart {
    /// Increases with each request, so that the result can be matched to its caller.
    pub id: u64,
    /// Limit in seconds; none means `primary_start_timeout`.
    pub timeout: Option<u64>,
    /// Restart even if the poolers cannot be paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
    /// The caller has no time limit, so the preparation has none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait: bool,
}

/// A scheduled restart, with its conditions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledRestart {
    /// The scheduled time as the operator wrote it.
    pub schedule: String,
    /// The parsed time.
    pub at: WallTime,
    /// The postmaster's start time when the restart was scheduled. If it has changed, the restart
    /// is cancelled.
    pub postmaster_start_time: Option<String>,
    /// Restart only if the member has this role.
    pub role: Option<String>,
    /// Restart only if PostgreSQL's version number is below this value.
    pub below_version: Option<u32>,
    /// Limit in seconds.
    pub timeout: Option<u64>,
    /// Restart only if a changed setting requires a restart.
    pub restart_pending: bool,
    /// The request's own fields, for the member key.
    pub raw: Map<String, Value>,
}

/// An accepted `POST /reinitialize`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RequestedReinit {
    /// Increases with each request, so that the result can be matched to its caller.
    pub id: u64,
    /// Clone from the leader, not from a `clonefrom` member.
    pub from_leader: bool,
    /// The data is removed even if the source may be damaged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_source_check: bool,
}

/// How much time a shutdown of the agent has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Urgency {
    /// The agent may be killed after a time that it does not know.
    #[default]
    Unknown,
    /// The service manager waits while the agent reports progress.
    Awaited,
    /// The signal was repeated.
    Now,
}
