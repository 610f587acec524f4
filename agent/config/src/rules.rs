//! The lines of `pg_hba.conf` and `pg_ident.conf` in a configuration. Any value but a list of rules is refused in a new
//! cluster and in an edit. A member of an existing cluster runs without it and reports that. Text is not read as lines,
//! because released versions ignored it: applying it after an upgrade could lock everybody out.

use super::dynamic::{self, Problem};
use serde_json::{Map, Value};

/// The access rules of a dynamic document that cannot be read.
pub(crate) fn unreadable(document: &Map<String, Value>) -> Vec<Problem> {
    let mut problems = dynamic::problems(document);
    problems.retain(|problem| {
        problem.key.starts_with("postgresql.pg_hba")
            || problem.key.starts_with("postgresql.pg_ident")
    });
    problems
}

/// Why a change of the dynamic configuration must be refused: it brings access rules that cannot be read. Rules that
/// were unreadable before, and stay as they are, do not prevent other changes.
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
