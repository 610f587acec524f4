//! Whether the leader is there, while its record is quiet.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};

/// What is remembered of a leader that need not renew its record all the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubt {
    /// When it was last known to lead: it has told us, or has written its record.
    pub heard: Option<MonoTime>,
    /// How often it was challenged without having told us anything between.
    pub challenges: u32,
    /// Its last sign of life of any kind, also one that does not say that it leads.
    #[serde(default)]
    pub alive: Option<MonoTime>,
    /// How much WAL had arrived at the last look.
    #[serde(default)]
    pub received: Lsn,
}
