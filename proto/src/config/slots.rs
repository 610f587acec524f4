//! The replication slots in the dynamic configuration: permanent slots (`slots`) and unmanaged
//! slots (`ignore_slots`).

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A permanent slot of `slots`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermanentSlot {
    /// A physical slot.
    Physical {
        /// `primary` or `standby`, when the slot belongs to one kind of cluster.
        cluster_type: Option<String>,
    },
    /// A logical slot.
    Logical {
        /// The database whose changes are decoded.
        database: String,
        /// Output plugin.
        plugin: String,
    },
}

/// One matcher of `ignore_slots`: every field that is given must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMatcher {
    /// Slot name.
    pub name: Option<String>,
    /// `physical` or `logical`.
    pub kind: Option<String>,
    /// Database of a logical slot.
    pub database: Option<String>,
    /// Plugin of a logical slot.
    pub plugin: Option<String>,
}

pub(super) fn parse_slots(
    doc: &Map<String, Value>,
    notes: &mut Vec<String>,
) -> Vec<(String, PermanentSlot)> {
    // The legacy names of the `slots` section take precedence if they are not empty.
    let section = ["permanent_replication_slots", "permanent_slots", "slots"]
        .iter()
        .filter_map(|key| doc.get(*key)?.as_object())
        .find(|map| !map.is_empty());
    let Some(section) = section else {
        return Vec::new();
    };
    let mut slots = Vec::new();
    for (name, value) in section {
        let valid_name = (1..=63).contains(&name.len())
            && name
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
        if !valid_name {
            notes.push(format!("Invalid permanent replication slot name '{name}'"));
            continue;
        }
        match PermanentSlot::parse(value) {
            Some(slot) => slots.push((name.clone(), slot)),
            None => notes.push(format!(
                "Bad value for slot '{name}' in permanent_slots: {value}"
            )),
        }
    }
    slots
}

impl PermanentSlot {
    fn parse(value: &Value) -> Option<Self> {
        let map = match value {
            Value::Null => return Some(Self::Physical { cluster_type: None }),
            Value::Object(map) => map,
            Value::Bool(false) | Value::String(_) | Value::Array(_) => {
                let empty = matches!(value, Value::String(s) if s.is_empty())
                    || matches!(value, Value::Array(a) if a.is_empty())
                    || *value == Value::Bool(false);
                return empty.then_some(Self::Physical { cluster_type: None });
            }
            // Zero, like every other empty value, means a physical slot.
            Value::Number(number) if number.as_f64() == Some(0.0) => {
                return Some(Self::Physical { cluster_type: None });
            }
            Value::Bool(true) | Value::Number(_) => return None,
        };
        let text = |key: &str| map.get(key).and_then(Value::as_str).map(str::to_owned);
        let (database, plugin) = (text("database"), text("plugin"));
        match (text("type").as_deref(), database, plugin) {
            (Some("logical") | None, Some(database), Some(plugin)) => {
                Some(Self::Logical { database, plugin })
            }
            (Some("physical") | None, _, _) => Some(Self::Physical {
                cluster_type: text("cluster_type"),
            }),
            _ => None,
        }
    }
}

pub(super) fn parse_ignore_slots(doc: &Map<String, Value>) -> Vec<SlotMatcher> {
    let Some(list) = doc.get("ignore_slots").and_then(Value::as_array) else {
        return Vec::new();
    };
    list.iter()
        .filter_map(Value::as_object)
        .map(|map| {
            let text = |key: &str| {
                map.get(key)
                    .and_then(Value::as_str)
                    .filter(|s| !s.is_empty())
                    .map(str::to_owned)
            };
            SlotMatcher {
                name: text("name"),
                kind: text("type"),
                database: text("database"),
                plugin: text("plugin"),
            }
        })
        .collect()
}
