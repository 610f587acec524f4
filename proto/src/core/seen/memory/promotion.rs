//! Becoming the primary.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};

/// The progress of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// Since when we have held the leader lock while PostgreSQL is still in recovery.
    pub since: MonoTime,
    /// The replayed WAL position.
    pub replayed: Lsn,
    /// When replay last advanced.
    pub moved_at: MonoTime,
}

/// Failed promotions, which keep this member out of elections for a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Candidacy {
    failed_promotions: u32,
    #[serde(rename = "not_leading_before")]
    not_before: Option<MonoTime>,
}

impl Candidacy {
    /// Failed promotions since the last success or release of the lock. Separate from [`super::Starts::failed`], which
    /// every successful start as a standby resets.
    pub fn failed_promotions(&self) -> u32 {
        self.failed_promotions
    }

    /// No promotion before this time: `pre_promote` failed, or other members should try first.
    pub fn not_before(&self) -> Option<MonoTime> {
        self.not_before
    }

    /// Counts a promotion that has ended.
    pub fn promotion_ended(&mut self, succeeded: bool) {
        self.failed_promotions = if succeeded {
            0
        } else {
            self.failed_promotions.saturating_add(1)
        };
    }

    /// Leaves the lock to other members until then.
    pub fn abstain(&mut self, until: MonoTime) {
        self.not_before = Some(until);
    }
}
