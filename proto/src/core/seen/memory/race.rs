//! The race for a free lock.

use crate::ids::Revision;
use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};

/// What is remembered of a race, until somebody leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Race {
    /// When we first saw the lock free.
    pub free_since: Option<MonoTime>,
    /// The revision of the lease record when the lock became free.
    pub free_of: Option<Revision>,
    /// When the other members were last queried in this race.
    #[serde(rename = "race_asked")]
    pub asked: Option<MonoTime>,
    /// Our position at the last sample, for `primary_race_backoff`.
    #[serde(rename = "race_position")]
    pub position: Option<Lsn>,
    /// When the `primary_race_backoff` delay began.
    #[serde(rename = "race_backoff_since")]
    pub backoff_since: Option<MonoTime>,
}

impl Race {
    /// S3: resets `free_since` for each new race, because only positions reported after it count. Another member may
    /// have led in between, so briefly or unobserved that only the record's revision shows it.
    pub fn look(&mut self, free: bool, record: Option<Revision>) {
        if !free || self.free_of != record {
            self.free_since = None;
            self.free_of = record;
        }
    }
}
