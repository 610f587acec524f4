//! Validation of the dynamic configuration. An invalid value keeps its previous value and everything else takes effect,
//! so that one mistake in `/config` does not block all configuration changes.

use super::keys::{self, Described, LOCAL_ONLY};
use super::known::nearest;
use super::merge;
use super::value::{python_int, python_text, truthy};
use proto::config::Timing;
use proto::config::garden::FORMER_KEYS;
use serde_json::{Map, Value};
use std::fmt;

/// An invalid value in the dynamic configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The dotted path of the key.
    pub key: String,
    /// A description of the valid values.
    pub expected: String,
}

impl Problem {
    /// Whether a single value stands in the place of a whole section.
    pub fn replaces_a_section(&self) -> bool {
        self.expected == crate::forms::Form::Mapping.expected()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: expected {}", self.key, self.expected)
    }
}

/// An unknown key, which is ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unknown {
    /// The dotted path of the unknown key.
    pub key: String,
    /// The dotted path of the key that was probably meant.
    pub meant: Option<String>,
}

impl Unknown {
    /// Whether it belongs to `garden.backup`, where it may be a misspelt secret.
    pub(crate) fn is_of_backup(&self) -> bool {
        self.key.starts_with("garden.backup.") || self.meant.as_deref() == Some("garden.backup")
    }
}

impl fmt::Display for Unknown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown key {} is ignored", self.key)?;
        match &self.meant {
            Some(meant) => write!(f, "; did you mean {meant}?"),
            None => Ok(()),
        }
    }
}

/// The prefix of the dynamic keys in a configuration file.
const PREFIX: &str = "bootstrap.dcs.";

/// The sections whose keys are known, as prefixes of dotted paths.
const SECTIONS: [&str; 6] = [
    "",
    "postgresql.",
    "standby_cluster.",
    "garden.",
    "garden.backup.",
    "garden.backup.s3.",
];

/// Where [`usable`] leaves `true` for a passphrase that it has removed, so that no member makes plain backups instead.
pub(crate) const PASSPHRASE: [&str; 3] = ["garden", "backup", "passphrase"];

/// Lists the invalid values of a dynamic configuration.
pub fn problems(document: &Map<String, Value>) -> Vec<Problem> {
    usable(document, &Map::new()).1
}

/// Lists the unknown keys of a dynamic configuration. Patroni ignores them silently.
pub fn unknown(document: &Map<String, Value>) -> Vec<Unknown> {
    let mut found = Vec::new();
    for section in SECTIONS.map(|prefix| prefix.trim_end_matches('.')) {
        let is_backup = section.starts_with("garden.backup");
        let map = match section {
            "" => Some(document),
            section => at(document, &Vec::from_iter(section.split('.'))).and_then(Value::as_object),
        };
        let mut known = keys::of(format!("{PREFIX}{section}").trim_end_matches('.'));
        if section == "postgresql" || is_backup {
            known.extend(keys::of(section));
        }
        for (key, value) in map.into_iter().flatten() {
            // A mapping below postgresql is a replica method, whose name the operator chooses.
            let method = section == "postgresql" && value.is_object();
            // These are not ignored, and have their own warning.
            let former = section == "garden" && FORMER_KEYS.contains(&key.as_str());
            if known.contains(&key.as_str()) || method || former || value.is_null() {
                continue;
            }
            let path = |key: &str| match section {
                "" => key.to_owned(),
                section => format!("{section}.{key}"),
            };
            let misplaced = section.is_empty() && keys::of("postgresql").contains(&key.as_str());
            found.push(Unknown {
                key: path(key),
                meant: match misplaced {
                    true => Some(format!("postgresql.{key}")),
                    false if !is_backup && has_backup_secret(&path(key), value) => {
                        Some(String::from("garden.backup"))
                    }
                    false => nearest(key, &known).map(path),
                },
            });
        }
    }
    found
}

/// Whether the key with this dotted path, or one below it, is set and is named like a secret of `garden.backup`.
fn has_backup_secret(path: &str, value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Object(map) => {
            (map.iter()).any(|(key, value)| has_backup_secret(&format!("{path}.{key}"), value))
        }
        _ => {
            let path = format!(".{}", path.trim_end_matches("_file"));
            [".passphrase", ".s3.key", ".s3.secret"]
                .iter()
                .any(|end| path.ends_with(end))
        }
    }
}

/// Returns a warning for each key that has no effect in the dynamic configuration, because it is read only from each
/// member's file.
pub fn ineffective(document: &Map<String, Value>) -> Vec<String> {
    let sentence = |key: &&str| {
        at(document, &["postgresql", *key]).filter(|value| !value.is_null())?;
        let exposed = match *key {
            "authentication" => {
                ". Remove it and change its passwords: etcd shows them in plain text"
            }
            _ => "",
        };
        Some(format!(
            "postgresql.{key} has no effect here, because it is read from each member's own file only{exposed}"
        ))
    };
    LOCAL_ONLY.iter().filter_map(sentence).collect()
}

/// Returns the document with each invalid value replaced by its value in `before`, and the list of those invalid
/// values.
pub fn usable(
    document: &Map<String, Value>,
    before: &Map<String, Value>,
) -> (Map<String, Value>, Vec<Problem>) {
    let mut usable = document.clone();
    let hidden = crate::hidden::not_applied(&mut usable, Some(before));
    let mut problems = Vec::from_iter(hidden.into_iter().map(|key| Problem {
        key,
        expected: String::from("the value itself, not the *** that hides it"),
    }));
    problems.extend(remove_secrets(&mut usable, document));
    for Described { path, key, .. } in keys::all() {
        // The dynamic postgresql section accepts all keys of the local section.
        let dynamic = match path.strip_prefix(PREFIX) {
            Some(dynamic) => dynamic,
            None if path.starts_with("postgresql.") => &path,
            None => continue,
        };
        let parts: Vec<&str> = dynamic.split('.').collect();
        let Some(value) = at(&usable, &parts) else {
            continue;
        };
        if key.form.takes(value) {
            continue;
        }
        problems.push(Problem {
            key: dynamic.to_owned(),
            expected: key.form.expected(),
        });
        let last_good = at(before, &parts).filter(|value| key.form.takes(value));
        merge::set(&mut usable, &parts, last_good.cloned().unwrap_or_default());
    }
    (usable, problems)
}

/// Removes the keys of `garden` that are secrets or may be, and lists the known ones.
fn remove_secrets(usable: &mut Map<String, Value>, document: &Map<String, Value>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let of_backup = keys::BACKUP_LOCAL
        .iter()
        .map(|key| format!("garden.backup.{}", key.path));
    // The reference page lists the keys of the section without `garden.`.
    let of_notify = [
        "garden.notify",
        "notify.webhook",
        "notify.command",
        "notify.heartbeat",
    ];
    for key in of_backup.chain(of_notify.map(String::from)) {
        let parts: Vec<&str> = key.split('.').collect();
        if at(usable, &parts).is_some_and(|value| !value.is_null()) {
            merge::set(usable, &parts, Value::Null);
            let expected =
                "it in each member's own file, and not here, where etcd shows it in plain text";
            let expected = String::from(expected);
            problems.push(Problem { key, expected });
        }
    }
    let mut encrypts = false;
    for stray in unknown(document).iter().filter(|it| it.is_of_backup()) {
        encrypts |= stray.meant.as_ref().is_some_and(|it| it.contains("pass"));
        // The name itself may contain dots.
        for section in SECTIONS {
            if let Some(name) = stray.key.strip_prefix(section) {
                let path = Vec::from_iter(section.split_terminator('.').chain([name]));
                encrypts |= at(document, &path).is_some_and(|it| has_passphrase(name, it));
                merge::set(usable, &path, Value::Null);
            }
        }
    }
    let section = at(document, &["garden", "backup"]);
    if encrypts || section.is_some_and(|it| has_passphrase("", it)) {
        merge::set(usable, &PASSPHRASE, Value::Bool(true));
    }
    problems
}

/// Whether a key, or one below it, is named like `passphrase` or pgBackRest's `repo1-cipher-pass`, and is set.
fn has_passphrase(name: &str, value: &Value) -> bool {
    match value {
        Value::Object(map) => map.iter().any(|(name, value)| has_passphrase(name, value)),
        single => name.contains("pass") && !single.is_null() && *single != "",
    }
}

/// `bootstrap.dcs` without what may not become `/config`, and the list of that.
pub(crate) fn initial(dcs: &Map<String, Value>) -> (Map<String, Value>, Vec<Problem>) {
    let (mut initial, mut problems) = usable(dcs, &Map::new());
    merge::set(&mut initial, &PASSPHRASE, Value::Null);
    for stray in unknown(dcs).into_iter().filter(Unknown::is_of_backup) {
        let hint = stray.meant.map(|meant| format!(", such as {meant}"));
        problems.push(Problem {
            key: stray.key,
            expected: format!("a known key{}", hint.unwrap_or_default()),
        });
    }
    (initial, problems)
}

/// Adjusts `ttl`, `loop_wait` and `retry_timeout` as Patroni does before `bootstrap.dcs` becomes `/config`. Also
/// returns a warning for each change.
pub fn clamp(mut dcs: Map<String, Value>) -> (Map<String, Value>, Vec<String>) {
    let given = |key: &str, default: i64| dcs.get(key).and_then(python_int).unwrap_or(default);
    let written = [
        ("ttl", given("ttl", 30)),
        ("loop_wait", given("loop_wait", 10)),
        ("retry_timeout", given("retry_timeout", 10)),
    ];
    let [(_, ttl), (_, loop_wait), (_, retry_timeout)] = written;
    let (timing, notes) = Timing::new(ttl, loop_wait, retry_timeout);
    let clamped = [timing.ttl(), timing.loop_wait(), timing.retry_timeout()];
    for ((key, before), after) in written.into_iter().zip(clamped) {
        if u64::try_from(before) != Ok(after.as_secs()) {
            dcs.insert(key.to_owned(), Value::from(after.as_secs()));
        }
    }
    (dcs, notes)
}

/// `standby_cluster.application_name`, unless it is empty.
pub(crate) fn name_at_source(document: &Map<String, Value>) -> Option<String> {
    let name = at(document, &["standby_cluster", "application_name"]);
    name.filter(|name| truthy(name)).map(python_text)
}

/// The value at a path, when there is one.
pub(crate) fn at<'d>(document: &'d Map<String, Value>, path: &[&str]) -> Option<&'d Value> {
    let (first, rest) = path.split_first()?;
    let mut value = document.get(*first)?;
    for key in rest {
        value = value.get(*key)?;
    }
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn judged(document: Value, before: Value) -> (Value, Vec<String>) {
        let (Value::Object(document), Value::Object(before)) = (document, before) else {
            panic!("mappings")
        };
        let (usable, problems) = usable(&document, &before);
        let problems = problems.iter().map(ToString::to_string).collect();
        (Value::Object(usable), problems)
    }

    #[test]
    fn a_wrong_part_keeps_its_old_value_and_the_rest_takes_effect() {
        let before = json!({
            "ttl": 40, "postgresql": {"parameters": {"work_mem": "8MB"}, "use_slots": true},
        });
        for (patch, kept, sentence) in [
            (
                json!({"ttl": "abc"}),
                json!({"ttl": 40}),
                "ttl: expected a whole number",
            ),
            (
                json!({"postgresql": {"parameters": [{"wal_level": "logical"}]}}),
                json!({"postgresql": {"parameters": {"work_mem": "8MB"}}}),
                "postgresql.parameters: expected a mapping",
            ),
            (
                json!({"postgresql": ["a"]}),
                json!({"postgresql": {"parameters": {"work_mem": "8MB"}, "use_slots": true}}),
                "postgresql: expected a mapping",
            ),
            (
                json!({"postgresql": {"create_replica_methods": "a"}}),
                json!({"postgresql": {}}),
                "postgresql.create_replica_methods: expected a list",
            ),
            (
                json!({"slots": ["a"]}),
                json!({}),
                "slots: expected a mapping",
            ),
            (
                json!({"synchronous_mode": "maybe"}),
                json!({}),
                "synchronous_mode: expected true, false or quorum",
            ),
            (
                json!({"standby_cluster": "x"}),
                json!({}),
                "standby_cluster: expected a mapping",
            ),
            (
                json!({"postgresql": {"use_slots": "nope"}}),
                json!({"postgresql": {"use_slots": true}}),
                "postgresql.use_slots: expected true or false",
            ),
            (
                json!({"garden": {"fence_ms": "long"}}),
                json!({"garden": {}}),
                "garden.fence_ms: expected whole milliseconds, such as 500 or 2s",
            ),
        ] {
            let (mut document, mut expected) = (patch.clone(), kept);
            for document in [&mut document, &mut expected] {
                document["failsafe_mode"] = json!(true);
            }
            let (mut usable, problems) = judged(document, before.clone());
            assert_eq!(problems, [sentence], "{patch}");
            // An empty section is equivalent to a missing section.
            for value in [&mut usable, &mut expected] {
                if let Value::Object(map) = value {
                    map.retain(|_, value| value != &json!({}));
                }
            }
            assert_eq!(usable, expected, "{patch}");
        }
    }

    #[test]
    fn an_out_of_range_patience_keeps_its_previous_value() {
        let before = json!({"garden": {"patience": "10s"}});
        for wrong in [json!(0), json!("500ms"), json!("6min"), json!("1MB")] {
            let (usable, problems) = judged(json!({"garden": {"patience": wrong}}), before.clone());
            assert_eq!(usable, before);
            assert!(
                problems.concat().contains("from 1s to 300s"),
                "{problems:?}"
            );
        }
    }

    #[test]
    fn a_misspelt_key_is_reported_with_a_suggestion() {
        let document = json!({
            "maximum_lag_on_failver": 1, "ttl": 30, "shop": "x", "garden": {"patiense": "9s", "lease_ms": 8000},
            "standby_cluster": {"hst": "a", "port": 5432},
            "postgresql": {"use_slot": false, "pgbackrest": {"command": "x"}, "pg_hba": [], "remove": null},
        });
        let document = document.as_object().expect("a mapping");
        let told: Vec<String> = unknown(document).iter().map(ToString::to_string).collect();
        assert_eq!(
            told,
            [
                "unknown key maximum_lag_on_failver is ignored; did you mean maximum_lag_on_failover?",
                "unknown key shop is ignored",
                "unknown key postgresql.use_slot is ignored; did you mean postgresql.use_slots?",
                "unknown key standby_cluster.hst is ignored; did you mean standby_cluster.host?",
                "unknown key garden.patiense is ignored; did you mean garden.patience?",
            ]
        );
    }

    #[test]
    fn a_secret_of_the_backups_in_another_section_does_not_reach_etcd() {
        for (misplaced, encrypts) in [
            (json!({"backup": {"passphrase": "s3cr3t"}}), true),
            (json!({"backups": {"s3": {"secret": "s3cr3t"}}}), false),
            (json!({"garden": {"passphrase": "s3cr3t"}}), true),
            (json!({"garden": {"s3": {"key": "s3cr3t"}}}), false),
            (json!({"garden.backup.passphrase": "s3cr3t"}), true),
            (json!({"postgresql": {"passphrase": "s3cr3t"}}), true),
        ] {
            let document = misplaced.as_object().expect("a mapping");
            let (stored, problems) = initial(document);
            let stored = Value::from(stored).to_string();
            assert!(!stored.contains("s3cr3t"), "{stored}");
            assert_eq!(problems.len(), 1, "{misplaced}");
            let refusal = crate::rules::refusal(&Map::new(), document);
            assert!(refusal.is_some(), "{misplaced}");
            let in_force = usable(document, &Map::new()).0;
            let bars_plain_backups = at(&in_force, &PASSPHRASE).is_some();
            assert_eq!(bars_plain_backups, encrypts, "{misplaced}");
        }
        let harmless =
            json!({"backup": {"owner": "ops", "passphrase": null}, "shop": {"key": "a"}});
        let harmless = harmless.as_object().expect("a mapping");
        assert_eq!(crate::rules::refusal(&Map::new(), harmless), None);
    }

    #[test]
    fn every_spelling_that_patroni_takes_is_fine() {
        let document = json!({
            "ttl": "30", "loop_wait": 10.9, "retry_timeout": null, "synchronous_mode": "Quorum",
            "primary_start_timeout": "5min", "member_slots_ttl": 0, "failsafe_mode": "on",
            "maximum_lag_on_failover": "1048576", "slots": null, "ignore_slots": [{"name": "a"}],
            "postgresql": {"parameters": null, "pg_hba": [], "basebackup": ["verbose"], "mine": {"command": "x"}},
            "unknown": [1], "garden": {"profile": "ttl", "record_lease": "off"},
        });
        let (usable, problems) = judged(document.clone(), json!({}));
        assert_eq!(problems, Vec::<String>::new());
        assert_eq!(usable, document);
    }
}
