//! The parameters and access rules in force, without those that belong to a machine or to the role of a standby.

use crate::postgres::conf::settings::text_of;
use crate::postgres::jobs::archive::is_placeholder;
use crate::postgres::lossy::Lossy;
use base64::Engine;
use garden_config::{ConfRole, PostgresConfig};
use garden_report::rest::profile::{Profile, Setting};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use tokio_postgres::Client;

/// This session overrides some parameters, so those are read from the files.
const PARAMETERS: &str = "SELECT lower(s.name), CASE WHEN own THEN coalesce(f.setting, boot_val, '') ELSE current_setting(s.name) END, \
    vartype = 'string', coalesce(CASE WHEN own THEN f.sourcefile ELSE s.sourcefile END LIKE '%/postgresql.auto.conf', false), pending_restart \
    FROM (SELECT *, source IN ('client', 'session') AS own FROM pg_settings) s \
    LEFT JOIN pg_file_settings f ON f.applied AND lower(f.name) = lower(s.name) \
    WHERE context <> 'internal' AND source <> 'override'";

/// `pg_settings` omits custom parameters. The last line of each one counts.
const CUSTOM: &str = "SELECT lower(name), setting, sourcefile LIKE '%/postgresql.auto.conf' FROM pg_file_settings \
    WHERE name LIKE '%.%' AND lower(name) NOT IN (SELECT lower(name) FROM pg_settings) ORDER BY seqno";

const ARCHIVER: &str = "SELECT CASE WHEN current_setting('archive_mode') = 'off' THEN '' \
    ELSE coalesce(nullif(current_setting('archive_library', true), ''), current_setting('archive_command')) END";

const RULES: &str = "SELECT line_number, concat_ws(' ', type, database, user_name, address, netmask, auth_method, options) \
    FROM pg_hba_file_rules WHERE line_number IS NOT NULL";

const USER_MAPS: &str =
    "SELECT coalesce(pg_read_file(current_setting('ident_file'), 0, 1000000, true), '')";

const LOCAL_PREFIXES: [&str; 13] = [
    "primary_",
    "recovery_",
    "restore_",
    "hot_standby",
    "sync_replication_slots",
    "synchronous_standby_",
    "synchronized_standby_",
    "archive_cleanup_",
    "max_standby_",
    "wal_receiver_",
    "wal_retrieve_",
    "unix_socket_",
    "ssl_passphrase_",
];

const LOCAL_SUFFIXES: [&str; 7] = [
    "_file",
    "_dir",
    "_directory",
    "_filename",
    "_keyfile",
    "_path",
    "_ident",
];

fn is_local(name: &str) -> bool {
    [
        "port",
        "listen_addresses",
        "cluster_name",
        "log_line_prefix",
    ]
    .contains(&name)
        || LOCAL_PREFIXES.iter().any(|start| name.starts_with(start))
        || (name != "search_path" && LOCAL_SUFFIXES.iter().any(|end| name.ends_with(end)))
}

/// Three bytes tell values apart, and are too few to confirm a guess at a long secret.
fn digest(text: &str) -> String {
    format!(
        "#{}",
        base64::engine::general_purpose::STANDARD.encode(&Sha256::digest(text)[..3])
    )
}

/// The digests of the lines, with their numbers, whatever their comments and spacing.
fn lines<'t>(lines: impl Iterator<Item = &'t str>) -> Vec<(u32, String)> {
    let words = lines.map(|line| {
        line.split('#')
            .next()
            .unwrap_or_default()
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    });
    (1..)
        .zip(words)
        .filter(|(_, line)| !line.is_empty())
        .map(|(number, line)| (number, digest(&line)))
        .collect()
}

pub(super) async fn read(
    client: &Client,
    pg: &PostgresConfig,
    profile: &mut Profile,
) -> Option<()> {
    for row in client.query(PARAMETERS, &[]).await.ok()? {
        let (name, mut value): (String, String) = (row.try_get(0).ok()?, row.try_get(1).ok()?);
        let (is_text, altered, pending): (bool, bool, bool) = (
            row.try_get(2).ok()?,
            row.try_get(3).ok()?,
            row.try_get(4).ok()?,
        );
        if let Some(configured) = as_primary(pg, &name).filter(|_| !altered) {
            value = configured;
        }
        // It contains this member's paths. The check of the backups compares the repositories.
        if name == "archive_command" && crate::backup::repository::is_gate(&value) {
            value = String::from("archive-push");
        }
        if is_text {
            value = digest(&value);
        }
        if !is_local(&name) {
            profile.settings.insert(
                name,
                Setting {
                    value,
                    altered,
                    pending,
                },
            );
        }
    }
    let by_role = ["archive_mode", "archive_command"]
        .into_iter()
        .filter_map(|name| as_primary(pg, name));
    profile.archives = match by_role
        .map(|value| !["off", "the default"].contains(&value.as_str()))
        .min()
    {
        Some(archives) => archives,
        None => !is_placeholder(
            client
                .query_one(ARCHIVER, &[])
                .await
                .ok()?
                .try_get(0)
                .ok()?,
        ),
    };
    profile.custom_settings = Some(custom(client, pg).await?);
    access_and_scripts(client, pg, profile).await
}

async fn custom(client: &Client, pg: &PostgresConfig) -> Option<BTreeMap<String, Setting>> {
    let mut settings = BTreeMap::new();
    for row in client.query(CUSTOM, &[]).await.ok()? {
        let name: String = row.try_get(0).ok()?;
        let setting = Setting {
            value: digest(&row.try_get::<_, Lossy>(1).ok()?.0),
            altered: row.try_get(2).ok()?,
            pending: false,
        };
        // A parameter that is configured by role differs on purpose.
        if !is_local(&name) && (setting.altered || as_primary(pg, &name).is_none()) {
            settings.insert(name, setting);
        }
    }
    Some(settings)
}

async fn access_and_scripts(
    client: &Client,
    pg: &PostgresConfig,
    profile: &mut Profile,
) -> Option<()> {
    for row in client.query(RULES, &[]).await.ok()? {
        profile.access_rules.push((
            row.try_get::<_, i32>(0).ok()?.unsigned_abs(),
            digest(row.try_get(1).ok()?),
        ));
    }
    if !pg.pg_hba_by_role.is_empty() {
        let rules = pg
            .pg_hba_by_role
            .get(&ConfRole::Primary)
            .or(pg.pg_hba.as_ref());
        profile.access_rules = lines(rules.into_iter().flatten().map(String::as_str));
    }
    let mut maps: String = client
        .query_one(USER_MAPS, &[])
        .await
        .ok()?
        .try_get(0)
        .ok()?;
    if !pg.pg_ident_by_role.is_empty() {
        maps = pg
            .pg_ident_by_role
            .get(&ConfRole::Primary)
            .or(pg.pg_ident.as_ref())
            .map(|maps| maps.join("\n"))
            .unwrap_or_default();
    }
    let maps: String = lines(maps.lines())
        .into_iter()
        .map(|(_, digest)| digest)
        .collect();
    // The arguments of a script may name its machine.
    let is_set =
        |script: Option<&String>| String::from(if script.is_some() { "set" } else { "unset" });
    for (name, value) in [
        ("pg_ident", digest(&maps)),
        ("use_pg_rewind", pg.use_pg_rewind.to_string()),
        ("pre_promote", is_set(pg.pre_promote.as_ref())),
        (
            "callbacks.on_role_change",
            is_set(pg.callbacks.get("on_role_change")),
        ),
    ] {
        profile.settings.insert(
            format!("postgresql.{name}"),
            Setting {
                value,
                ..Setting::default()
            },
        );
    }
    Some(())
}

/// The value for the primary of a parameter that is configured by role.
fn as_primary(pg: &PostgresConfig, name: &str) -> Option<String> {
    pg.parameters_by_role
        .values()
        .find(|role| role.get(name) != pg.parameters.get(name) && role.contains_key(name))?;
    let value = pg
        .parameters_by_role
        .get(&ConfRole::Primary)
        .and_then(|role| role.get(name))
        .or(pg.parameters.get(name));
    Some(
        value
            .and_then(text_of)
            .unwrap_or_else(|| String::from("the default")),
    )
}
