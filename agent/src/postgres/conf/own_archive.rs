//! Leaves out the settings that the agent supplies for `garden.backup` where PostgreSQL's own files have the
//! operator's: `postgresql.base.conf`, what that includes, and `ALTER SYSTEM`. Also finds the operator's
//! `restore_command` there, and the settings for failover slots. Does blocking I/O.

use super::settings::Settings;
use super::text::included_file;
use crate::postgres::pgdata::conf_line::{text_of, value_of};
use garden_client::disk::read_small;
use garden_config::layout::BACKUP_READER_FILE;
use garden_config::{AgentConfig, PostgresConfig};
use std::collections::BTreeMap;
use std::path::Path;

const NAMES: [&str; 6] = [
    "archive_command",
    "archive_library",
    "archive_timeout",
    "restore_command",
    "hot_standby_feedback",
    "sync_replication_slots",
];

/// PostgreSQL's limit for nested includes.
const DEPTH: u32 = 10;

/// The last values of these settings.
pub(super) type Values = BTreeMap<&'static str, String>;

/// What the file that `postgresql.conf` includes has of them.
pub(super) fn included(pg: &PostgresConfig) -> Values {
    let mut values = Values::new();
    scan(&pg.config_dir.join(included_file(pg)), DEPTH, &mut values);
    values
}

/// Adds what `ALTER SYSTEM` has set.
pub(super) fn with_auto_conf(pg: &PostgresConfig, mut values: Values) -> Values {
    scan(&pg.data_dir.join("postgresql.auto.conf"), 0, &mut values);
    values
}

/// Whether this `restore_command` is the one for `garden.backup`.
pub(crate) fn is_supplied(command: &str) -> bool {
    command.contains(BACKUP_READER_FILE)
}

/// Returns whether the supplied `restore_command` was left out.
pub(super) fn respect(
    config: &AgentConfig,
    values: Values,
    server: &mut Settings,
    recovery: &mut Settings,
) -> bool {
    let (pg, supplied) = (&config.postgresql, &config.backup.supplied);
    if supplied.is_empty() {
        return false;
    }
    let has_restore = values
        .get("restore_command")
        .is_some_and(|text| !text.is_empty());
    // The agent removes recovery settings from this file.
    let values = with_auto_conf(pg, values);
    let has = |name: &str| values.get(name).is_some_and(|text| !text.is_empty());
    let has_archive = has("archive_command") || has("archive_library");
    for (name, is_own) in [
        ("archive_command", has_archive),
        ("archive_timeout", has("archive_timeout")),
    ] {
        if is_own && supplied.contains(&name) {
            server.remove(name);
        }
    }
    let gives_way = (has_archive || has_restore) && supplied.contains(&"restore_command");
    // An empty command keeps a standby from the archive during a failover, and another site's is the operator's.
    if gives_way
        && recovery
            .get("restore_command")
            .is_some_and(|text| is_supplied(text))
    {
        recovery.remove("restore_command");
    }
    gives_way
}

/// Notes the last value of each name. PostgreSQL reports files that cannot be read.
fn scan(file: &Path, depth: u32, values: &mut Values) {
    let text = read_small(file).ok().flatten().unwrap_or_default();
    let beside = |name: &str| file.with_file_name("").join(name);
    for line in String::from_utf8_lossy(&text).lines() {
        for name in NAMES {
            values.extend(text_of(name, line).map(|value| (name, value)));
        }
        let Some(depth) = depth.checked_sub(1) else {
            continue;
        };
        let single = value_of("include", line).or(value_of("include_if_exists", line));
        let mut files = Vec::from_iter(single.map(beside));
        let entries = value_of("include_dir", line).and_then(|dir| beside(dir).read_dir().ok());
        let entries = entries
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
            .map(|entry| entry.path());
        files.extend(entries.filter(|path| path.extension().is_some_and(|end| end == "conf")));
        files.sort();
        files.iter().for_each(|file| scan(file, depth, values));
    }
}
