//! A leader that may be gone.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// What is remembered of a suspicion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// Since when the leader has been suspected without a break.
    pub since: Option<MonoTime>,
    /// When the promise of this epoch was ordered.
    pub promised_at: Option<MonoTime>,
    /// Since when enough promises have been there.
    pub quorum_since: Option<MonoTime>,
}
