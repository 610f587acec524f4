//! Signs of life from a leader that rarely rewrites its lease record.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};

/// What is remembered of a leader that need not renew its record all the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubt {
    /// When the leader last confirmed its leadership, directly or by writing its record.
    pub heard: Option<MonoTime>,
    /// The number of challenges since the leader's last direct confirmation.
    pub challenges: u32,
    /// The leader's last sign of life of any kind, also one that does not say that it leads.
    #[serde(default)]
    pub alive: Option<MonoTime>,
    /// The received WAL position at the last sample.
    #[serde(default)]
    pub received: Lsn,
}
