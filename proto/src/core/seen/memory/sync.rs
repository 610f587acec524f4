//! Progress of synchronous replication.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The state kept between two samples. Forgotten (reset to the default) when the member is not a running primary;
/// forgetting it costs time, not safety.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncMemory {
    pub(in crate::core) names: Option<String>,
    pub(in crate::core) names_set_lsn: Lsn,
    pub(in crate::core) set_at: MonoTime,
    pub(in crate::core) from_nothing: bool,
    pub(in crate::core) former: BTreeSet<String>,
    pub(in crate::core) differs_since: Option<MonoTime>,
    pub(in crate::core) key_taken_at: Option<MonoTime>,
    /// The standbys that have streamed from this primary.
    #[serde(default)]
    pub(in crate::core) served: BTreeMap<String, Progress>,
    /// Since when no standby has streamed.
    #[serde(default)]
    pub(in crate::core) none_since: Option<MonoTime>,
    /// The `synchronous_standby_names` that were logged last.
    #[serde(default)]
    pub(in crate::core) logged: Option<String>,
    /// Since when a new primary has had no synchronous standby.
    #[serde(default)]
    pub(in crate::core) started_alone_at: Option<MonoTime>,
    /// Strict mode: since when commits have had no standby, and whether that was logged.
    #[serde(default)]
    pub(in crate::core) blocked: Option<(MonoTime, bool)>,
}

/// The replication progress of a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The position that the standby had acknowledged at the last sample.
    pub lsn: Lsn,
    /// The time of that sample, if the standby was behind.
    pub behind_at: Option<MonoTime>,
    /// For how long the standby has acknowledged nothing although WAL was waiting.
    pub stalled: Duration,
}
