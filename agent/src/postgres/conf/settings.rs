//! Computes PostgreSQL's settings from the configuration and the role, without I/O.

use super::ConfState;
use super::guc::{is_recovery_setting, parse_int};
use garden_config::{AgentConfig, ConfRole, PostgresConfig};
use proto::config::{ClusterConfig, PermanentSlot};
use proto::core::seen::Upstream;
use proto::ids::MemberName;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Settings by name, as text.
pub type Settings = BTreeMap<String, String>;

/// The parameters that only the dynamic configuration may set, with their defaults. They are also passed on the
/// postmaster's command line, so that `ALTER SYSTEM` cannot change them.
const CONTROLLED: [(&str, &str); 10] = [
    ("wal_level", "replica"),
    ("hot_standby", "on"),
    ("max_connections", "100"),
    ("max_wal_senders", "10"),
    ("max_prepared_transactions", "0"),
    ("max_locks_per_transaction", "64"),
    ("track_commit_timestamp", "off"),
    ("max_replication_slots", "10"),
    ("max_worker_processes", "8"),
    ("wal_log_hints", "on"),
];

/// `wal_keep_size` without any configuration.
const WAL_KEEP_DEFAULT: &str = "128MB";

/// The role that selects the role-specific sections of the configuration.
pub fn conf_role(state: &ConfState) -> ConfRole {
    match (state.as_primary, &state.upstream) {
        (true, _) => ConfRole::Primary,
        (false, Upstream::Remote { .. }) => ConfRole::StandbyLeader,
        (false, Upstream::None | Upstream::Member { .. } | Upstream::Voter { .. }) => {
            ConfRole::Replica
        }
    }
}

/// The text of a configured value; `None` for null, which means "not written".
pub fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::Bool(true) => Some(String::from("on")),
        Value::Bool(false) => Some(String::from("off")),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) => Some(text.clone()),
        // PostgreSQL's own form of a list, as in `shared_preload_libraries`.
        Value::Array(list) => Some(
            list.iter()
                .filter_map(text_of)
                .collect::<Vec<_>>()
                .join(","),
        ),
        Value::Object(_) => Some(value.to_string()),
    }
}

/// The agent's default for how soon a standby reconnects. With PostgreSQL's five seconds,
/// synchronous commits would wait that long after a restart of the primary. A primary keeps
/// PostgreSQL's default, which also paces its logical subscriptions.
pub(super) const RECONNECT: (&str, &str) = ("wal_retrieve_retry_interval", "250ms");

fn is_protected(name: &str) -> bool {
    CONTROLLED.iter().any(|(controlled, _)| *controlled == name)
        || matches!(
            name,
            "listen_addresses" | "port" | "cluster_name" | "wal_keep_size" | "wal_keep_segments"
        )
}

/// The defaults of the [`CONTROLLED`] parameters for a major version.
fn defaults(version: u32) -> Settings {
    let mut settings: Settings = CONTROLLED
        .iter()
        .map(|(name, default)| ((*name).to_owned(), (*default).to_owned()))
        .collect();
    if version >= 19 {
        // From version 19 on, the lock table cannot grow beyond its configured size, so PostgreSQL doubled its default.
        settings.insert("max_locks_per_transaction".into(), "128".into());
    }
    settings
}

/// The settings for `postgresql.conf`, without recovery settings. [`super::guc::check`] validates them later.
pub fn server_settings(
    config: &AgentConfig,
    cluster: &ClusterConfig,
    state: &ConfState,
    version: u32,
) -> Settings {
    let pg = &config.postgresql;
    let mut settings = defaults(version);
    let mut put = |name: &str, value: &Value| match text_of(value) {
        Some(text) => settings.insert(name.to_owned(), text),
        None => settings.remove(name),
    };
    for (name, value) in &pg.parameters {
        put(name, value);
    }
    for (name, value) in pg
        .parameters_by_role
        .get(&conf_role(state))
        .into_iter()
        .flatten()
    {
        if !is_protected(name) {
            put(name, value);
        }
    }
    settings.retain(|name, _| !is_recovery_setting(name));
    if state.standby && !uses_only_the_archive(config, cluster, state, version) {
        let (name, value) = RECONNECT;
        settings.entry(name.into()).or_insert_with(|| value.into());
    }
    wal_keep(&mut settings);
    if settings
        .get("wal_level")
        .is_some_and(|level| level.eq_ignore_ascii_case("hot_standby"))
    {
        settings.insert("wal_level".into(), "replica".into());
    }
    settings.insert("listen_addresses".into(), pg.listen_hosts.join(","));
    settings.insert("port".into(), pg.port.to_string());
    settings.insert("cluster_name".into(), config.scope.clone());
    if let Some(names) = &state.sync_names {
        // Written even when empty: an included file could otherwise set a value.
        let names = proto::core::judge::names::for_server(names, version);
        settings.insert("synchronous_standby_names".into(), names);
    }
    if decodes_on_standbys(config, cluster) {
        let feedback = settings.entry("hot_standby_feedback".into());
        // A `nofailover` member may turn `hot_standby_feedback` off: only its cascading standbys need it, and long
        // queries would hold back vacuum on the primary.
        let wanted = feedback.or_insert_with(|| "on".into());
        if !config.tags.nofailover() {
            *wanted = "on".into();
        }
    }
    if recovers_by_itself(state) {
        settings.insert("hot_standby".into(), "off".into());
    }
    settings.insert("hba_file".into(), text_path(&hba_file(pg)));
    settings.insert("ident_file".into(), text_path(&ident_file(pg)));
    settings
}

/// Whether the standby gets WAL only from the archive. Such a standby keeps PostgreSQL's default
/// `wal_retrieve_retry_interval` instead of the shorter [`RECONNECT`].
///
/// If `pg_waldump` cannot read the WAL, the startup process's pause between retries is the only
/// proof that all local WAL is replayed. With the shorter interval, a slow `restore_command` would
/// use up that pause. A reload or a promotion interrupts the pause.
///
/// Returns `false` while the standby must stay disconnected from the old leader, because
/// `restore_command` is then empty.
fn uses_only_the_archive(
    config: &AgentConfig,
    cluster: &ClusterConfig,
    state: &ConfState,
    version: u32,
) -> bool {
    !state.upstream.streams()
        && recovery_settings(config, cluster, state, None, version)
            .get("restore_command")
            .is_some_and(|command| !command.is_empty())
}

fn text_path(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// `wal_keep_segments` became `wal_keep_size` in PostgreSQL 13: segments of 16 MB.
fn wal_keep(settings: &mut Settings) {
    let segments = settings
        .remove("wal_keep_segments")
        .and_then(|text| parse_int(&text, None));
    // An explicit `wal_keep_segments` overrides a `wal_keep_size` that has its default value.
    let explicit = settings
        .get("wal_keep_size")
        .is_some_and(|size| size != WAL_KEEP_DEFAULT);
    match segments {
        Some(segments) if !explicit => {
            let megabytes = segments.max(1).saturating_mul(16);
            settings.insert("wal_keep_size".into(), format!("{megabytes}MB"));
        }
        Some(_) | None => {
            settings
                .entry("wal_keep_size".into())
                .or_insert_with(|| WAL_KEEP_DEFAULT.into());
        }
    }
}

/// Whether this member needs `hot_standby_feedback`, so that the primary keeps catalog rows for permanent logical
/// slots.
fn decodes_on_standbys(config: &AgentConfig, cluster: &ClusterConfig) -> bool {
    let logical = |slot: &PermanentSlot| matches!(slot, PermanentSlot::Logical { .. });
    cluster.standby_cluster.is_none()
        && !config.tags.nostream()
        && cluster.slots.iter().any(|(_, slot)| logical(slot))
}

/// Whether a custom bootstrap ends its recovery by itself. PostgreSQL then runs with `hot_standby`
/// off, because a hot standby stops replay when the WAL raises a setting such as `max_connections`.
fn recovers_by_itself(state: &ConfState) -> bool {
    let promotes = |recovery: &serde_json::Map<String, Value>| {
        recovery
            .get("recovery_target_action")
            .and_then(Value::as_str)
            == Some("promote")
    };
    (state.keep_existing_recovery && !state.pauses_at_target)
        || state.custom_recovery.as_ref().is_some_and(promotes)
}

/// Where `pg_hba.conf` is.
pub fn hba_file(pg: &PostgresConfig) -> PathBuf {
    configured_file(pg, "hba_file").unwrap_or_else(|| pg.config_dir.join("pg_hba.conf"))
}

/// Where `pg_ident.conf` is.
pub fn ident_file(pg: &PostgresConfig) -> PathBuf {
    configured_file(pg, "ident_file").unwrap_or_else(|| pg.config_dir.join("pg_ident.conf"))
}

/// A file that the operator put elsewhere; relative names start at `config_dir`.
fn configured_file(pg: &PostgresConfig, name: &str) -> Option<PathBuf> {
    let value = pg
        .parameters
        .get(name)?
        .as_str()
        .filter(|path| !path.is_empty())?;
    Some(pg.config_dir.join(value))
}

/// The configured recovery settings. If `parameters` contains any, the section `recovery_conf` is ignored.
fn operators_recovery(pg: &PostgresConfig) -> Settings {
    let found: Settings = pg
        .parameters
        .iter()
        .filter(|(name, _)| is_recovery_setting(name))
        .filter_map(|(name, value)| Some((name.clone(), text_of(value)?)))
        .collect();
    if !found.is_empty() {
        return found;
    }
    known_recovery(&pg.recovery_conf)
}

/// The recovery parameters in a `recovery_conf` section. Other keys are dropped, because they could prevent a start.
fn known_recovery(section: &serde_json::Map<String, Value>) -> Settings {
    let lower = section
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value));
    let (good, bad): (Vec<_>, Vec<_>) = lower.partition(|(name, _)| is_recovery_setting(name));
    for (name, _) in bad {
        tracing::warn!("recovery_conf: {name} is not a recovery setting and is ignored");
    }
    good.into_iter()
        .filter_map(|(name, value)| Some((name, text_of(value)?)))
        .collect()
}

/// The recovery block of `postgresql.conf`. `primary_conninfo` is passed in, since building it
/// writes the passfile.
pub fn recovery_settings(
    config: &AgentConfig,
    cluster: &ClusterConfig,
    state: &ConfState,
    primary_conninfo: Option<String>,
    version: u32,
) -> Settings {
    if let Some(custom) = &state.custom_recovery {
        return custom_recovery(custom, version);
    }
    let mut recovery = operators_recovery(&config.postgresql);
    rename_trigger_file(&mut recovery, version);
    recovery.retain(|name, _| {
        !name.starts_with("recovery_target")
            && !matches!(
                name.as_str(),
                "primary_conninfo"
                    | "primary_slot_name"
                    | "standby_mode"
                    | "pause_at_recovery_target"
            )
    });
    if let Some(standby_cluster) = &cluster.standby_cluster {
        let remote = matches!(state.upstream, Upstream::Remote { .. });
        let delay = standby_cluster
            .recovery_min_apply_delay
            .as_ref()
            .filter(|_| remote);
        for (name, value) in [
            ("restore_command", standby_cluster.restore_command.as_ref()),
            (
                "archive_cleanup_command",
                standby_cluster.archive_cleanup_command.as_ref(),
            ),
            ("recovery_min_apply_delay", delay),
        ] {
            recovery.extend(value.map(|value| (name.to_owned(), value.clone())));
        }
    }
    if !state.standby {
        // A primary ignores `restore_command`, but `pg_rewind` reads it from this file.
        recovery.retain(|name, _| name == "restore_command");
    }
    // Also written on a primary: if a promotion removed these lines, PostgreSQL would report a pending restart.
    for name in ["", "_name", "_time", "_xid", "_lsn"] {
        recovery.insert(format!("recovery_target{name}"), String::new());
    }
    let timeline = state.timeline.map_or("latest".into(), |t| t.to_string());
    recovery.insert("recovery_target_timeline".into(), timeline);
    if !state.standby {
        return recovery;
    }
    // Written even when empty, so that an included file cannot restart streaming while the standby must stay
    // disconnected from the old leader (S19).
    let slot = primary_slot_name(config, cluster, &state.upstream).filter(|_| !state.cut_off);
    let conninfo = primary_conninfo.filter(|_| !state.cut_off);
    recovery.insert("primary_conninfo".into(), conninfo.unwrap_or_default());
    recovery.insert("primary_slot_name".into(), slot.unwrap_or_default());
    if state.cut_off || state.archive_off {
        recovery.insert("restore_command".into(), String::new());
    }
    recovery
}

fn primary_slot_name(
    config: &AgentConfig,
    cluster: &ClusterConfig,
    upstream: &Upstream,
) -> Option<String> {
    match upstream {
        Upstream::None | Upstream::Voter { .. } => None,
        Upstream::Member { .. } => cluster
            .use_slots
            .then(|| MemberName::new(config.name.as_str()).slot_name()),
        Upstream::Remote { slot, .. } => slot.clone().filter(|_| cluster.use_slots),
    }
}

/// The recovery settings of a custom bootstrap, including its recovery target.
fn custom_recovery(custom: &serde_json::Map<String, Value>, version: u32) -> Settings {
    let mut recovery = known_recovery(custom);
    rename_trigger_file(&mut recovery, version);
    recovery.remove("standby_mode");
    if let Some(pause) = recovery.remove("pause_at_recovery_target") {
        let action = if super::guc::parse_bool(&pause) == Some(true) {
            "pause"
        } else {
            "promote"
        };
        recovery
            .entry("recovery_target_action".into())
            .or_insert_with(|| action.into());
    }
    recovery
}

/// `trigger_file` became `promote_trigger_file` in 12, which is gone in 16.
fn rename_trigger_file(recovery: &mut Settings, version: u32) {
    let old = recovery.remove("trigger_file");
    let current = recovery.remove("promote_trigger_file").or(old);
    if version < 16 {
        recovery.extend(current.map(|file| ("promote_trigger_file".to_owned(), file)));
    }
}

/// Whether a custom recovery asks for standby mode, which decides on the signal file.
pub fn wants_standby_mode(custom: &serde_json::Map<String, Value>) -> bool {
    custom
        .get("standby_mode")
        .and_then(text_of)
        .and_then(|text| super::guc::parse_bool(&text))
        .unwrap_or(false)
}

/// The settings that are passed on the postmaster's command line, in order.
pub fn enforced(settings: &Settings) -> Vec<(&str, &str)> {
    let first = ["listen_addresses", "port", "cluster_name"];
    first
        .into_iter()
        .chain(CONTROLLED.iter().map(|(name, _)| *name))
        .filter_map(|name| settings.get_key_value(name))
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect()
}

/// Raises settings such as `max_connections` to the primary's values from the control file, as hot standby requires.
/// Returns the configured and the new value of each raised setting.
pub fn raise(
    settings: &mut Settings,
    control: &BTreeMap<&'static str, i64>,
) -> BTreeMap<String, (String, String)> {
    let mut raised = BTreeMap::new();
    for (name, needed) in control {
        let Some(value) = settings.get_mut(*name) else {
            continue;
        };
        if parse_int(value, None).is_some_and(|configured| configured >= *needed) {
            continue;
        }
        let configured = std::mem::replace(value, needed.to_string());
        raised.insert((*name).to_owned(), (configured, needed.to_string()));
    }
    raised
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn settings(pairs: &[(&str, &str)]) -> Settings {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn the_default_of_max_locks_per_transaction_depends_on_the_version() {
        for (version, locks) in [(18, "64"), (19, "128")] {
            assert_eq!(defaults(version)["max_locks_per_transaction"], locks);
        }
    }

    #[test]
    fn wal_keep_segments_is_converted_unless_wal_keep_size_is_set() {
        for (given, size) in [
            (settings(&[]), "128MB"),
            (settings(&[("wal_keep_segments", "100")]), "1600MB"),
            (
                settings(&[("wal_keep_segments", "8"), ("wal_keep_size", "128MB")]),
                "128MB",
            ),
            (
                settings(&[("wal_keep_segments", "100"), ("wal_keep_size", "1GB")]),
                "1GB",
            ),
        ] {
            let mut result = given.clone();
            wal_keep(&mut result);
            assert_eq!(result, settings(&[("wal_keep_size", size)]), "{given:?}");
        }
    }

    #[test]
    fn standby_settings_are_raised_to_the_control_file_values() {
        let mut server = settings(&[("max_connections", "50"), ("max_wal_senders", "10")]);
        let control = BTreeMap::from([("max_connections", 100), ("max_wal_senders", 5)]);
        let raised = raise(&mut server, &control);
        assert_eq!(
            server,
            settings(&[("max_connections", "100"), ("max_wal_senders", "10")])
        );
        let both = ("50".to_owned(), "100".to_owned());
        assert_eq!(
            raised,
            BTreeMap::from([("max_connections".to_owned(), both)])
        );
    }

    #[test]
    fn a_targeted_recovery_is_written_as_asked() {
        let custom = json!({
            "recovery_target_time": "2026-01-01", "pause_at_recovery_target": false,
            "standby_mode": "off", "trigger_file": "/t", "Restore_Command": "cp %f %p",
            "restore_comand": "cp %f %p",
        });
        let custom = custom.as_object().expect("object");
        assert!(!wants_standby_mode(custom));
        let expected = |trigger: bool| {
            let mut all = settings(&[
                ("recovery_target_action", "promote"),
                ("recovery_target_time", "2026-01-01"),
                ("restore_command", "cp %f %p"),
            ]);
            all.extend(trigger.then(|| ("promote_trigger_file".to_owned(), "/t".to_owned())));
            all
        };
        assert_eq!(custom_recovery(custom, 15), expected(true));
        assert_eq!(custom_recovery(custom, 16), expected(false));
    }

    #[test]
    fn values_are_written_as_postgres_writes_them() {
        for (value, text) in [
            (json!(true), Some("on")),
            (json!(1.5), Some("1.5")),
            (json!(["a", "b"]), Some("a,b")),
            (json!(null), None),
        ] {
            assert_eq!(text_of(&value).as_deref(), text, "{value}");
        }
    }

    #[test]
    fn the_command_line_starts_with_the_addresses() {
        let server = settings(&[("port", "1"), ("work_mem", "1MB"), ("wal_level", "replica")]);
        assert_eq!(enforced(&server), [("port", "1"), ("wal_level", "replica")]);
    }
}
