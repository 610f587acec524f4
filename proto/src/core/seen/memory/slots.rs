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
    /// Since when this standby lacks logical slots that the leader has.
    #[serde(rename = "slots_missing_since")]
    pub missing_since: Option<MonoTime>,
    /// The number of recent slot copies.
    #[serde(rename = "slot_copies")]
    pub copies: u32,
    /// The earliest time of the next copy, which may need a restart.
    #[serde(rename = "no_slot_copy_before")]
    pub no_copy_before: Option<MonoTime>,
}

/// When the leader last saw the members whose slots are to be retained. Kept until the agent exits;
/// a new leader starts with the slots in `/status` and restarts their timers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMemory {
    /// The creation revision of the leader key that we held at the last update.
    pub(in crate::core) tenure: Option<Revision>,
    /// For each slot, when its member was last seen.
    pub(in crate::core) seen: BTreeMap<String, MonoTime>,
}

/// What this agent has seen of the slots that it may have to drop, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotHistory(pub(in crate::core) BTreeMap<String, SlotUse>);

/// What this agent has seen of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotUse {
    /// The agents managed this slot, and no consumer has used it since they stopped managing it.
    pub managed: bool,
    /// Since when the slot has been unused, and its position.
    pub unused: Option<(MonoTime, Lsn)>,
    /// The warning that the slot does not survive a failover was logged.
    pub warned_unknown: bool,
    /// The warning that the slot is unused was logged.
    pub warned_unused: bool,
}
