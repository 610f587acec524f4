//! The `PATRONI_*` and `GARDEN_*` environment variables, which are captured once at startup.
//!
//! Patroni deletes the variables that it has read, so that callbacks and PostgreSQL do not see
//! passwords. Changing the environment of a running process is unsound with threads, so here each
//! child process gets a copy of the environment without those variables.

use super::forms::Form;
use super::secret::Secret;
use super::value::{parse_bool, parse_int};
use super::{keys, yaml};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::ffi::OsString;

/// All `PATRONI_*` variables, and the `GARDEN_*` variables that set a key.
pub type Captured = BTreeMap<String, String>;

/// The variable that names gardenctl's file.
pub(crate) const CONTROL_FILE: &str = "PATRONICTL_CONFIG_FILE";

/// Reads the variables. Values that are not valid UTF-8 are skipped.
pub fn capture() -> Captured {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| {
            name.starts_with("PATRONI_") || name == CONTROL_FILE || is_setting(name)
        })
        .collect()
}

/// The non-empty `GARDEN_*` variables by name. Any value may be a password.
pub(crate) type GardenVariables = BTreeMap<String, Secret>;

pub(crate) fn garden_variables(captured: &Captured) -> GardenVariables {
    captured
        .iter()
        .filter(|(name, text)| name.starts_with("GARDEN_") && !text.is_empty())
        .map(|(name, text)| (name.clone(), Secret::new(text)))
        .collect()
}

/// The environment for scripts and tools: the agent's environment without the configuration variables and without
/// systemd's `NOTIFY_SOCKET`. An empty `PATH` is also removed, so that a shell uses its default search path.
pub fn child_env() -> Vec<(OsString, OsString)> {
    std::env::vars_os()
        .filter(|(name, value)| match name.to_str() {
            Some("NOTIFY_SOCKET") => false,
            Some("PATH") => !value.is_empty(),
            Some(name) => !is_setting(name),
            None => true,
        })
        .collect()
}

/// The environment for the postmaster: like that for scripts, but without any remaining `PATRONI_*`
/// and `KUBERNETES_*` variable; `PG_MALLOC_ARENA_MAX` becomes `MALLOC_ARENA_MAX`.
pub fn postmaster_env() -> Vec<(OsString, OsString)> {
    let hidden = |name: &str| name.starts_with("PATRONI_") || name.starts_with("KUBERNETES_");
    let mut env: Vec<(OsString, OsString)> = child_env()
        .into_iter()
        .filter(|(name, _)| name.to_str().is_none_or(|n| !hidden(n)))
        .collect();
    if let Some(limit) = std::env::var_os("PG_MALLOC_ARENA_MAX") {
        env.retain(|(name, _)| name != "MALLOC_ARENA_MAX");
        env.push((OsString::from("MALLOC_ARENA_MAX"), limit));
    }
    env
}

/// How a variable's text becomes a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Text,
    Integer,
    Boolean,
    List,
    Mapping,
    /// `log.format`: a string if the value contains a placeholder such as `%(message)`, otherwise a list.
    Format,
}

/// The key that a variable sets, and the type of its value.
#[derive(Debug, PartialEq)]
struct Target {
    path: Vec<String>,
    kind: Kind,
}

impl Target {
    fn new(path: &[&str], kind: Kind) -> Self {
        Self {
            path: path.iter().map(|part| (*part).to_owned()).collect(),
            kind,
        }
    }
}

/// Converts the `PATRONI_*` variables to a document. Also returns a warning for each variable that is ignored.
pub(super) fn layer(captured: &Captured) -> (Map<String, Value>, Vec<String>) {
    let mut doc = Map::new();
    let mut notes = Vec::new();
    let mut names: Vec<(&str, &str)> = captured
        .iter()
        .map(|(n, v)| (n.as_str(), v.as_str()))
        .collect();
    // Apply legacy variable names first, so that the current names override them.
    names.sort_by_key(|(name, _)| (current_name(name).is_none(), *name));
    for (name, text) in names {
        let Some(target) = target(name) else { continue };
        if text.is_empty() {
            continue;
        }
        if is_credential_alone(name, captured) {
            notes.push(format!(
                "{name} is not used: no other {} variable is set, and etcd credentials from the \
                 environment are used only together with such a variable",
                name.rsplit_once('_')
                    .map_or(name, |(prefix, _)| prefix)
                    .to_owned()
                    + "_*"
            ));
            continue;
        }
        match value(target.kind, text) {
            Ok(value) => insert(&mut doc, &target.path, value),
            Err(expected) => notes.push(format!("{name} is not used: expected {expected}")),
        }
    }
    (doc, notes)
}

/// The dotted key that a variable sets.
pub(crate) fn key_of(name: &str) -> Option<String> {
    let described = keys::by_variable(name).map(|key| key.path.clone());
    described.or_else(|| Some(target(name)?.path.join(".")))
}

/// The variable that set a key, for messages.
pub(super) fn variable_of(names: &[String], path: &[&str]) -> Option<String> {
    let matches = |name: &String| {
        let plain = name
            .strip_suffix("_FILE")
            .filter(|plain| plain.ends_with("_PASSWORD"));
        target(plain.unwrap_or(name)).is_some_and(|t| t.path == path)
    };
    names.iter().find(|name| matches(name)).cloned()
}

fn insert(doc: &mut Map<String, Value>, path: &[String], value: Value) {
    let Some((key, rest)) = path.split_first() else {
        return;
    };
    if rest.is_empty() {
        doc.insert(key.clone(), value);
        return;
    }
    let child = doc
        .entry(key.clone())
        .or_insert_with(|| Value::Object(Map::new()));
    if let Value::Object(child) = child {
        insert(child, rest, value);
    }
}

fn value(kind: Kind, text: &str) -> Result<Value, &'static str> {
    let wrapped = Value::String(text.to_owned());
    match kind {
        Kind::Text => Ok(wrapped),
        Kind::Integer => parse_int(&wrapped, None)
            .map(Value::from)
            .ok_or("a whole number"),
        Kind::Boolean => parse_bool(&wrapped).map(Value::from).ok_or("on or off"),
        Kind::List => list(text).ok_or("a YAML list"),
        Kind::Mapping => mapping(text).ok_or("a YAML mapping"),
        Kind::Format if has_percent_name(text) => Ok(wrapped),
        Kind::Format => list(text).ok_or("a text with %(name)s or a YAML list"),
    }
}

fn has_percent_name(text: &str) -> bool {
    text.split("%(").skip(1).any(|rest| {
        rest.split_once(')').is_some_and(|(name, _)| {
            !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_')
        })
    })
}

/// Parses a variable as a YAML list. The brackets are optional.
fn list(text: &str) -> Option<Value> {
    let bare = !text.trim_start().starts_with('-') && !text.contains('[');
    let text = if bare {
        format!("[{text}]")
    } else {
        text.to_owned()
    };
    yaml::from_str(&text).ok().filter(Value::is_array)
}

fn mapping(text: &str) -> Option<Value> {
    let bare = !text.trim_start().starts_with('{');
    let text = if bare {
        format!("{{{text}}}")
    } else {
        text.to_owned()
    };
    yaml::from_str(&text).ok().filter(Value::is_object)
}

/// The variable that has replaced a legacy variable.
fn current_name(legacy: &str) -> Option<&'static str> {
    match legacy {
        "PATRONI_LOGLEVEL" => Some("PATRONI_LOG_LEVEL"),
        "PATRONI_LOGFORMAT" => Some("PATRONI_LOG_FORMAT"),
        "PATRONI_LOG_DATEFMT" => Some("PATRONI_LOG_DATEFORMAT"),
        _ => None,
    }
}

/// Whether the configuration consumes the variable, so that children must not see it.
pub(crate) fn is_setting(name: &str) -> bool {
    name == "PATRONI_CONFIGURATION" || keys::by_variable(name).is_some() || target(name).is_some()
}

/// Whether this variable is an etcd credential and must be ignored. Credentials are used only if
/// another variable of the same section is set.
fn is_credential_alone(name: &str, captured: &Captured) -> bool {
    let section = ["PATRONI_ETCD3_", "PATRONI_ETCD_"]
        .into_iter()
        .find(|p| name.starts_with(p));
    let Some(section) = section else { return false };
    let is_credential = |n: &str| matches!(n.strip_prefix(section), Some("USERNAME" | "PASSWORD"));
    let is_other = |(n, v): (&String, &String)| {
        n.starts_with(section) && !is_credential(n) && !v.is_empty() && target(n).is_some()
    };
    is_credential(name) && !captured.iter().any(is_other)
}

/// The key that a `PATRONI_*` variable sets; `None` for any other variable.
fn target(name: &str) -> Option<Target> {
    let rest = name.strip_prefix("PATRONI_")?;
    if let Some(described) = keys::by_variable(current_name(name).unwrap_or(name)) {
        let path: Vec<&str> = described.path.split('.').collect();
        let kind = match described.key.form {
            // Top-level values stay strings, even if they are numbers.
            _ if path.len() == 1 => Kind::Text,
            Form::Flag => Kind::Boolean,
            Form::Number(_) => Kind::Integer,
            Form::Texts | Form::TextOrTexts => Kind::List,
            Form::Mapping => Kind::Mapping,
            Form::LogFormat => Kind::Format,
            _ => Kind::Text,
        };
        return Some(Target::new(&path, kind));
    }
    if rest != rest.to_uppercase() {
        return None;
    }
    let lower = rest.to_lowercase();
    let (section, key) = lower.split_once('_')?;
    let kind = match (section, key) {
        ("etcd", "username" | "password" | "password_file") => Kind::Text,
        ("etcd", "verify_hostname" | "hostname_checks_common_name") => Kind::Boolean,
        ("citus", "group") => Kind::Integer,
        ("citus", "databases") => Kind::List,
        _ => generic(key)?,
    };
    Some(Target::new(&[section, key], kind))
}

/// The value type of a key that `PATRONI_<SECTION>_<KEY>` can set in any section; `None` for other keys.
fn generic(key: &str) -> Option<Kind> {
    match key {
        "host"
        | "protocol"
        | "srv"
        | "srv_suffix"
        | "url"
        | "proxy"
        | "cacert"
        | "cert"
        | "key"
        | "token"
        | "dc"
        | "consistency"
        | "service_check_interval"
        | "service_check_tls_server_name"
        | "namespace"
        | "context"
        | "scope_label"
        | "role_label"
        | "pod_ip"
        | "key_password"
        | "use_ssl"
        | "group"
        | "database"
        | "leader_label_value"
        | "follower_label_value"
        | "standby_leader_label_value"
        | "tmp_role_label" => Some(Kind::Text),
        "port" => Some(Kind::Integer),
        "hosts" | "ports" | "checks" | "service_tags" | "retriable_http_codes" => Some(Kind::List),
        "labels" | "set_acls" | "auth_data" | "bootstrap_labels" => Some(Kind::Mapping),
        "use_proxies" | "register_service" | "use_endpoints" | "bypass_api_service" | "verify" => {
            Some(Kind::Boolean)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
