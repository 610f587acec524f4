//! The PgBouncer of a host: its files, and its entry in `garden.poolers`.

use super::server::with_port;
use super::{PGBOUNCER_INI, PGBOUNCER_USERS};
use crate::access::session::Session;
use crate::args::Group;
use crate::error::{CtlResult, says};
use proto::config::EVERY_DATABASE;
use proto::dcs::{ClusterView, Compare, ConfigRecord, Key, Op, Txn};
use serde_json::{Value, json};

/// The user of PgBouncer's console, for `garden.pooler_authentication`. It is no role of PostgreSQL.
pub const POOLER_USER: &str = "garden_pooler";

pub(super) const PORT: u16 = 6432;

/// HAProxy's port for writes.
const WRITES: u16 = 5000;

/// How many times `/config` is written while others keep changing it.
const ATTEMPTS: usize = 5;

/// How `auth_query` begins, also in the files of version 0.6.0.
const QUERY: &str = "auth_query = SELECT usename, passwd FROM pg_catalog.pg_shadow WHERE ";

/// Before version 1.26.2, PgBouncer replaces a null password with a fixed text, and accepts that text from a client.
const HAS_PASSWORD: &str = "passwd IS NOT NULL";

/// How many connections one PgBouncer opens as the superuser, to look up passwords or for clients. PostgreSQL keeps all
/// other roles out of its reserved connections, so only these could lock out the agent and the administrator.
const SUPERUSER_CONNECTIONS: u64 = 5;

/// The reserved connections that the pools must leave to the agents and the administrator.
const LEFT: u64 = 5;

/// `superuser_reserved_connections` for a new cluster. It has room for one more host, and for at least four.
pub fn reserved_connections(hosts: usize) -> u64 {
    (hosts.max(3) as u64 + 1) * SUPERUSER_CONNECTIONS + LEFT
}

/// The number of connections that this `pgbouncer.ini` allows a role; `None` if there is no limit.
fn connection_limit(ini: &str, role: &str) -> Option<u64> {
    const KEY: &str = "max_user_connections";
    let (mut section, mut own, mut general) = ("", None, None);
    for line in ini.lines().map(str::trim) {
        match line
            .split_once('=')
            .map(|(key, value)| (key.trim(), value.trim()))
        {
            None if line.starts_with('[') => section = line,
            Some((KEY, value)) if section == "[pgbouncer]" => general = value.parse().ok(),
            Some((name, value)) if section == "[users]" && name.trim_matches('"') == role => {
                let number = value
                    .split_once(KEY)
                    .map(|(_, rest)| rest.trim_start_matches([' ', '=']));
                own = number.and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok());
            }
            _ => {}
        }
    }
    own.or(general).filter(|limit| *limit > 0)
}

/// Why this many PgBouncers with this file could use up the connections that PostgreSQL reserves, and what to do.
pub fn lockout(ini: &str, superuser: &str, poolers: usize, reserved: u64) -> Vec<String> {
    const RISK: &str = "so busy pools can lock out the agent and the administrator";
    let limit = connection_limit(ini, superuser);
    let mut found = Vec::from_iter(limit.is_none().then(|| {
        format!(
            "PgBouncer opens any number of connections as {superuser}, {RISK}; add the lines `[users]` and \
             `{superuser} = max_user_connections={SUPERUSER_CONNECTIONS}` to {PGBOUNCER_INI}, and run `systemctl reload garden-pgbouncer`"
        )
    }));
    let all = limit
        .unwrap_or(SUPERUSER_CONNECTIONS)
        .saturating_mul(poolers as u64);
    let needed = all.saturating_add(LEFT);
    if reserved < needed {
        let advised = needed.max(reserved_connections(poolers));
        found.push(format!(
            "PostgreSQL reserves only {reserved} connections for superusers, {RISK}; run `gardenctl edit-config \
             -p superuser_reserved_connections={advised}` and `gardenctl roll`. Applications then have that many fewer than max_connections"
        ));
    }
    found
}

/// `pgbouncer.ini`, the same for all hosts. With `certs_dir`, both sides use TLS.
pub fn pgbouncer_ini(certs_dir: Option<&str>) -> String {
    let tls = certs_dir.map(|dir| {
        format!(
            "
client_tls_sslmode = require
client_tls_cert_file = {dir}/server.crt
client_tls_key_file = {dir}/server.key
server_tls_sslmode = verify-full
server_tls_ca_file = {dir}/ca.crt
"
        )
    });
    format!(
        "\
; Transaction pooling for all databases, through this host's HAProxy to the primary.

[databases]
* = host=127.0.0.1 port={WRITES} auth_user=postgres

[users]
; These connections may take those that PostgreSQL reserves for superusers. Logins wait while all of them are busy.
postgres = max_user_connections={SUPERUSER_CONNECTIONS}

[pgbouncer]
listen_addr = *
listen_port = {PORT}
unix_socket_dir =
pidfile = /run/garden-pgbouncer/pid

auth_type = scram-sha-256
auth_file = {PGBOUNCER_USERS}
; The query runs in the client's database, and only a superuser can read the passwords in all of them. Each name has
; its schema, because the owner of a database can set search_path.
{QUERY}{HAS_PASSWORD} AND usename OPERATOR(pg_catalog.=) $1 \
AND NOT usesuper AND NOT userepl AND (valuntil IS NULL OR valuntil OPERATOR(pg_catalog.>) pg_catalog.now())
; The agents hold the clients during a planned change of the primary.
admin_users = {POOLER_USER}

pool_mode = transaction
max_client_conn = 1000
; For each database and user, on each host.
default_pool_size = 20
; All pools together may want more than max_connections, so a pool soon gives back what it does not use.
server_idle_timeout = 60
; With the default, one failed login stalls all clients for 15 s.
server_login_retry = 1
server_connect_timeout = 3
; Otherwise pgJDBC 42.5 cannot log in.
ignore_startup_parameters = extra_float_digits
log_connections = 0
log_disconnections = 0
log_stats = 0
{}",
        tls.unwrap_or_default()
    )
}

/// This `pgbouncer.ini` with an `auth_query` that finds no role without a password. `None` if it has one already, or an
/// operator's own query.
pub(super) fn requiring_passwords(ini: &str) -> Option<String> {
    let repair = |line: &str| match line.strip_prefix(QUERY) {
        Some(rest) if !rest.contains(HAS_PASSWORD) => format!("{QUERY}{HAS_PASSWORD} AND {rest}"),
        _ => line.to_owned(),
    };
    let repaired: String = ini.split_inclusive('\n').map(repair).collect();
    (repaired != ini).then_some(repaired)
}

/// PgBouncer's `auth_file` for these users and passwords.
///
/// # Errors
/// When a name or a password has a control character, which that file cannot hold.
pub fn pgbouncer_users(logins: &[(&str, &str)]) -> Result<String, String> {
    let quoted = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
    let line = |(user, password): &(&str, &str)| {
        if user.chars().chain(password.chars()).any(char::is_control) {
            return Err(format!("the login of {user:?} has a control character"));
        }
        Ok(format!("{} {}\n", quoted(user), quoted(password)))
    };
    logins.iter().map(line).collect()
}

/// The entry of `garden.poolers` for the PgBouncer on this host.
pub fn pooler(host: &str) -> Value {
    json!({"console": with_port(host, PORT), "databases": [EVERY_DATABASE], "probe": with_port(host, WRITES)})
}

/// Adds [`pooler`] to `garden.poolers`, unless its console is listed. Can be repeated.
///
/// # Errors
/// When etcd fails, or the cluster has no usable configuration.
pub async fn add_pooler(session: &Session, scope: &str, host: &str) -> CtlResult<()> {
    let entry = pooler(host);
    let is_listed = |one: &Value| one.get("console") == entry.get("console");
    for _ in 0..ATTEMPTS {
        let cluster = session.cluster(scope, Group { group: None }).await?;
        let added = changed(&cluster.view, |all| {
            if !all.iter().any(is_listed) {
                all.push(entry.clone());
            }
        });
        let Some(txn) = added else { break };
        if txn.then.is_empty() || cluster.commit(&txn).await? {
            return Ok(());
        }
    }
    says(
        format!("the PgBouncer on {host} could not be added to garden.poolers"),
        "check with `gardenctl show-config` that the cluster has a configuration, and repeat the command",
    )
}

/// The conditions and writes that remove [`pooler`] from `garden.poolers`. An entry that an owner has written stays.
pub fn without_pooler(view: &ClusterView, host: &str) -> Option<Txn> {
    let entry = pooler(host);
    changed(view, |all| all.retain(|one| *one != entry))
}

/// The transaction that changes `garden.poolers`: empty if nothing changes, and `None` if there is no such list.
fn changed(view: &ClusterView, change: impl FnOnce(&mut Vec<Value>)) -> Option<Txn> {
    let ConfigRecord::Document {
        document, modified, ..
    } = &view.config
    else {
        return None;
    };
    let mut document = serde_json::Map::clone(document);
    let garden = document.entry("garden").or_insert(json!({}));
    let list = garden.as_object_mut()?.entry("poolers");
    let list = list.or_insert(json!([])).as_array_mut()?;
    let before = list.clone();
    change(list);
    if *list == before {
        return Some(Txn::when(Vec::new(), Vec::new()));
    }
    Some(Txn::when(
        vec![Compare::Unchanged(Key::Config, *modified)],
        vec![Op::put(Key::Config, Value::Object(document).to_string())],
    ))
}
