//! The cluster-wide keys: `/initialize`, `/config`, `/status`.

use super::{LogicalSlotRecord, LogicalSlotRecords, lsn, object, text};
use crate::ids::{LeaseId, Revision, SystemId};
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The value of `/initialize`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Initialize {
    /// The value is empty: a member is bootstrapping, or died while doing so. The key's lease identifies that member.
    Bootstrapping(LeaseId),
    /// The system identifier.
    System(SystemId),
    /// The value is neither empty nor a system identifier.
    Invalid(String),
}

impl Initialize {
    /// Reads a value.
    pub fn parse(value: &str, lease: LeaseId) -> Self {
        match SystemId::parse(value) {
            Some(id) => Self::System(id),
            None if value.is_empty() => Self::Bootstrapping(lease),
            None => Self::Invalid(value.chars().take(40).collect()),
        }
    }

    /// The system identifier, if `/initialize` contains a valid identifier.
    pub fn system(&self) -> Option<SystemId> {
        match self {
            Self::System(id) => Some(*id),
            Self::Bootstrapping(_) | Self::Invalid(_) => None,
        }
    }
}

/// `/config`, the dynamic configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum ConfigRecord {
    /// No such key.
    #[default]
    Absent,
    /// A document, and the revision at which it was written.
    Document {
        /// The JSON object as it is stored. It is shared, because each forecast copies the view several times.
        document: Arc<Map<String, Value>>,
        /// The key's revision, for compare-and-set.
        modified: Revision,
    },
    /// The value is not a JSON object. The last valid configuration stays in force (S12).
    Garbled {
        /// The parse error.
        problem: String,
        /// The revision of the key's last change.
        modified: Revision,
    },
}

impl ConfigRecord {
    /// Reads a value.
    pub fn parse(value: &str, modified: Revision) -> Self {
        match object(value) {
            Ok(document) => Self::Document {
                document: Arc::new(document),
                modified,
            },
            Err(problem) => Self::Garbled { problem, modified },
        }
    }

    /// The dynamic configuration; `None` if it is missing, invalid or empty.
    pub fn document(&self) -> Option<&Map<String, Value>> {
        match self {
            Self::Document { document, .. } if !document.is_empty() => Some(document),
            Self::Document { .. } | Self::Absent | Self::Garbled { .. } => None,
        }
    }

    /// The revision of the key, when it exists.
    pub fn modified(&self) -> Option<Revision> {
        match self {
            Self::Absent => None,
            Self::Document { modified, .. } | Self::Garbled { modified, .. } => Some(*modified),
        }
    }
}

/// A position in the WAL of one database system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalPoint {
    /// The system identifier. Positions from before a `pg_upgrade` say nothing about the new data.
    pub system: SystemId,
    /// The timeline.
    pub timeline: Timeline,
    /// The position on that timeline.
    pub lsn: Lsn,
}

impl WalPoint {
    fn parse(value: &Value) -> Option<Self> {
        let map = value.as_object()?;
        Some(Self {
            system: SystemId::parse(map.get("system")?.as_str()?)?,
            timeline: Timeline(u32::try_from(map.get("timeline")?.as_u64()?).ok()?),
            lsn: lsn(map, "lsn")?,
        })
    }

    /// The identifier is text, because many JSON tools round a number of that size.
    fn to_value(self) -> Value {
        json!({"system": self.system.to_string(), "timeline": self.timeline, "lsn": self.lsn})
    }
}

impl std::fmt::Display for WalPoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} on timeline {}", self.lsn, self.timeline)
    }
}

/// `/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusRecord {
    /// Whether the key exists.
    pub present: bool,
    /// The last WAL position that the leader has published.
    pub optime: Option<Lsn>,
    /// The position that the synchronous standbys have flushed. It is published only while they are more than
    /// `maximum_lag_on_failover` behind `optime`, as in a bulk load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicated: Option<Lsn>,
    /// In synchronous mode, the position up to which commits are known to have been confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<WalPoint>,
    /// The WAL position of each replication slot on the leader.
    pub slots: BTreeMap<String, u64>,
    /// The replication slots of members that are kept even if the member's key has expired.
    pub retain_slots: Vec<String>,
    /// The logical slots that outlast a change of leader. Patroni and version 0.5.0 erase this field when they lead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical_slots: Option<LogicalSlotRecords>,
    /// The site of the leader. Unlike its member key, this outlasts the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_site: Option<String>,
}

impl StatusRecord {
    /// Reads a value; a bare number is the legacy form, and `slots` may be text with JSON in it.
    pub fn parse(value: &str) -> Result<Self, String> {
        if let Ok(bare) = value.trim().parse::<u64>() {
            return Ok(Self {
                present: true,
                optime: Lsn(bare).some(),
                ..Self::default()
            });
        }
        let map = object(value)?;
        let nested = |key: &str| match map.get(key) {
            Some(Value::String(inner)) => serde_json::from_str(inner).ok(),
            other => other.cloned(),
        };
        let slots = match nested("slots") {
            Some(Value::Object(slots)) => slots
                .iter()
                .filter_map(|(k, v)| Some((k.clone(), v.as_u64()?)))
                .collect(),
            _ => BTreeMap::new(),
        };
        let retain_slots = match nested("retain_slots") {
            Some(Value::Array(names)) => names
                .iter()
                .filter_map(|n| n.as_str().map(str::to_owned))
                .collect(),
            _ => Vec::new(),
        };
        Ok(Self {
            present: true,
            optime: lsn(&map, "optime"),
            replicated: lsn(&map, "garden_replicated"),
            confirmed: map.get("garden_confirmed").and_then(WalPoint::parse),
            slots,
            retain_slots,
            logical_slots: LogicalSlotRecord::parse_all(&map),
            current_site: text(&map, "current_site"),
        })
    }

    /// The value to write.
    pub fn to_value(&self) -> String {
        let mut map = Map::new();
        map.insert("optime".into(), json!(self.optime.unwrap_or_default().0));
        if let Some(lsn) = self.replicated {
            map.insert("garden_replicated".into(), json!(lsn.0));
        }
        if let Some(point) = self.confirmed {
            map.insert("garden_confirmed".into(), point.to_value());
        }
        if !self.slots.is_empty() {
            map.insert("slots".into(), json!(self.slots));
        }
        if !self.retain_slots.is_empty() {
            let mut names = self.retain_slots.clone();
            names.sort();
            map.insert("retain_slots".into(), json!(names));
        }
        if let Some(site) = &self.current_site {
            map.insert("current_site".into(), json!(site));
        }
        if let Some(slots) = &self.logical_slots {
            LogicalSlotRecord::write_all(slots, &mut map);
        }
        Value::Object(map).to_string()
    }
}
