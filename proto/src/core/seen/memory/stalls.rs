//! Stalls that this member has survived, and what else makes a short lease unwise.

use crate::ids::Epoch;
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Remembered for as long as the agent runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stalls {
    /// The longest stall.
    pub longest: Duration,
    /// When the last one was noticed.
    pub last_at: Option<MonoTime>,
    /// When the last decision was taken.
    pub decided_at: Option<MonoTime>,
    /// The last extension of our lease.
    pub extended: Option<(Epoch, MonoTime)>,
    /// The time after which the next extension was due.
    pub extend_every: Duration,
    /// The record was last seen held by another member.
    pub foreign_record: bool,
    /// When this member took over from a leader that had not released the lock.
    pub took_over_at: Option<MonoTime>,
    /// Since when this leader has been the only member.
    pub alone_since: Option<MonoTime>,
}
