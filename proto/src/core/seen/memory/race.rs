//! The race for a free lock.

use crate::ids::Revision;
use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};

/// The state of a leader race, kept until a member takes the lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Race {
    /// When we first saw the lock free.
    pub free_since: Option<MonoTime>,
    /// The revision of the lease record when the lock became free.
    pub free_of: Option<Revision>,
    /// Our position at the last sample, for `primary_race_backoff`.
    #[serde(rename = "race_position")]
    pub position: Option<Lsn>,
    /// When the `primary_race_backoff` delay began.
    #[serde(rename = "race_backoff_since")]
    pub backoff_since: Option<MonoTime>,
}

impl Race {
    /// Restarts `free_since` for each new leader race, because only WAL positions reported after
    /// that time count (guarantee S3). A changed revision of `/record` also begins a new race:
    /// another member may have led in between without our noticing.
    pub fn look(&mut self, free: bool, record: Option<Revision>) {
        if !free || self.free_of != record {
            self.free_since = None;
            self.free_of = record;
        }
    }
}
