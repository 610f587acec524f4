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
    /// Failed promotions since the last success or release of the lock. Separate from [`super::Starts::failed`], which
    /// every successful start as a standby resets.
    pub failed_promotions: u32,
    /// No promotion before this time: `pre_promote` failed, or other members should try first.
    #[serde(rename = "not_leading_before")]
    pub not_before: Option<MonoTime>,
}
