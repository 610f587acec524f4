//! Warnings about unknown keys. Patroni ignores them silently, so a typo looks like a setting that does not work.

use super::keys;
use super::origins::Origins;
use serde_json::{Map, Value};

/// Top-level keys that cause no warning although they are not in [`keys::KEYS`]: tags, unsupported
/// features that are rejected elsewhere, and a legacy key of patronictl.
const OTHERS: &[&str] = &[
    "tags",
    "citus",
    "consul",
    "zookeeper",
    "exhibitor",
    "kubernetes",
    "raft",
    "dcs_api",
];

/// Returns a warning for each unknown or misplaced key.
pub(super) fn unknown_keys(doc: &Map<String, Value>, origins: &Origins) -> Vec<String> {
    let mut notes = Vec::new();
    let top = [keys::of("").as_slice(), OTHERS].concat();
    let mut dynamic_only = keys::of("bootstrap.dcs");
    dynamic_only.retain(|key| !top.contains(key));
    for key in doc.keys() {
        if dynamic_only.contains(&key.as_str()) {
            notes.push(misplaced(key, origins));
        } else if !top.contains(&key.as_str()) {
            notes.push(match keys::sections_with(key).join(" or ").as_str() {
                "" => unknown(key, key, &top, origins),
                sections => format!(
                    "{}: unknown key {key} is ignored; it belongs below {sections}",
                    origins.of(key)
                ),
            });
        }
    }
    for section in [
        "log",
        "restapi",
        "ctl",
        "etcd",
        "etcd3",
        "watchdog",
        "garden",
        "garden.notify",
    ] {
        let known = keys::of(if section == "etcd" { "etcd3" } else { section });
        let Some(map) = section
            .split('.')
            .try_fold(doc, |map, key| map.get(key)?.as_object())
        else {
            continue;
        };
        for key in map.keys().filter(|key| !known.contains(&key.as_str())) {
            let path = format!("{section}.{key}");
            notes.push(
                match keys::of(&format!("bootstrap.dcs.{section}")).contains(&key.as_str()) {
                    true => misplaced(&path, origins),
                    false => unknown(&path, key, &known, origins),
                },
            );
        }
    }
    if let Some(map) = doc.get("postgresql").and_then(Value::as_object) {
        let known = keys::of("postgresql");
        for (key, value) in map {
            if !known.contains(&key.as_str()) && !value.is_object() {
                notes.push(unknown(&format!("postgresql.{key}"), key, &known, origins));
            }
        }
        if map.contains_key("use_slots") {
            notes.push(format!(
                "{}: postgresql.use_slots is ignored here: it belongs to the dynamic configuration",
                origins.of("postgresql.use_slots")
            ));
        }
    }
    notes
}

fn misplaced(path: &str, origins: &Origins) -> String {
    format!(
        "{}: {path} is ignored here: it belongs to the dynamic configuration (gardenctl edit-config), whose initial \
         values are in bootstrap.dcs",
        origins.of(path)
    )
}

fn unknown(path: &str, key: &str, known: &[&str], origins: &Origins) -> String {
    let hint = nearest(key, known)
        .map(|k| format!("; did you mean {k}?"))
        .unwrap_or_default();
    format!("{}: unknown key {path} is ignored{hint}", origins.of(path))
}

/// The most similar known key. The edit distance must be at most 2, and at most a third of the length of `key`.
pub(super) fn nearest<'k>(key: &str, known: &[&'k str]) -> Option<&'k str> {
    let length = key.chars().count();
    let limit = (length / 3).min(2);
    known
        .iter()
        // The difference in length is a lower bound of the edit distance, and is much cheaper to compute.
        .filter(|candidate| candidate.chars().count().abs_diff(length) <= limit)
        .map(|candidate| (strsim::levenshtein(key, candidate), *candidate))
        .filter(|(distance, _)| *distance <= limit)
        .min()
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_gets_a_suggestion_and_an_unrelated_key_does_not() {
        let (top, watchdog) = (keys::of(""), keys::of("watchdog"));
        assert_eq!(nearest("postgresq", &top), Some("postgresql"));
        assert_eq!(nearest("safety_magrin", &watchdog), Some("safety_margin"));
        assert_eq!(nearest("monitoring", &top), None);
        assert_eq!(nearest("x", &top), None);
    }
}
