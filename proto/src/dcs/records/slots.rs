//! The logical replication slots in `/status`.
//!
//! They have a field of their own, because Patroni and version 0.5.0 drop an undeclared slot that they find in `slots`.

use crate::ids::MemberName;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// What has become of a logical slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotFate {
    /// The leader has the slot, and the standbys keep copies.
    Kept,
    /// The leader's slot is invalidated. PostgreSQL gives its consumer an error.
    Invalidated,
    /// The slot has existed, and the leader lacks it. No agent creates it again.
    Missing,
    /// The slot was dropped or is ignored now. The entry stays until the standbys have dropped their copies.
    Dropped,
}

/// One logical slot of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogicalSlotRecord {
    /// The database whose changes are decoded.
    pub database: String,
    /// The output plugin.
    pub plugin: String,
    /// What has become of the slot.
    pub fate: SlotFate,
    /// The last position that the consumer is known to have confirmed.
    pub confirmed: Lsn,
    /// The slot is or was in `slots`, so its removal from there drops it.
    pub declared: bool,
    /// The primary that had the slot last, and its timeline. Only if that primary lacks the slot was it dropped on purpose.
    pub holder: Option<(MemberName, Timeline)>,
}

/// The logical slots by name.
pub type LogicalSlotRecords = BTreeMap<String, LogicalSlotRecord>;

impl LogicalSlotRecord {
    /// Whether the consumer cannot continue.
    pub fn is_lost(&self) -> bool {
        matches!(self.fate, SlotFate::Invalidated | SlotFate::Missing)
    }

    /// The gap and the way on, if the leader lacks this slot.
    pub fn gap(&self, name: &str) -> Option<String> {
        let Self {
            database,
            plugin,
            confirmed,
            ..
        } = self;
        let retire = match self.declared {
            true => "remove it from slots",
            false => "add it to ignore_slots",
        };
        (self.fate == SlotFate::Missing).then(|| {
            format!(
                "the logical slot {name} (database {database}, plugin {plugin}) is lost, so its consumer cannot get the \
                 changes after {confirmed}. Create the slot again with pg_create_logical_replication_slot() and give the \
                 consumer a new copy of the data. If the slot is no longer needed, {retire} with `gardenctl edit-config`"
            )
        })
    }

    /// Reads all entries. One that cannot be read costs only itself.
    pub(super) fn parse_all(value: &Value) -> Option<LogicalSlotRecords> {
        let read =
            |(name, entry): (&String, &Value)| Some((name.clone(), Self::deserialize(entry).ok()?));
        Some(value.as_object()?.iter().filter_map(read).collect())
    }
}
