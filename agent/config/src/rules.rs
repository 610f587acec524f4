//! Validation of the `pg_hba` and `pg_ident` settings, which must be lists of lines.
//!
//! A value that is not a list of lines is refused at bootstrap and in a configuration change. A
//! member of an existing cluster ignores such a value and reports it. A string is not split into
//! lines: earlier releases ignored such a string, so applying its rules after an upgrade could lock
//! out all clients.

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

/// An error message if a change of the dynamic configuration introduces an invalid `pg_hba` or `pg_ident` setting. A
/// setting that was already invalid and is unchanged does not block the change.
pub fn refusal(before: &Map<String, Value>, after: &Map<String, Value>) -> Option<String> {
    let is_changed = |problem: &Problem| {
        let path: Vec<&str> = problem.key.split('.').collect();
        dynamic::at(before, &path) != dynamic::at(after, &path)
    };
    let problem = unreadable(after).into_iter().find(is_changed)?;
    Some(problem.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
