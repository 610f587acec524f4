//! Finds the dynamic settings that a member's local file overrides. Only names are kept, because values may be secrets.

use super::parameters::is_controlled;
use crate::keys::LOCAL_ONLY;
use crate::merge;
use crate::types::Overrides;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Finds the overridden settings by comparing the local and the dynamic `postgresql` section.
pub(super) fn find(local: &Map<String, Value>, dynamic: &Map<String, Value>) -> Overrides {
    let (local, shared) = (settings(local), settings(dynamic));
    let differs = |(key, value): &(&String, &Value)| {
        shared
            .get(*key)
            .is_some_and(|shared| !shared.is_null() && !merge::same(shared, value))
    };
    let differing = local.iter().filter(differs);
    Overrides {
        differing: differing.map(|(key, _)| key.clone()).collect(),
        local: local.into_keys().collect(),
    }
}

/// The settings that can appear in both the file and the dynamic configuration, and for which the file takes
/// precedence.
fn settings(document: &Map<String, Value>) -> BTreeMap<String, Value> {
    let section = document.get("postgresql").and_then(Value::as_object);
    let mut found = BTreeMap::new();
    for (key, value) in section.into_iter().flatten() {
        if key == "parameters" {
            let parameters = value.as_object().into_iter().flatten();
            let parameters = parameters.map(|(name, value)| (name.to_lowercase(), value));
            for (name, value) in parameters.filter(|(name, _)| !is_controlled(name)) {
                found.insert(format!("postgresql.parameters.{name}"), value.clone());
            }
        } else if key != "use_slots" && !LOCAL_ONLY.contains(&key.as_str()) {
            found.insert(format!("postgresql.{key}"), value.clone());
        }
    }
    for key in crate::keys::BACKUP.iter().filter(|key| key.path != "s3") {
        let dotted = format!("garden.backup.{}", key.path);
        let value = crate::dynamic::at(document, &Vec::from_iter(dotted.split('.')));
        if let Some(value) = value.filter(|value| !value.is_null() && **value != "") {
            found.insert(dotted, value.clone());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_local_value_that_wins_and_differs_is_an_override() {
        let document = |section: Value| Map::from_iter([(String::from("postgresql"), section)]);
        let local = document(json!({
            "pg_hba": ["host all all all md5"], "use_pg_rewind": true, "use_slots": false, "data_dir": "/a",
            "parameters": {"Work_Mem": "8MB", "max_connections": 50, "jit": "off", "bgwriter_delay": 100},
        }));
        let shared = document(json!({
            "pg_hba": ["hostssl all all all md5"], "use_pg_rewind": true, "use_slots": true, "data_dir": "/b",
            "parameters": {"work_mem": "4MB", "max_connections": 200, "bgwriter_delay": "100"},
        }));
        let found = find(&local, &shared);
        assert_eq!(
            found.differing,
            ["postgresql.parameters.work_mem", "postgresql.pg_hba"]
        );
        assert_eq!(
            found.local,
            [
                "postgresql.parameters.bgwriter_delay",
                "postgresql.parameters.jit",
                "postgresql.parameters.work_mem",
                "postgresql.pg_hba",
                "postgresql.use_pg_rewind"
            ]
        );
    }
}
