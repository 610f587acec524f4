//! What operators have asked this member for.

use crate::ids::JobId;
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// Requests to restart or reinitialize this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// The pending restart request.
    #[serde(rename = "restart_asked")]
    pub restart: Option<Asked>,
    /// The id of the last completed restart request.
    #[serde(rename = "restart_wish_done")]
    pub restart_done: Option<u64>,
    /// The pending reinitialize request.
    #[serde(rename = "reinit_asked")]
    pub copy: Option<Asked>,
    /// The id of the last completed reinitialize request.
    #[serde(rename = "reinit_wish_done")]
    pub copy_done: Option<u64>,
}

/// Something that an operator asked this member for, and that is not done yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    /// The id of the request.
    pub id: u64,
    /// When the request was first seen.
    pub since: MonoTime,
    /// The start job that counts as the restart, if PostgreSQL was down.
    pub start: Option<JobId>,
}
