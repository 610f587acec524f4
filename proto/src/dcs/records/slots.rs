//! The logical replication slots in `/status`.
//!
//! They have a field of their own, because Patroni and version 0.5.0 drop an undeclared slot that they find in `slots`.
//! Failover slots have yet another, because version 0.6.0 would try to copy them.

use crate::ids::MemberName;
use crate::time::WallTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const ORDINARY: &str = "garden_logical_slots";
const FAILOVER: &str = "garden_failover_slots";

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
    /// PostgreSQL synchronizes the slot (`failover = true`), so the agents make no copies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failover: bool,
    /// A failover after which the consumer's position is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<Unchecked>,
    /// The last failover after which the consumer was ahead of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ahead: Option<Ahead>,
}

/// A failover after which a consumer has not shown how far it had read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unchecked {
    /// The timeline of the primary that had the slot before.
    pub timeline: Timeline,
    /// What the consumer had confirmed there, as far as that primary has published it.
    pub confirmed: Lsn,
    /// The consumer has read on since, so its position no longer shows anything.
    pub resumed: bool,
}

/// A consumer has read WAL that a failover has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ahead {
    /// Where the new leader's timeline began.
    pub fork: Lsn,
    /// How far the consumer had read.
    pub position: Lsn,
    /// When the leader found it.
    pub found: Option<WallTime>,
}

impl Ahead {
    /// The finding and the way on.
    pub fn text(self, name: &str) -> String {
        let Self { fork, position, .. } = self;
        format!(
            "the consumer of the logical slot {name} was ahead of the cluster: it had read up to {position}, but a failover \
             kept the WAL only up to {fork}. It may have changes that the cluster lacks, and may lack commits that the new leader \
             has made before {position}. Compare its data with the cluster's, or give it a new copy"
        )
    }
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

    /// Reads all entries of `/status`. One that cannot be read costs only itself.
    pub(super) fn parse_all(status: &Map<String, Value>) -> Option<LogicalSlotRecords> {
        let read =
            |(name, entry): (&String, &Value)| Some((name.clone(), Self::deserialize(entry).ok()?));
        let ordinary = status.get(ORDINARY)?.as_object()?;
        let failover = status.get(FAILOVER).and_then(Value::as_object);
        let all = ordinary.iter().chain(failover.into_iter().flatten());
        Some(all.filter_map(read).collect())
    }

    /// Adds all entries to `/status`.
    pub(super) fn write_all(records: &LogicalSlotRecords, status: &mut Map<String, Value>) {
        let (failover, ordinary): (BTreeMap<_, _>, BTreeMap<_, _>) =
            records.iter().partition(|(_, record)| record.failover);
        status.insert(ORDINARY.into(), json!(ordinary));
        if !failover.is_empty() {
            status.insert(FAILOVER.into(), json!(failover));
        }
    }
}
