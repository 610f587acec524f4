//! Chooses addresses and users, and builds libpq connection strings from them. No connection is made here.

use super::{ConninfoKind, KEEPALIVE, Role, TCP_USER_TIMEOUT_MS};
use crate::postgres::context::PgContext;
use crate::postgres::pgdata;
use garden_client::disk;
use garden_client::postgres::Address;
use garden_client::postgres::ConnectError;
use garden_client::postgres::default_socket_dirs;
use garden_client::postgres::user_of;
use garden_config::{AgentConfig, Credentials, PostgresConfig};
use proto::core::seen::Upstream;
use std::path::{Path, PathBuf};
use tokio_postgres::config::Host;

/// PostgreSQL's default port.
const DEFAULT_PORT: u16 = 5432;

/// The configured credentials of a role.
pub(crate) fn credentials(pg: &PostgresConfig, role: Role) -> &Credentials {
    match role {
        Role::Superuser => &pg.superuser,
        Role::Replication => &pg.replication,
        Role::Rewind => pg.rewind.as_ref().unwrap_or(&pg.superuser),
    }
}

/// Where the local server is reached.
pub(crate) async fn local(ctx: &PgContext, socket: bool) -> Vec<Address> {
    let config = ctx.config();
    let pg = &config.postgresql;
    let dir = pg.data_dir.clone();
    // A changed port or socket directory takes effect only after a restart, so `postmaster.pid` is read for the current
    // values.
    let file = disk::on_disk(move || pgdata::read_postmaster_pid(&dir).ok().flatten()).await;
    let file = file.flatten();
    let port = file.as_ref().and_then(|file| file.port).unwrap_or(pg.port);
    if socket {
        let sockets = match configured_socket_dirs(pg) {
            Some(dirs) => dirs
                .into_iter()
                .find(|dir| dir.is_absolute())
                .into_iter()
                .collect(),
            None => default_socket_dirs(file.and_then(|file| file.socket_dir)),
        };
        if !sockets.is_empty() {
            return sockets
                .into_iter()
                .map(|dir| Address::Socket(dir, port))
                .collect();
        }
    }
    vec![Address::Tcp(local_host(&pg.listen_hosts), port)]
}

/// The running server's socket, if the agent may depend on `peer` there: it has no password, or a custom bootstrap has
/// not set that password yet.
pub(super) async fn socket_for_peer(ctx: &PgContext) -> Option<Address> {
    let config = ctx.config();
    let find = move || {
        let pg = &config.postgresql;
        let rules = pg.config_dir.join("pg_hba.conf");
        if pg.superuser.password.is_some() && !pgdata::bootstrap_rules::is_bootstrap_hba(&rules) {
            return None;
        }
        let file = pgdata::read_postmaster_pid(&pg.data_dir).ok()??;
        let dir = file.socket_dir.filter(|dir| !dir.is_empty())?;
        Some(Address::Socket(pg.data_dir.join(dir), file.port?))
    };
    disk::on_disk(find).await?
}

fn configured_socket_dirs(pg: &PostgresConfig) -> Option<Vec<PathBuf>> {
    let list = pg.parameters.get("unix_socket_directories")?.as_str()?;
    Some(
        list.split(',')
            .map(|dir| PathBuf::from(dir.trim().trim_matches('"')))
            .collect(),
    )
}

fn local_host(listen: &[String]) -> String {
    let everywhere = |host: &String| {
        matches!(
            host.as_str(),
            "" | "*" | "localhost" | "0.0.0.0" | "127.0.0.1"
        )
    };
    match listen.first() {
        Some(first) if !listen.iter().any(everywhere) => first.clone(),
        Some(_) | None => String::from("localhost"),
    }
}

/// Where another server is reached.
pub(crate) fn remote(upstream: &Upstream) -> Result<Vec<(String, u16)>, ConnectError> {
    match upstream {
        Upstream::None => Err(ConnectError::NoAddress(String::from(
            "no upstream server is set",
        ))),
        Upstream::Member { name, conn_url } | Upstream::Voter { name, conn_url } => {
            parse_url(conn_url)
                .ok_or_else(|| ConnectError::NoAddress(format!("conn_url of {name}: {conn_url:?}")))
        }
        Upstream::Remote { host, port, .. } => {
            let hosts = host.as_deref().unwrap_or_default();
            let found = host_list(hosts, port.as_deref().unwrap_or_default());
            found.ok_or_else(|| ConnectError::NoAddress(String::from("standby_cluster.host")))
        }
    }
}

/// The hosts of a `conn_url`, which may list several.
pub(crate) fn parse_url(url: &str) -> Option<Vec<(String, u16)>> {
    let config: tokio_postgres::Config = url.parse().ok()?;
    let ports = config.get_ports();
    let port = |index: usize| {
        ports
            .get(index)
            .or_else(|| ports.first())
            .copied()
            .unwrap_or(DEFAULT_PORT)
    };
    let hosts: Vec<(String, u16)> = config
        .get_hosts()
        .iter()
        .enumerate()
        .map(|(index, host)| match host {
            Host::Tcp(name) => (name.clone(), port(index)),
            Host::Unix(path) => (path.to_string_lossy().into_owned(), port(index)),
        })
        .collect();
    (!hosts.is_empty()).then_some(hosts)
}

/// Parses a host list such as `h1,h2`, with one port for all hosts or one for each.
pub(crate) fn host_list(hosts: &str, ports: &str) -> Option<Vec<(String, u16)>> {
    let ports: Vec<u16> = ports
        .split(',')
        .filter_map(|port| port.trim().parse().ok())
        .collect();
    let port = |index: usize| {
        ports
            .get(index)
            .or_else(|| ports.first())
            .copied()
            .unwrap_or(DEFAULT_PORT)
    };
    let hosts = hosts
        .split(',')
        .map(str::trim)
        .filter(|host| !host.is_empty());
    let bare = |host: &str| {
        host.trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned()
    };
    let found: Vec<_> = hosts
        .enumerate()
        .map(|(i, host)| (bare(host), port(i)))
        .collect();
    (!found.is_empty()).then_some(found)
}

/// The libpq connection string for `kind`. Login passwords go to [`passfile`], and key passwords for programs to
/// [`services`].
pub(crate) fn conninfo(
    config: &AgentConfig,
    upstream: &Upstream,
    kind: ConninfoKind,
    version: u32,
    with_passfile: bool,
) -> Result<String, ConnectError> {
    let pg = &config.postgresql;
    let hosts = remote(upstream)?;
    let role = role_of(kind);
    let credentials = credentials(pg, role);
    let join = |items: Vec<String>| items.join(",");
    let mut pairs: Vec<(&str, String)> = vec![
        ("dbname", pg.database.clone()),
        ("user", user_of(credentials)),
        (
            "host",
            join(hosts.iter().map(|(host, _)| host.clone()).collect()),
        ),
        (
            "port",
            join(hosts.iter().map(|(_, port)| port.to_string()).collect()),
        ),
    ];
    if with_passfile && kind != ConninfoKind::Method {
        pairs.push(("passfile", pg.pgpass.to_string_lossy().into_owned()));
    }
    let known = |key: &str| version >= 17 || key != "sslnegotiation";
    let mut options = match kind {
        // `sslpassword` may stay, because this string goes into a file and not on a command line.
        ConninfoKind::PrimaryConninfo => plain_options(credentials),
        _ => argument_options(credentials, role),
    };
    options.retain(|(key, _)| known(key));
    if kind == ConninfoKind::PrimaryConninfo {
        pairs.push(("application_name", application_name(config, upstream)));
        // `sslnegotiation=postgres` is omitted: it is the default, and PostgreSQL 17 may use an older libpq that
        // rejects it.
        let defaults = [
            ("sslmode", "prefer"),
            ("gssencmode", "prefer"),
            ("channel_binding", "prefer"),
        ];
        for (key, value) in defaults {
            if !options.iter().any(|(present, _)| *present == key) {
                options.push((key, value.to_owned()));
            }
        }
        options.extend(
            pg.krbsrvname
                .iter()
                .map(|name| ("krbsrvname", name.clone())),
        );
    }
    let slot_at_several =
        hosts.len() > 1 && matches!(upstream, Upstream::Remote { slot: Some(_), .. });
    if slot_at_several {
        options.push(("target_session_attrs", String::from("read-write")));
    }
    if matches!(
        kind,
        ConninfoKind::Basebackup | ConninfoKind::Rewind | ConninfoKind::RewindAsSuperuser
    ) {
        options.extend(impatience());
    }
    pairs.extend(options);
    Ok(words(&pairs))
}

/// By default, a standby leader must not confirm commits for a member of its source that has the same name (guarantee S3). No member
/// with a slash in its name is visible to a leader, and the slash comes before the point at which PostgreSQL truncates.
fn application_name(config: &AgentConfig, upstream: &Upstream) -> String {
    match upstream {
        Upstream::Remote { .. } => (config.postgresql.name_at_source.clone())
            .unwrap_or_else(|| format!("standby_leader/{}", config.name)),
        Upstream::Member { .. } | Upstream::Voter { .. } | Upstream::None => config.name.clone(),
    }
}

/// The libpq connection string for the superuser and the local server.
pub(crate) fn local_conninfo(pg: &PostgresConfig, host: &str, port: u16) -> String {
    let mut pairs = vec![
        ("dbname", pg.database.clone()),
        ("user", user_of(&pg.superuser)),
        ("host", host.to_owned()),
        ("port", port.to_string()),
    ];
    pairs.extend(argument_options(&pg.superuser, Role::Superuser));
    words(&pairs)
}

fn words(pairs: &[(&str, String)]) -> String {
    let words = pairs
        .iter()
        .map(|(key, value)| format!("{key}={}", quote(value)));
    words.collect::<Vec<_>>().join(" ")
}

fn plain_options(credentials: &Credentials) -> Vec<(&str, String)> {
    let given = credentials
        .options
        .iter()
        .filter(|(_, value)| !value.is_empty());
    given
        .map(|(key, value)| (key.as_str(), value.clone()))
        .collect()
}

/// The options for a connection string on a command line. `sslpassword` is replaced by a reference to the service file.
fn argument_options(credentials: &Credentials, role: Role) -> Vec<(&str, String)> {
    let mut options = plain_options(credentials);
    options.retain(|(key, _)| *key != KEY_PASSWORD);
    if key_password(credentials).is_some() {
        options.push(("service", service(role).to_owned()));
    }
    options
}

/// The option with the password of a client's key.
const KEY_PASSWORD: &str = "sslpassword";

/// The password of the client's TLS key, if one is configured.
pub(crate) fn key_password(credentials: &Credentials) -> Option<&str> {
    let password = credentials.options.get(KEY_PASSWORD)?;
    Some(password.as_str()).filter(|password| !password.is_empty())
}

fn section(credentials: &Credentials, role: Role) -> Option<String> {
    let password = key_password(credentials)?;
    Some(format!("[{}]\n{KEY_PASSWORD}={password}\n", service(role)))
}

pub(super) fn service(role: Role) -> &'static str {
    match role {
        Role::Superuser => "garden-superuser",
        Role::Replication => "garden-replication",
        Role::Rewind => "garden-rewind",
    }
}

/// The content of the file that libpq looks services up in (PostgreSQL documentation, "The Connection Service File").
/// `None` when no key has a password.
pub(crate) fn services(pg: &PostgresConfig) -> Option<String> {
    let roles = [Role::Superuser, Role::Replication, Role::Rewind];
    let section = |role| section(credentials(pg, role), role);
    let text: String = roles.into_iter().filter_map(section).collect();
    Some(text).filter(|text| !text.is_empty())
}

/// TCP keepalive options that detect a dead peer within seconds (PostgreSQL documentation,
/// "Parameter Key Words"). They are not added to `primary_conninfo`: the value would differ from
/// Patroni's, so every standby would reconnect during a migration.
fn impatience() -> [(&'static str, String); 4] {
    let (idle, interval, count) = KEEPALIVE;
    [
        ("keepalives_idle", idle.to_string()),
        ("keepalives_interval", interval.to_string()),
        ("keepalives_count", count.to_string()),
        ("tcp_user_timeout", TCP_USER_TIMEOUT_MS.to_string()),
    ]
}

/// The user that a connection string of this kind logs in as.
pub(crate) fn role_of(kind: ConninfoKind) -> Role {
    match kind {
        ConninfoKind::PrimaryConninfo | ConninfoKind::Basebackup | ConninfoKind::Method => {
            Role::Replication
        }
        ConninfoKind::Rewind => Role::Rewind,
        ConninfoKind::RewindAsSuperuser => Role::Superuser,
    }
}

/// A value of a libpq connection string (PostgreSQL documentation, "Keyword/Value Connection
/// Strings").
fn quote(value: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,@+*[]%".contains(c);
    if !value.is_empty() && value.chars().all(plain) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// The content of the password file for these hosts. It lists every configured user, so that one file serves
/// `primary_conninfo`, `pg_basebackup` and `pg_rewind`. `None` if no password is configured.
pub(crate) fn passfile(pg: &PostgresConfig, hosts: &[(String, u16)]) -> Option<String> {
    let mut lines: Vec<String> = Vec::new();
    for role in [Role::Replication, Role::Rewind, Role::Superuser] {
        let credentials = credentials(pg, role);
        let Some(password) = &credentials.password else {
            continue;
        };
        let user = user_of(credentials);
        for (host, port) in hosts {
            // libpq looks up the default socket as "localhost", and others by their directory.
            let socket = Path::new(host).is_absolute().then_some("localhost");
            for name in [Some(host.as_str()), socket].into_iter().flatten() {
                let line = format!(
                    "{}:{port}:*:{}:{}\n",
                    escape(name),
                    escape(&user),
                    escape(password.reveal())
                );
                if !lines.contains(&line) {
                    lines.push(line);
                }
            }
        }
    }
    (!lines.is_empty()).then(|| lines.concat())
}

fn escape(field: &str) -> String {
    field.replace('\\', "\\\\").replace(':', "\\:")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn localhost_is_used_if_any_listen_address_covers_it() {
        let host =
            |list: &[&str]| local_host(&list.iter().map(|h| (*h).to_owned()).collect::<Vec<_>>());
        assert_eq!(host(&["*"]), "localhost");
        assert_eq!(host(&["10.0.0.1", "127.0.0.1"]), "localhost");
        assert_eq!(host(&["10.0.0.1", "10.0.0.2"]), "10.0.0.1");
        assert_eq!(host(&[]), "localhost");
    }

    #[test]
    fn member_urls_name_hosts_and_ports() {
        let one = |host: &str, port| Some(vec![(host.to_owned(), port)]);
        assert_eq!(
            parse_url("postgres://10.0.0.1:5433/postgres"),
            one("10.0.0.1", 5433)
        );
        assert_eq!(
            parse_url("postgres://[fd00::1]:5433/postgres"),
            one("fd00::1", 5433)
        );
        assert_eq!(parse_url("postgres://db/postgres"), one("db", 5432));
        assert_eq!(parse_url("nonsense"), None);
    }

    #[test]
    fn remote_hosts_share_a_port_or_have_their_own() {
        let pairs = |hosts, ports| host_list(hosts, ports).unwrap_or_default();
        assert_eq!(pairs("a, b", "7"), [("a".into(), 7), ("b".into(), 7)]);
        assert_eq!(pairs("a,b", "7,8"), [("a".into(), 7), ("b".into(), 8)]);
        assert_eq!(pairs("[::1]", ""), [("::1".into(), 5432)]);
        assert_eq!(host_list(" , ", "7"), None);
    }

    #[test]
    fn connection_strings_quote_what_libpq_would_misread() {
        assert_eq!(quote("plain-1.example"), "plain-1.example");
        assert_eq!(quote(""), "''");
        assert_eq!(quote("it's a \\"), "'it\\'s a \\\\'");
    }

    #[test]
    fn passfile_fields_are_escaped() {
        assert_eq!(escape("a:b\\c"), "a\\:b\\\\c");
    }

    #[test]
    fn sslpassword_is_not_passed_on_the_command_line() {
        let options = [("sslmode", "require"), ("sslpassword", "key secret")];
        let credentials = Credentials {
            options: options
                .map(|(key, value)| (key.into(), value.into()))
                .into(),
            ..Credentials::default()
        };
        let text = words(&argument_options(&credentials, Role::Superuser));
        assert_eq!(text, "sslmode=require service=garden-superuser");
        assert_eq!(
            section(&credentials, Role::Superuser).as_deref(),
            Some("[garden-superuser]\nsslpassword=key secret\n")
        );
    }

    proptest! {
        #[test]
        fn parsers_never_panic(text in "\\PC*", ports in "\\PC*") {
            let _ = parse_url(&text);
            let _ = host_list(&text, &ports);
        }
    }
}
