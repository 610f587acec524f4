//! Replication slots.

use crate::ids::Revision;
use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Logical slots that a standby copies from the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogicalSlots {
    /// Since when this standby lacks some that the leader has.
    #[serde(rename = "slots_missing_since")]
    pub missing_since: Option<MonoTime>,
    /// Copies that ended lately.
    #[serde(rename = "slot_copies")]
    pub copies: u32,
    /// No copy before this: each may cost a restart.
    #[serde(rename = "no_slot_copy_before")]
    pub no_copy_before: Option<MonoTime>,
}

/// When the leader last saw the members whose slots are to be retained. Kept over the whole life of
/// the agent; each tenure begins with the names that the key holds and fresh periods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMemory {
    /// When the lock was created that we held at the last look.
    pub(in crate::core) tenure: Option<Revision>,
    /// Slot, and when its member was last there.
    pub(in crate::core) seen: BTreeMap<String, MonoTime>,
}

/// What this agent has seen of the slots that it may have to drop, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotHistory(pub(in crate::core) BTreeMap<String, SlotUse>);

/// What this agent has seen of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotUse {
    /// It belonged to the cluster, and nobody has used it since.
    pub managed: bool,
    /// Since when it has been unused, and its position.
    pub unused: Option<(MonoTime, Lsn)>,
    /// The log has said that it does not survive a failover.
    pub warned_unknown: bool,
    /// The log has said that it is unused.
    pub warned_unused: bool,
}
