//! The changes of the dynamic configuration that are always refused: mistakes and secrets in `garden.backup`, and
//! `pg_hba` and `pg_ident` settings that are not lists of lines.
//!
//! A value that is not a list of lines is refused at bootstrap and in a configuration change. A
//! member of an existing cluster ignores such a value and reports it. A string is not split into
//! lines: earlier releases ignored such a string, so applying its rules after an upgrade could lock
//! out all clients.

use super::backup::{S3, options};
use super::dynamic::{self, Problem};
use serde_json::{Map, Value};

/// The invalid `pg_hba` and `pg_ident` settings of a dynamic configuration.
pub(crate) fn unreadable(document: &Map<String, Value>) -> Vec<Problem> {
    let mut problems = dynamic::problems(document);
    problems.retain(|problem| {
        problem.key.starts_with("postgresql.pg_hba")
            || problem.key.starts_with("postgresql.pg_ident")
    });
    problems
}

/// The keys of `garden.backup` that no member's file could have either, each with its message.
///
/// A refused endpoint is no [`Problem`]: members replace those by the default, and would send their backups to Amazon.
fn unsafe_backup(document: &Map<String, Value>) -> impl Iterator<Item = (String, String)> {
    let at = |key: &str| dynamic::at(document, &Vec::from_iter(key.split('.')));
    let names = at("garden.backup.options").and_then(Value::as_object);
    let names = names.into_iter().flatten().filter_map(|(name, _)| {
        let (_, advice) = options::refusal(name)?;
        let key = format!("garden.backup.options.{name}");
        Some((key, options::sentence(name, advice)))
    });
    let key = "garden.backup.s3.endpoint";
    let endpoint = at(key).and_then(Value::as_str).and_then(S3::refusal);
    names.chain(endpoint.map(|why| (key.to_owned(), format!("{key}: {why}"))))
}

/// An error message if a change of the dynamic configuration introduces such a mistake. A
/// setting that was already invalid and is unchanged does not block the change.
pub fn refusal(before: &Map<String, Value>, after: &Map<String, Value>) -> Option<String> {
    let is_changed = |key: &str| {
        let path: Vec<&str> = key.split('.').collect();
        dynamic::at(before, &path) != dynamic::at(after, &path)
    };
    if let Some((_, why)) = unsafe_backup(after).find(|(key, _)| is_changed(key)) {
        return Some(why);
    }
    let is_backup = |key: &str| key.starts_with("garden.backup");
    let backup = dynamic::problems(after).into_iter();
    let backup = backup.filter(|problem| is_backup(&problem.key));
    let mut problems = unreadable(after).into_iter().chain(backup);
    if let Some(problem) = problems.find(|problem| is_changed(&problem.key)) {
        return Some(problem.to_string());
    }
    // An unknown key may be a misspelt secret.
    let known = dynamic::unknown(before);
    let mut unknown = dynamic::unknown(after).into_iter();
    let unknown =
        unknown.find(|it| it.is_of_backup() && (is_changed(&it.key) || !known.contains(it)))?;
    let hint = unknown
        .meant
        .map(|meant| format!("; did you mean {meant}?"));
    Some(format!(
        "unknown key {}{}",
        unknown.key,
        hint.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_refused_backup_setting_names_what_to_use_instead() {
        let document = |backup| Map::from_iter([("garden".into(), json!({"backup": backup}))]);
        for (backup, expected) in [
            (
                json!({"options": {"repo1-retention-full": 4}}),
                "set garden.backup.keep",
            ),
            (
                json!({"options": {"retention-diff": 4}}),
                "set garden.backup.keep",
            ),
            (
                json!({"options": {"archive-queue-max": "1GB"}}),
                "set garden.backup.wal_limit",
            ),
            (json!({"options": {"process-max": 4}}), "own file"),
            (
                json!({"s3": {"endpoint": "http://s3.example.org"}}),
                "HTTPS",
            ),
        ] {
            let after = document(backup);
            let refused = refusal(&Map::new(), &after).unwrap_or_default();
            assert!(refused.contains(expected), "{after:?}: {refused}");
            assert_eq!(refusal(&after, &after), None);
        }
        let secure = document(json!({"s3": {"endpoint": "https://s3.example.org"}}));
        assert_eq!(refusal(&Map::new(), &secure), None);
    }

    #[test]
    fn only_a_change_that_brings_unreadable_rules_is_refused() {
        let document = |rules: Value| {
            Map::from_iter([(
                String::from("postgresql"),
                json!({"pg_ident_replica": rules}),
            )])
        };
        let (good, bad) = (document(json!(["a b c"])), document(json!([{"a": "b"}])));
        assert_eq!(refusal(&bad, &good), None);
        assert_eq!(refusal(&bad, &bad), None);
        assert!(refusal(&good, &document(json!("a b c"))).is_some());
        let refused = refusal(&good, &bad).expect("refused");
        assert!(refused.starts_with("postgresql.pg_ident_replica: expected a list"));
    }
}
