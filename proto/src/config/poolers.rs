//! `garden.poolers`: the PgBouncers in which clients wait during a planned change of the primary.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// In [`Pooler::databases`], this name stands for all databases.
pub const EVERY_DATABASE: &str = "*";

/// One PgBouncer, and the databases in it that point to this cluster's primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pooler {
    /// `HOST:PORT` of its admin console. Every member must reach the same PgBouncer at this address.
    pub console: String,
    /// Database names from PgBouncer's `[databases]` section.
    pub databases: Vec<String>,
    /// `HOST:PORT` of the HAProxy or virtual address through which PgBouncer connects to the
    /// primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<String>,
    /// The operator declares that `console` reaches one process, although `so_reuseport` is on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_process: bool,
}

/// Splits `HOST:PORT` or `[IPV6]:PORT`; `None` for any other text.
pub fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let bracketed = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let host = bracketed.or((!host.contains(':')).then_some(host))?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    (!host.is_empty()).then_some((host, port))
}

/// Reads the list. An entry that cannot be used adds a warning and is left out.
pub(super) fn parse(doc: &Map<String, Value>, notes: &mut Vec<String>) -> Vec<Pooler> {
    let entries = match doc.get("garden").and_then(|garden| garden.get("poolers")) {
        None | Some(Value::Null) => return Vec::new(),
        Some(Value::Array(entries)) => entries,
        Some(_) => {
            notes.push("garden.poolers: expected a list; no clients are held".into());
            return Vec::new();
        }
    };
    let mut poolers: Vec<Pooler> = Vec::new();
    for (number, entry) in (1..).zip(entries) {
        let problem = match read(entry) {
            Ok(pooler) if poolers.iter().all(|p| p.console != pooler.console) => {
                poolers.push(pooler);
                continue;
            }
            Ok(pooler) => format!("{} is listed twice", pooler.console),
            Err(problem) => problem,
        };
        notes.push(format!(
            "garden.poolers: entry {number} is ignored: {problem}"
        ));
    }
    poolers
}

fn read(entry: &Value) -> Result<Pooler, String> {
    let map = entry
        .as_object()
        .ok_or("expected a mapping with console and databases")?;
    let known = |key: &str| matches!(key, "console" | "databases" | "probe" | "single_process");
    if let Some(key) = map.keys().find(|key| !known(key)) {
        return Err(format!(
            "unknown key {key}; credentials belong in garden.pooler_authentication of each member's file"
        ));
    }
    let address = |key: &str| {
        let text = map.get(key).and_then(Value::as_str);
        let text = text.filter(|text| host_and_port(text).is_some());
        text.map(str::to_owned)
            .ok_or_else(|| format!("{key}: expected HOST:PORT"))
    };
    let name = |name: &Value| name.as_str().filter(|n| !n.is_empty()).map(str::to_owned);
    let databases = map.get("databases").and_then(Value::as_array);
    let databases: Option<Vec<String>> = databases.and_then(|all| all.iter().map(name).collect());
    let probe = map.get("probe").filter(|probe| !probe.is_null());
    Ok(Pooler {
        console: address("console")?,
        databases: databases
            .filter(|names| !names.is_empty())
            .ok_or("databases: expected a list of names")?,
        probe: probe.map(|_| address("probe")).transpose()?,
        single_process: match map.get("single_process") {
            None | Some(Value::Null) => false,
            Some(value) => {
                super::parse_bool(value).ok_or("single_process: expected true or false")?
            }
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_invalid_pooler_is_reported_and_valid_poolers_are_kept() {
        let good = json!({"console": "[::1]:6432", "databases": ["app"], "probe": "lb:5000"});
        for (wrong, problem) in [
            (json!("pool:6432"), "expected a mapping"),
            (json!({"console": "pool", "databases": ["a"]}), "console:"),
            (json!({"console": "p:1", "databases": []}), "databases:"),
            (json!({"console": "p:1", "password": "x"}), "key password"),
            (
                json!({"console": "p:1", "databases": ["a"], "single_process": 4}),
                "single_process:",
            ),
            (good.clone(), "listed twice"),
        ] {
            let doc = json!({"garden": {"poolers": [good, wrong]}});
            let mut notes = Vec::new();
            let read = parse(doc.as_object().expect("an object"), &mut notes);
            assert_eq!(json!(read), json!([good]));
            let note = notes.concat();
            assert!(note.contains("entry 2") && note.contains(problem), "{note}");
        }
    }
}
