//! What a member puts in force of a stored `/config`. A part that is invalid or above a limit keeps its last accepted
//! value (S12). The rest takes effect, because it may be a pause, or the way out of an outage.

use super::dynamic::{self, at};
use super::effective::invalid_controlled;
use super::limits::{self, Excess};
use super::merge;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The document to put in force after `before`, and a message for each part that was not accepted.
pub fn accepted(
    document: &Map<String, Value>,
    before: &Map<String, Value>,
) -> (Map<String, Value>, Vec<String>) {
    let mut within = document.clone();
    let mut problems = Vec::new();
    for (path, excess) in oversized(document) {
        problems.push(format!("{}: {excess}", path.join(".")));
        let kept = at(before, &path).filter(|value| excess_of(&path, value).is_none());
        let kept = kept.cloned().or_else(|| built_in(document, &path));
        merge::set(&mut within, &path, kept.unwrap_or_default());
    }
    let (mut usable, invalid) = dynamic::usable(&within, before);
    problems.extend(invalid.iter().map(ToString::to_string));
    keep_controlled(&mut usable, before, &mut problems);
    (usable, problems)
}

/// The parts that exceed a limit by themselves. A part is a key at the top, or in the section `postgresql`.
pub fn oversized(document: &Map<String, Value>) -> Vec<(Vec<&str>, Excess)> {
    if limits::excess(document).is_none() {
        return Vec::new();
    }
    let mut parts = Vec::new();
    for (key, value) in document {
        match value.as_object().filter(|_| key == "postgresql") {
            Some(section) => {
                let inner = section.iter();
                parts.extend(inner.map(|(name, value)| (vec![key.as_str(), name.as_str()], value)));
            }
            None => parts.push((vec![key.as_str()], value)),
        }
    }
    let parts = parts.into_iter();
    parts
        .filter_map(|(path, value)| excess_of(&path, value).map(|excess| (path, excess)))
        .collect()
}

fn excess_of(path: &[&str], value: &Value) -> Option<Excess> {
    let mut alone = Map::new();
    merge::set(&mut alone, path, value.clone());
    limits::excess(&alone)
}

/// PostgreSQL's own parameters of an oversized section, for a member that knows no earlier one. Without them, it would
/// stop archiving, for example.
fn built_in(document: &Map<String, Value>, path: &[&str]) -> Option<Value> {
    let is_section = matches!(path, ["postgresql", key] if limits::has_parameters(key));
    let mut section = at(document, path)?
        .as_object()
        .filter(|_| is_section)?
        .clone();
    section.retain(|name, _| !name.contains('.'));
    Some(Value::Object(section)).filter(|section| excess_of(path, section).is_none())
}

/// The agent itself validates parameters such as `wal_level`, so PostgreSQL's check never sees their invalid values.
fn keep_controlled(
    document: &mut Map<String, Value>,
    before: &Map<String, Value>,
    problems: &mut Vec<String>,
) {
    let invalid_before = invalid_controlled(before);
    let earlier = at(before, &["postgresql", "parameters"]).and_then(Value::as_object);
    for (name, problem) in invalid_controlled(document) {
        problems.push(problem);
        let mut entries = earlier.into_iter().flatten().rev();
        let found = entries.find(|(key, _)| key.eq_ignore_ascii_case(name));
        let Some((_, kept)) = found.filter(|_| !invalid_before.contains_key(name)) else {
            continue;
        };
        let section = document
            .get_mut("postgresql")
            .and_then(|postgresql| postgresql.get_mut("parameters")?.as_object_mut());
        for (key, value) in section.into_iter().flatten() {
            if key.eq_ignore_ascii_case(name) {
                value.clone_from(kept);
            }
        }
    }
}

/// The keys of the stored `document` that a member with `in_force` has not applied, although they are acceptable.
pub fn not_applied(document: &Map<String, Value>, in_force: &Map<String, Value>) -> Vec<String> {
    match document == in_force {
        true => Vec::new(),
        false => changed_keys(in_force, &accepted(document, in_force).0),
    }
}

/// The keys that were added, removed or changed, as `edit-config --set` spells them. Without values, which may be passwords.
pub fn changed_keys(old: &Map<String, Value>, new: &Map<String, Value>) -> Vec<String> {
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let below = |key: &String| {
        let inner = match (old.get(key), new.get(key)) {
            (old, new) if old == new => return Vec::new(),
            (Some(Value::Object(old)), Some(Value::Object(new))) => changed_keys(old, new),
            (Some(Value::Object(only)), None) | (None, Some(Value::Object(only))) => {
                changed_keys(&Map::new(), only)
            }
            _ => Vec::new(),
        };
        match inner.is_empty() {
            true => vec![key.clone()],
            false => inner.iter().map(|inner| format!("{key}.{inner}")).collect(),
        }
    };
    keys.into_iter().flat_map(below).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{Limit, tests::with};
    use serde_json::json;

    fn map(value: Value) -> Map<String, Value> {
        value.as_object().cloned().expect("a map")
    }

    fn parameters(values: Value) -> Map<String, Value> {
        map(json!({"postgresql": {"parameters": values}}))
    }

    #[test]
    fn a_configuration_change_lists_the_changed_keys() {
        let old = json!({"ttl": 30, "pause": true, "postgresql": {"parameters": {"a": 1, "b": 1}}});
        let new = json!({"ttl": 30, "slots": {}, "postgresql": {"parameters": {"a": 1, "b": 2}}});
        assert_eq!(
            changed_keys(&map(old), &map(new)),
            ["pause", "postgresql.parameters.b", "slots"]
        );
        let section = map(json!({"garden": {"patience": "3s"}}));
        assert_eq!(changed_keys(&Map::new(), &section), ["garden.patience"]);
    }

    #[test]
    fn a_mistyped_cluster_wide_parameter_keeps_its_value() {
        for (name, good, typo) in [
            ("wal_level", "logical", "logicl"),
            ("Max_Connections", "200", "2OO"),
            ("wal_keep_size", "1GB", "1"),
        ] {
            let before = parameters(json!({ name: good }));
            let stored = parameters(json!({ name: typo }));
            let (kept, problems) = accepted(&stored, &before);
            assert_eq!((&kept, problems.len()), (&before, 1));
            assert_eq!(not_applied(&stored, &kept), Vec::<String>::new());
        }
    }

    #[test]
    fn an_oversized_part_keeps_its_value_and_a_pause_takes_effect() {
        let before = map(json!({"a": 1, "postgresql": {"parameters": {"work_mem": "8MB"}}}));
        for limit in [Limit::Depth, Limit::Size, Limit::Parameters, Limit::Entries] {
            let (mut stored, mut expected) = (before.clone(), before.clone());
            stored.extend(with(limit, limit.max() + 1));
            for document in [&mut stored, &mut expected] {
                document.insert("pause".into(), true.into());
            }
            let (kept, problems) = accepted(&stored, &before);
            assert!(kept == expected && problems.len() == 1, "{problems:?}");
        }
    }

    #[test]
    fn without_an_acceptable_earlier_section_the_built_in_parameters_apply() {
        let mut stored = with(Limit::Parameters, 30_000);
        let own = parameters(json!({"archive_mode": "on"}));
        merge::patch(&mut stored, &own);
        for before in [&Map::new(), &stored] {
            assert!(accepted(&stored, before).0 == own);
        }
    }
}
