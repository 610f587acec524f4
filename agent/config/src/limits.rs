//! The limits of the dynamic configuration, which every writer of `/config` checks.
//!
//! They are fixed, because all members must accept the same documents. Other programs store documents without this
//! check; [`crate::accepted`] handles those.

use serde_json::{Map, Value};
use std::fmt;

/// The keys with which operators and procedures control a cluster. A value of up to [`CONTROL_BYTES_MAX`] does not count,
/// so that a full document cannot prevent a pause, or stop a procedure halfway.
const CONTROLS: [&str; 5] = [
    "pause",
    "synchronous_mode",
    "synchronous_mode_strict",
    "standby_cluster",
    "site_switchover",
];

/// All [`CONTROLS`] and a document of the largest size together stay below etcd's default limit of 1.5 MiB.
const CONTROL_BYTES_MAX: usize = 64 << 10;

/// What is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The levels of mappings and lists. JSON with more than 127 levels cannot be read back.
    Depth,
    /// The bytes of the document as compact JSON.
    Size,
    /// The parameters in one section. PostgreSQL's time to read custom parameters grows with the square of their number.
    Parameters,
    /// The keys and list items, on all levels.
    Entries,
}

impl Limit {
    /// The largest value that is accepted.
    pub const fn max(self) -> usize {
        match self {
            Self::Depth => 32,
            Self::Size => 1 << 20,
            Self::Parameters => 2_000,
            Self::Entries => 20_000,
        }
    }

    /// The excess, if `found` is above this limit.
    pub fn check(self, found: usize) -> Option<Excess> {
        (found > self.max()).then_some(Excess { limit: self, found })
    }

    fn measure(self, document: &Map<String, Value>) -> usize {
        let counts = |(key, value): &(&String, &Value)| {
            !CONTROLS.contains(&key.as_str()) || bytes(value) > CONTROL_BYTES_MAX
        };
        let counted = document.iter().filter(counts);
        match self {
            Self::Depth => 1 + document.values().map(depth).max().unwrap_or(0),
            // Each entry has two quotes, a colon, and a comma or the closing brace.
            Self::Size => {
                1 + counted
                    .map(|(key, value)| key.len() + 4 + bytes(value))
                    .sum::<usize>()
            }
            Self::Entries => counted.map(|(_, value)| 1 + entries(value)).sum(),
            Self::Parameters => {
                let postgresql = document.get("postgresql").and_then(Value::as_object);
                let sections = postgresql.into_iter().flatten();
                sections
                    .filter(|(key, _)| has_parameters(key))
                    .filter_map(|(_, section)| section.as_object().map(Map::len))
                    .max()
                    .unwrap_or(0)
            }
        }
    }
}

const LIMITS: [Limit; 4] = [Limit::Depth, Limit::Size, Limit::Parameters, Limit::Entries];

/// A limit that is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Excess {
    /// The limit.
    pub limit: Limit,
    /// What the document has, in the limit's unit.
    pub found: usize,
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, unit) = match self.limit {
            Limit::Depth => ("depth", "levels"),
            Limit::Size => ("size", "bytes"),
            Limit::Parameters => ("parameter", "parameters in one section"),
            Limit::Entries => ("entry", "keys and list items"),
        };
        let (found, max) = (self.found, self.limit.max());
        write!(
            f,
            "{found} {unit} exceed the dynamic configuration's {name} limit of {max}"
        )
    }
}

/// The first limit that a document exceeds.
pub fn excess(document: &Map<String, Value>) -> Option<Excess> {
    refusal(&Map::new(), document)
}

/// Why `after` must not replace `before`. A document that is above a limit already may be changed, but must not grow.
pub fn refusal(before: &Map<String, Value>, after: &Map<String, Value>) -> Option<Excess> {
    LIMITS.into_iter().find_map(|limit| {
        let excess = limit.check(limit.measure(after))?;
        (excess.found > limit.measure(before)).then_some(excess)
    })
}

/// Whether this key of the section `postgresql` holds parameters.
pub(crate) fn has_parameters(key: &str) -> bool {
    key == "parameters" || key.starts_with("parameters_")
}

fn bytes(value: &Value) -> usize {
    value.to_string().len()
}

// The parsers of JSON and YAML limit the depth of these recursions.
fn depth(value: &Value) -> usize {
    match value {
        Value::Object(map) => 1 + map.values().map(depth).max().unwrap_or(0),
        Value::Array(list) => 1 + list.iter().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

fn entries(value: &Value) -> usize {
    match value {
        Value::Object(map) => map.len() + map.values().map(entries).sum::<usize>(),
        Value::Array(list) => list.len() + list.iter().map(entries).sum::<usize>(),
        _ => 0,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use serde_json::json;

    /// A document that has exactly `n` of what the limit counts.
    pub(crate) fn with(limit: Limit, n: usize) -> Map<String, Value> {
        let document = match limit {
            Limit::Depth => (0..n).fold(json!(1), |inner, _| json!({ "a": inner })),
            Limit::Size => json!({"a": "x".repeat(n - r#"{"a":""}"#.len())}),
            Limit::Entries => json!({"a": vec![0; n - 1]}),
            Limit::Parameters => {
                let all: Map<_, _> = (0..n).map(|n| (format!("app.p{n}"), json!(1))).collect();
                json!({"postgresql": {"parameters": all}})
            }
        };
        document.as_object().cloned().expect("a mapping")
    }

    #[test]
    fn each_limit_admits_its_value_and_refuses_one_more() {
        for limit in LIMITS {
            assert_eq!(excess(&with(limit, limit.max())), None);
            let found = limit.max() + 1;
            assert_eq!(excess(&with(limit, found)), Some(Excess { limit, found }));
        }
    }

    #[test]
    fn a_full_document_can_be_paused_and_reduced_but_not_enlarged() {
        for limit in LIMITS {
            for n in [limit.max(), limit.max() + 5] {
                let full = with(limit, n);
                let mut paused = full.clone();
                paused.insert("pause".into(), true.into());
                assert_eq!(refusal(&full, &paused), None);
                assert_eq!(refusal(&full, &with(limit, n - 1)), None);
                assert!(refusal(&full, &with(limit, n + 1)).is_some(), "{limit:?}");
            }
        }
        let huge = Map::from_iter([("pause".to_owned(), json!("x".repeat(2 << 20)))]);
        assert!(excess(&huge).is_some());
    }
}
