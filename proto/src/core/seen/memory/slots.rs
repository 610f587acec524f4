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

/// `nosync` is withdrawn after this long, if another rule has taken over and the copy is no longer considered.
const MAKES_WAY_FOR: Duration = Duration::from_secs(2);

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
    /// Since when this standby publishes `nosync` in order to restart, and until when unless that is renewed.
    #[serde(
        rename = "slot_copy_makes_way",
        skip_serializing_if = "Option::is_none"
    )]
    making_way: Option<(MonoTime, MonoTime)>,
    /// The log says that this standby is not restarted, because commits need it.
    #[serde(
        rename = "slot_copy_warned",
        skip_serializing_if = "std::ops::Not::not"
    )]
    warned: bool,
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
        self.start_over();
        self.warned = false;
    }

    /// This standby cannot restart now. When it can, it waits for its turn again.
    pub fn start_over(&mut self) {
        (self.missing_since, self.making_way) = (None, None);
    }

    /// Commits need this standby. Returns whether that is yet to be logged.
    pub fn found_needed(&mut self) -> bool {
        self.start_over();
        !std::mem::replace(&mut self.warned, true)
    }

    /// This standby asks the leader to take it out of `/sync`. Returns for how long it has been asking.
    pub fn make_way(&mut self, now: MonoTime) -> Duration {
        let asking = self.making_way.filter(|_| self.makes_way(now));
        let since = asking.map_or(now, |(since, _)| since);
        self.making_way = Some((since, now + MAKES_WAY_FOR));
        now.since(since)
    }

    /// Whether this standby asks the leader to take it out of `/sync`.
    pub fn makes_way(&self, now: MonoTime) -> bool {
        self.making_way.is_some_and(|(_, until)| now < until)
    }

    /// Starts the delay after a copy, whatever its result.
    pub fn copy_ended(&mut self, now: MonoTime) {
        let copies = match self.no_copy_before {
            Some(at) if now.since(at) < FORGET => self.copies,
            _ => 0,
        };
        self.making_way = None;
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
