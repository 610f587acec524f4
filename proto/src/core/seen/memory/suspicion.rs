//! The state of a quorum failover from a leader that is suspected to be down.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// The state of a quorum failover from a leader that is suspected to be down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// Since when the leader has been suspected without a break.
    pub since: Option<MonoTime>,
    /// When the cut-off of this epoch was ordered.
    pub promised_at: Option<MonoTime>,
    /// Since when there have been enough cut-offs.
    pub quorum_since: Option<MonoTime>,
}
