//! Commands and their options: option lists of PostgreSQL's programs, custom bootstrap and replica
//! methods.

use super::read::Section;
use crate::error::ConfigError;
use crate::keys;
use crate::types::{CustomMethod, ReplicaMethod};
use crate::value::{python_text, shell_words, truthy};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Options that the configuration must not set, because the agent controls them.
pub(super) const INITDB: [&str; 5] = ["pgdata", "nosync", "pwfile", "sync-only", "version"];
pub(super) const BASEBACKUP: [&str; 11] = [
    "pgdata",
    "format",
    "wal-method",
    "xlog-method",
    "gzip",
    "version",
    "dbname",
    "host",
    "port",
    "username",
    "password",
];
pub(super) const REWIND: [&str; 10] = [
    "target-pgdata",
    "source-pgdata",
    "source-server",
    "write-recovery-conf",
    "dry-run",
    "restore-target-wal",
    "config-file",
    "no-ensure-shutdown",
    "version",
    "help",
];

/// Converts an option list to command-line arguments. Also returns a message for each rejected option.
pub(super) fn options(
    tool: &str,
    value: Option<&Value>,
    forbidden: &[&str],
) -> (Vec<String>, Vec<String>) {
    let none = Value::Null;
    // Option names with their values; null marks an option without a value.
    let given: Vec<(&str, &Value)> = match value {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(items)) => items.iter().flat_map(|item| pairs(item, &none)).collect(),
        Some(Value::Object(map)) => {
            let wanted = map
                .iter()
                .filter(|(_, value)| value.is_null() || truthy(value));
            wanted.map(|(k, v)| (k.as_str(), v)).collect()
        }
        Some(_) => {
            return (
                Vec::new(),
                vec![format!("{tool} options must be list or dict")],
            );
        }
    };
    let (mut arguments, mut problems) = (Vec::new(), Vec::new());
    for (name, value) in given {
        match argument(tool, name, value, forbidden) {
            Ok(argument) => arguments.extend(argument),
            Err(problem) => problems.push(problem),
        }
    }
    (arguments, problems)
}

/// Converts one item of an option list, either a bare name or a mapping, to pairs of name and value.
fn pairs<'a>(item: &'a Value, none: &'a Value) -> Vec<(&'a str, &'a Value)> {
    match item {
        Value::String(name) => vec![(name, none)],
        Value::Object(map) => map.iter().map(|(k, v)| (k.as_str(), v)).collect(),
        other => vec![("", other)],
    }
}

/// The command-line argument for one option, which may be written with or without dashes. `None` if the option is set
/// to false.
fn argument(
    tool: &str,
    written: &str,
    value: &Value,
    forbidden: &[&str],
) -> Result<Option<String>, String> {
    let text = match value {
        Value::Null | Value::Bool(true) => None,
        Value::Bool(false) => return Ok(None),
        Value::String(text) => Some(unquote(text)),
        Value::Number(number) => Some(number.to_string()),
        Value::Array(_) | Value::Object(_) => {
            return Err(format!(
                "{tool} option {written} must be a text or a number"
            ));
        }
    };
    let written = written.trim_start_matches('-');
    let (name, value) = match (written.split_once('='), text) {
        (Some((name, value)), None) => (name, Some(value.to_owned())),
        (_, text) => (written, text),
    };
    if name.is_empty() {
        return Err(format!("{tool} options: each item must begin with a name"));
    }
    if forbidden.contains(&name) {
        return Err(format!("{name} option for {tool} is not allowed"));
    }
    let by_server = |value: &String| value.starts_with("server");
    if tool == "pg_basebackup" && name == "compress" && !value.as_ref().is_none_or(by_server) {
        return Err(String::from(
            "compress option for pg_basebackup must start with server",
        ));
    }
    let dashes = if name.len() == 1 { "-" } else { "--" };
    Ok(Some(match (value, dashes) {
        (Some(value), "-") => format!("-{name}{value}"),
        (Some(value), _) => format!("--{name}={value}"),
        (None, dashes) => format!("{dashes}{name}"),
    }))
}

/// Shell quotes around a value are removed, blanks are kept.
fn unquote(value: &str) -> String {
    if !value.contains(['\'', '"', '\\']) {
        return value.to_owned();
    }
    shell_words(value).map_or_else(|| value.to_owned(), |words| words.join(" "))
}

/// The custom bootstrap method; `None` if the method is `initdb`, or lacks a section or a command.
pub(super) fn bootstrap_method(
    bootstrap: &Section<'_>,
    problems: &mut Vec<String>,
) -> Result<Option<CustomMethod>, ConfigError> {
    let Some(name) = bootstrap.text("method")?.filter(|name| name != "initdb") else {
        return Ok(None);
    };
    let section = bootstrap.sub(&name)?;
    let Some(command) = section.text("command")? else {
        if name == "backup" {
            return Ok(Some(from_backup(&section, problems)));
        }
        bootstrap.unusable(
            "method",
            "a section of that name with a command",
            "using initdb",
        );
        return Ok(None);
    };
    let words = shell_words(&command).filter(|words| !words.is_empty());
    if words.is_none() {
        problems.push(format!("bootstrap.{name}.command: expected a command"));
    }
    let own = [
        "command",
        "no_params",
        "keep_existing_recovery_conf",
        "recovery_conf",
    ];
    let extra = extra(&section.map, |key| {
        own.contains(&key) || matches!(key, "scope" | "datadir")
    });
    Ok(Some(CustomMethod {
        no_params: section.flag("no_params"),
        keep_existing_recovery_conf: section.flag("keep_existing_recovery_conf"),
        recovery_conf: super::parameters::known_recovery(&section),
        command: words.unwrap_or_default(),
        name,
        extra,
        ..CustomMethod::default()
    }))
}

/// The built-in method `backup`. A key that is not understood could be a target, so it prevents the bootstrap.
fn from_backup(section: &Section<'_>, problems: &mut Vec<String>) -> CustomMethod {
    let mut command = Vec::new();
    for (key, value) in section.map.iter().filter(|(_, value)| !value.is_null()) {
        let option = key.replace('_', "-");
        match key.as_str() {
            "to" | "timeline" | "backup" | "from" | "stanza" | "after" => {
                command.push(format!("--{option}={}", python_text(value)));
            }
            "accept_short" | "accept_damage" | "staging" => command.extend(section.flag(key).then(|| format!("--{option}"))),
            _ => problems.push(format!(
                "bootstrap.backup.{key}: expected to, timeline, backup, accept_short, accept_damage, from, stanza, staging or after"
            )),
        }
    }
    CustomMethod {
        name: "backup".into(),
        recovers: true,
        command,
        ..CustomMethod::default()
    }
}

/// Collects the replica methods: every mapping below `postgresql` whose name is not a known key.
pub(super) fn replica_methods(postgresql: &Section<'_>) -> BTreeMap<String, CustomMethod> {
    let mut methods = BTreeMap::new();
    let settings = keys::of("postgresql");
    for (name, value) in &postgresql.map {
        let Some(map) = value.as_object() else {
            continue;
        };
        if settings.contains(&name.as_str()) {
            continue;
        }
        match replica_method(name, map) {
            Some(method) => {
                methods.insert(name.clone(), method);
            }
            None => postgresql.unusable(name, "a command whose quotes are closed", "ignoring it"),
        }
    }
    methods
}

fn replica_method(name: &str, map: &Map<String, Value>) -> Option<CustomMethod> {
    let flag = |key: &str| map.get(key).is_some_and(truthy);
    let no_params = flag("no_params");
    let command = map.get("command").filter(|c| truthy(c)).map(python_text);
    let command = shell_words(&command.unwrap_or_else(|| name.to_owned()))?;
    // `no_leader` and `keep_data` are also passed to the script, unless `no_params` is set.
    let extra = extra(map, |key| {
        matches!(key, "command" | "no_params")
            || (no_params && matches!(key, "no_leader" | "keep_data"))
    });
    Some(CustomMethod {
        name: name.to_owned(),
        command,
        no_params,
        no_leader: flag("no_leader"),
        keep_data: flag("keep_data"),
        extra,
        ..CustomMethod::default()
    })
}

fn extra(map: &Map<String, Value>, own: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    map.iter()
        .filter(|(key, _)| !own(key))
        .map(|(key, value)| (key.clone(), python_text(value)))
        .collect()
}

/// The replica creation methods in the order in which they are tried. A name without its own section is run as a
/// command.
pub(super) fn order(
    postgresql: &Section<'_>,
    methods: &BTreeMap<String, CustomMethod>,
) -> Vec<ReplicaMethod> {
    let key = match postgresql.get("create_replica_methods") {
        Some(_) => "create_replica_methods",
        None => "create_replica_method",
    };
    let names = match postgresql.get(key) {
        Some(Value::Array(items)) => items.iter().map(python_text).collect(),
        Some(Value::String(name)) if !name.is_empty() => vec![name.clone()],
        Some(value) if truthy(value) => {
            postgresql.unusable(key, "a list of names", "using basebackup");
            Vec::new()
        }
        _ => Vec::new(),
    };
    let method = |name: &String| match name.as_str() {
        "basebackup" => Some(ReplicaMethod::Basebackup),
        _ => match methods.get(name) {
            Some(method) => Some(ReplicaMethod::Custom(method.clone())),
            None => replica_method(name, &Map::new()).map(ReplicaMethod::Custom),
        },
    };
    let order: Vec<ReplicaMethod> = names.iter().filter_map(method).collect();
    if order.is_empty() {
        vec![ReplicaMethod::Basebackup]
    } else {
        order
    }
}
