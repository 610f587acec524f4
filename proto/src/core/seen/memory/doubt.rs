//! Signs of life from a leader that rarely rewrites its lease record.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};

/// Signs of life from a leader that rewrites `/record` only on request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubt {
    /// When the leader last confirmed its leadership, directly or by writing its lease record.
    pub heard: Option<MonoTime>,
    /// How often we have asked the leader to renew `/record` since its last direct confirmation.
    pub challenges: u32,
    /// The leader's last sign of life of any kind, even if it did not confirm the leadership.
    #[serde(default)]
    pub alive: Option<MonoTime>,
    /// The received WAL position at the last sample.
    #[serde(default)]
    pub received: Lsn,
}
