//! The state of a quorum failover from a leader that is suspected to be down.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// The state of a quorum failover from a leader that is suspected to be down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// Since when the leader has been suspected without a break.
    pub since: Option<MonoTime>,
    /// When this standby decided to disconnect from the leader of this epoch.
    pub promised_at: Option<MonoTime>,
    /// Since when enough standbys have been disconnected from the old leader for a takeover.
    pub quorum_since: Option<MonoTime>,
}
