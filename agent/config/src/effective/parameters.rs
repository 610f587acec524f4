//! `postgresql.parameters`. The *controlled* parameters, which must be equal on all members, are validated and are
//! taken only from the dynamic configuration.

use super::read::Section;
use crate::known::nearest;
use crate::merge;
use crate::types::ConfRole;
use crate::value::{parse_bool, parse_int, python_text};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Each role with its suffix in role-specific keys such as `parameters_primary`.
pub(super) const ROLES: [(ConfRole, &str); 3] = [
    (ConfRole::Primary, "primary"),
    (ConfRole::Replica, "replica"),
    (ConfRole::StandbyLeader, "standby_leader"),
];

/// The valid values of a parameter that the agent controls.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rule {
    /// Derived from other settings; cannot be set directly.
    Fixed,
    /// `hot_standby`, `replica` or `logical`.
    WalLevel,
    /// Must be on.
    On,
    /// A boolean.
    Boolean,
    /// An integer without a unit, with this minimum.
    AtLeast(i64),
    /// A size with an optional unit, with this minimum in megabytes.
    Megabytes(i64),
}

/// The parameters that the agent controls, as name, default and rule. The defaults are Patroni's, because a cluster may
/// include Patroni members. Since PostgreSQL 9.6, the `wal_level` `hot_standby` means `replica`.
pub const CONTROLLED: &[(&str, &str, Rule)] = &[
    ("listen_addresses", "", Rule::Fixed),
    ("port", "", Rule::Fixed),
    ("cluster_name", "", Rule::Fixed),
    ("wal_level", "replica", Rule::WalLevel),
    ("hot_standby", "on", Rule::On),
    ("max_connections", "100", Rule::AtLeast(25)),
    ("max_wal_senders", "10", Rule::AtLeast(3)),
    ("wal_keep_segments", "8", Rule::AtLeast(1)),
    ("wal_keep_size", "128MB", Rule::Megabytes(16)),
    ("max_prepared_transactions", "0", Rule::AtLeast(0)),
    ("max_locks_per_transaction", "64", Rule::AtLeast(32)),
    ("track_commit_timestamp", "off", Rule::Boolean),
    ("max_replication_slots", "10", Rule::AtLeast(4)),
    ("max_worker_processes", "8", Rule::AtLeast(2)),
    ("wal_log_hints", "on", Rule::Boolean),
];

/// The settings of recovery, which live in `recovery_conf`.
pub const RECOVERY: [&str; 18] = [
    "archive_cleanup_command",
    "pause_at_recovery_target",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_end_command",
    "recovery_min_apply_delay",
    "recovery_target",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "restore_command",
    "standby_mode",
    "trigger_file",
];

/// Whether a setting is one that the agent controls.
pub(super) fn is_controlled(name: &str) -> bool {
    CONTROLLED
        .iter()
        .any(|(controlled, _, _)| *controlled == name)
}

/// Returns the effective parameters, except `listen_addresses`, `port` and `cluster_name`. Also
/// returns the recovery settings that were listed under `parameters`. `dynamic` is `None` until it has been read.
pub(super) fn effective(
    postgresql: &Section<'_>,
    local: &Map<String, Value>,
    dynamic: Option<&Map<String, Value>>,
) -> (BTreeMap<String, Value>, Map<String, Value>) {
    let mut merged = BTreeMap::new();
    merge::parameters(&mut merged, dynamic.unwrap_or(&Map::new()));
    merged.retain(|_, value| !value.is_null());
    let controlled = controlled(&merged, postgresql);
    let mut local_only = BTreeMap::new();
    merge::parameters(&mut local_only, local);
    // Cluster-wide parameters such as `max_connections` are ignored in the local file, as in Patroni.
    if dynamic.is_some() {
        for note in ignored(&local_only, &controlled) {
            postgresql.notes.push(note);
        }
    }
    local_only.retain(|name, _| !is_controlled(name));
    merged.retain(|name, _| !is_controlled(name));
    merged.extend(local_only);
    merged.extend(controlled);
    let mut recovery = Map::new();
    for name in RECOVERY {
        if let Some(value) = merged.remove(name) {
            recovery.insert(name.to_owned(), value);
        }
    }
    (merged, recovery)
}

/// Describes the cluster-wide parameters of the local file that differ from those in force. Many files repeat the
/// others.
fn ignored(local: &BTreeMap<String, Value>, in_force: &BTreeMap<String, Value>) -> Vec<String> {
    let describe = |&(name, default, rule): &(&str, &str, Rule)| {
        let (value, default) = (local.get(name)?, Value::from(default));
        // Files for old versions have `wal_keep_segments`, and the agent derives the fixed ones.
        if value.is_null() || rule == Rule::Fixed || name == "wal_keep_segments" {
            return None;
        }
        let meaning = |value: &Value| match rule {
            Rule::On | Rule::Boolean => parse_bool(value).map(Value::from),
            Rule::Megabytes(_) => parse_int(value, Some("MB")).map(Value::from),
            Rule::Fixed | Rule::WalLevel | Rule::AtLeast(_) => check(rule, value),
        };
        let shared = in_force.get(name).unwrap_or(&default);
        (meaning(value) != meaning(shared)).then(|| {
            let value = python_text(value);
            let shared = in_force.get(name).map_or("the default".into(), python_text);
            format!(
                "postgresql parameter {name}={value} in the local configuration is ignored, and {shared} applies, \
                 because it must be equal on all members: remove it there, or run `gardenctl edit-config -p {name}={value}`"
            )
        })
    };
    CONTROLLED.iter().filter_map(describe).collect()
}

/// The validated values of the cluster-wide parameters in `CONTROLLED`. `wal_keep_segments` is converted to
/// `wal_keep_size`.
fn controlled(
    dynamic: &BTreeMap<String, Value>,
    postgresql: &Section<'_>,
) -> BTreeMap<String, Value> {
    let mut settings = BTreeMap::new();
    for (name, default, rule) in CONTROLLED {
        let checked = dynamic.get(*name).and_then(|value| {
            let checked = check(*rule, value);
            if checked.is_none() {
                let value = python_text(value);
                postgresql.notes.push(if *rule == Rule::Fixed {
                    format!("postgresql parameter {name}={value} is ignored: the agent derives it from other settings")
                } else {
                    format!(
                        "postgresql parameter {name}={value} failed validation, defaulting to {default}"
                    )
                });
            }
            checked
        });
        let value = match (checked, *rule) {
            (Some(value), _) => Some(value),
            (None, Rule::Fixed) => None,
            // The default of `wal_keep_size` is computed below, from `wal_keep_segments`.
            (None, _) if name.starts_with("wal_keep_") => None,
            // The default of this parameter depends on the PostgreSQL version.
            (None, _) if *name == "max_locks_per_transaction" => None,
            (None, Rule::AtLeast(_)) => default.parse::<i64>().ok().map(Value::from),
            (None, _) => Some(Value::from(*default)),
        };
        settings.extend(value.map(|value| ((*name).to_owned(), value)));
    }
    let segments = settings
        .remove("wal_keep_segments")
        .and_then(|v| v.as_i64());
    // The conversion assumes WAL segments of 16 MB.
    let size = segments.map_or_else(
        || String::from("128MB"),
        |n| format!("{}MB", n.saturating_mul(16)),
    );
    settings
        .entry(String::from("wal_keep_size"))
        .or_insert(Value::from(size));
    settings
}

/// The cluster-wide parameters (`CONTROLLED`) that have an invalid value in a dynamic configuration, each with a
/// message.
pub fn invalid_controlled(document: &Map<String, Value>) -> BTreeMap<&'static str, String> {
    let mut given = BTreeMap::new();
    let postgresql = document.get("postgresql");
    if let Some(parameters) = postgresql.and_then(|section| section.get("parameters")?.as_object())
    {
        merge::parameters(&mut given, parameters);
    }
    let invalid = |&(name, _, rule): &(&'static str, &str, Rule)| {
        let value = given.get(name).filter(|value| !value.is_null())?;
        let expected = match rule {
            Rule::Fixed => return None,
            Rule::WalLevel => "replica or logical".to_owned(),
            Rule::On => "on".to_owned(),
            Rule::Boolean => "on or off".to_owned(),
            Rule::AtLeast(least) => format!("a whole number of at least {least}"),
            Rule::Megabytes(least) => format!("a size of at least {least}MB"),
        };
        let text = python_text(value);
        let sentence = format!("postgresql.parameters.{name} is {text}, but must be {expected}");
        check(rule, value).is_none().then_some((name, sentence))
    };
    CONTROLLED.iter().filter_map(invalid).collect()
}

fn check(rule: Rule, value: &Value) -> Option<Value> {
    match rule {
        Rule::Fixed => None,
        Rule::WalLevel => match python_text(value).to_lowercase().as_str() {
            "hot_standby" | "replica" => Some(Value::from("replica")),
            "logical" => Some(Value::from("logical")),
            _ => None,
        },
        Rule::On => (parse_bool(value) == Some(true)).then(|| value.clone()),
        Rule::Boolean => parse_bool(value).is_some().then(|| value.clone()),
        Rule::AtLeast(min) => parse_int(value, None)
            .filter(|n| *n >= min)
            .map(Value::from),
        Rule::Megabytes(min) => parse_int(value, Some("MB"))
            .filter(|n| *n >= min)
            .map(|_| value.clone()),
    }
}

/// Reads `parameters_<role>` for each role, without the parameters that the agent controls.
pub(super) fn by_role(postgresql: &Section<'_>) -> BTreeMap<ConfRole, BTreeMap<String, Value>> {
    let mut roles = BTreeMap::new();
    for (role, suffix) in ROLES {
        let key = format!("parameters_{suffix}");
        let Some(map) = postgresql.get(&key).and_then(Value::as_object) else {
            continue;
        };
        let mut parameters = BTreeMap::new();
        merge::parameters(&mut parameters, map);
        parameters.retain(|name, _| {
            let controlled = is_controlled(name);
            if controlled {
                postgresql.notes.push(format!(
                    "Role-based config attempted to override protected parameter '{name}', ignoring"
                ));
            }
            !controlled
        });
        roles.insert(role, parameters);
    }
    roles
}

/// Returns `recovery_conf` without the settings that the agent controls. If `parameters` contains any recovery setting,
/// those settings replace `recovery_conf` entirely.
pub(super) fn recovery_conf(
    postgresql: &Section<'_>,
    among_parameters: Map<String, Value>,
) -> Map<String, Value> {
    let mut settings = if among_parameters.is_empty() {
        known_recovery(postgresql).unwrap_or_default()
    } else {
        among_parameters
    };
    let decided_here = |name: &str| {
        name.starts_with("recovery_target")
            || matches!(
                name,
                "primary_conninfo" | "primary_slot_name" | "standby_mode"
            )
    };
    settings.retain(|name, _| !decided_here(&name.to_lowercase()));
    settings
}

/// Returns a section's `recovery_conf` without unknown settings, which would prevent PostgreSQL from starting. Adds a
/// warning for each of them.
pub(super) fn known_recovery(section: &Section<'_>) -> Option<Map<String, Value>> {
    let mut settings = section.get("recovery_conf")?.as_object()?.clone();
    settings.retain(|name, _| {
        let lower = name.to_ascii_lowercase();
        let known = RECOVERY.contains(&lower.as_str());
        if !known {
            let hint = nearest(&lower, &RECOVERY).map(|meant| format!("; did you mean {meant}?"));
            section.notes.push(format!(
                "{}: {name} is not a recovery setting and is ignored{}",
                section.key("recovery_conf"),
                hint.unwrap_or_default()
            ));
        }
        known
    });
    Some(settings)
}
