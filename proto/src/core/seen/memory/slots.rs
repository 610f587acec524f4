//! Replication slots.

use crate::ids::Revision;
use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The delay between two copies on the same member. It doubles each time, up to half an hour, because an immediate
/// retry would fail in the same way.
const PAUSE: Duration = Duration::from_secs(30);

/// The delay is reset after this long without a copy.
const FORGET: Duration = Duration::from_secs(3600);

/// Logical slots that a standby copies from the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogicalSlots {
    /// Since when this standby lacks logical slots that the leader has.
    #[serde(rename = "slots_missing_since")]
    missing_since: Option<MonoTime>,
    /// The number of recent slot copies.
    #[serde(rename = "slot_copies")]
    copies: u32,
    /// The earliest time of the next copy, which may need a restart.
    #[serde(rename = "no_slot_copy_before")]
    no_copy_before: Option<MonoTime>,
}

impl LogicalSlots {
    /// The earliest time of the next copy.
    pub fn no_copy_before(&self) -> Option<MonoTime> {
        self.no_copy_before
    }

    /// This standby lacks some of the leader's logical slots. Returns for how long.
    pub fn found_missing(&mut self, now: MonoTime) -> Duration {
        now.since(*self.missing_since.get_or_insert(now))
    }

    /// This standby has no slot to copy.
    pub fn found_complete(&mut self) {
        self.missing_since = None;
    }

    /// Starts the delay after a copy, whatever its result.
    pub fn copy_ended(&mut self, now: MonoTime) {
        let copies = match self.no_copy_before {
            Some(at) if now.since(at) < FORGET => self.copies,
            _ => 0,
        };
        self.copies = copies.saturating_add(1);
        self.no_copy_before = Some(now + PAUSE * (1 << copies.min(6)));
    }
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
    pub(in crate::core) managed: bool,
    /// Since when the slot has been unused, and its position.
    pub(in crate::core) unused: Option<(MonoTime, Lsn)>,
    /// The warning that the slot does not survive a failover was logged.
    pub(in crate::core) warned_unknown: bool,
    /// The warning that the slot is unused was logged.
    pub(in crate::core) warned_unused: bool,
}
