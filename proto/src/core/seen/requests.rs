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
    /// Throw the data directory away and clone.
    pub reinitialize: Option<RequestedReinit>,
}

/// An accepted `POST /restart`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RequestedRestart {
    /// Increases with each request, so that the result can be matched to its caller.
    pub id: u64,
    /// Limit in seconds; none means `primary_start_timeout`.
    pub timeout: Option<u64>,
    /// The restart goes ahead even if clients cannot be held in the poolers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
}

/// A scheduled restart, with its conditions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledRestart {
    /// The scheduled time as the operator wrote it.
    pub schedule: String,
    /// The parsed time.
    pub at: WallTime,
    /// Cancelled when PostgreSQL was restarted meanwhile.
    pub postmaster_start_time: Option<String>,
    /// Only in this role.
    pub role: Option<String>,
    /// Only below this version, as a number.
    pub below_version: Option<u32>,
    /// Limit in seconds.
    pub timeout: Option<u64>,
    /// Only if a restart is pending.
    pub restart_pending: bool,
    /// The request's own fields, for the member key.
    pub raw: Map<String, Value>,
}

/// An accepted `POST /reinitialize`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RequestedReinit {
    /// Increases with each request, so that the result can be matched to its caller.
    pub id: u64,
    /// Copy from the leader, not from a `clonefrom` member.
    pub from_leader: bool,
}
