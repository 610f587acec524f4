//! What a member tries on its own host for `doctor`: the logins of clients, the free space, and the archiver's error.
//!
//! A login reads one value, so it writes no WAL, and it uses an account that the proxy admits already.

use crate::postgres::observe::archiver;
use garden_client::disk;
use garden_client::pooler::Route;
use garden_client::postgres::ConnectError;
use garden_config::{AgentConfig, Credentials};
use garden_ctl::proxy::POOLER_USER;
use garden_report::rest::Published;
use garden_report::rest::host::{Disk, Host, Login, Proxy};
use proto::config::{ClusterConfig, host_and_port};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a login may take on a busy host. `doctor` waits for five seconds.
const LIMIT: Duration = Duration::from_secs(4);

/// Tries all at once.
pub(crate) async fn examine(config: &AgentConfig, published: &Published) -> Host {
    let mut logins = JoinSet::new();
    for (address, (proxy, user)) in proxies(config, &published.settings.cluster) {
        let (database, user) = (config.postgresql.database.clone(), user.clone());
        logins.spawn(async move {
            let route = Route {
                database: &database,
                user: &user,
            };
            let error = obstacle(route, &address)
                .await
                .unwrap_or_else(|err| Some(err.to_string()));
            Login {
                proxy,
                address,
                error,
            }
        });
    }
    let data_dir = config.postgresql.data_dir.clone();
    let archive_error = archiver::last_error(data_dir.clone());
    let (archive_error, disks) =
        tokio::join!(archive_error, disk::on_disk(move || disks(&data_dir).ok()));
    Host {
        logins: logins.join_all().await,
        disks: disks.flatten(),
        archive_error,
        outdated: garden_ctl::outdated_units(),
    }
}

/// Whether the server is a primary with room for a client. The superuser also gets one of the reserved connections.
const SERVES: &str = "NOT pg_catalog.pg_is_in_recovery() \
    AND (SELECT pg_catalog.count(*) FROM pg_catalog.pg_stat_get_activity(NULL) WHERE backend_type = 'client backend') \
    <= pg_catalog.current_setting('max_connections')::int - pg_catalog.current_setting('superuser_reserved_connections')::int";

/// What a client would meet at this address.
async fn obstacle(route: Route<'_>, address: &str) -> Result<Option<String>, ConnectError> {
    if route.holds(address, SERVES, LIMIT).await? {
        return Ok(None);
    }
    Ok(Some(String::from(match route.probe(address).await? {
        true => "all of max_connections are in use, so only superusers get a new session",
        false => "it leads to a standby",
    })))
}

/// The addresses that this member tries, each with its login.
fn proxies<'c>(
    config: &'c AgentConfig,
    cluster: &ClusterConfig,
) -> BTreeMap<String, (Proxy, &'c Credentials)> {
    let mut found = BTreeMap::new();
    // It has no primary that a proxy could find.
    if cluster.standby_cluster.is_some() {
        return found;
    }
    let (superuser, console) = (&config.postgresql.superuser, &config.pooler_authentication);
    // `join` puts the superuser into PgBouncer's file, and its console's user is no role of PostgreSQL.
    let has_joined = console.username.as_deref() == Some(POOLER_USER);
    let host = |address: &str| host_and_port(address).map(|(host, _)| host.to_owned());
    let own = host(&config.restapi.connect_address);
    for pooler in &cluster.poolers {
        let address = pooler.console.to_string();
        if has_joined && host(&address) == own {
            found.extend(
                pooler
                    .probe
                    .iter()
                    .map(|probe| (probe.to_string(), (Proxy::Haproxy, superuser))),
            );
        } else if !config.proxies.contains(&address) {
            continue;
        }
        found.insert(
            address,
            (
                Proxy::Pgbouncer,
                if has_joined { superuser } else { console },
            ),
        );
    }
    for address in &config.proxies {
        found
            .entry(address.clone())
            .or_insert((Proxy::Haproxy, superuser));
    }
    found
}

/// The file systems of the data directory, of `pg_wal` and of the tablespaces, also while PostgreSQL is stopped.
fn disks(data_dir: &Path) -> io::Result<Vec<Disk>> {
    let tablespaces = std::fs::read_dir(data_dir.join("pg_tblspc"))
        .into_iter()
        .flatten()
        .flatten();
    let places: [PathBuf; 2] = [data_dir.into(), data_dir.join("pg_wal")];
    let mut found = BTreeMap::new();
    for place in places
        .into_iter()
        .chain(tablespaces.map(|link| link.path()))
    {
        let device = match std::fs::metadata(&place) {
            // A member that is being cloned has no directory yet.
            Err(err) if err.kind() == io::ErrorKind::NotFound => continue,
            other => other?.dev(),
        };
        let space = nix::sys::statvfs::statvfs(&place)?;
        found.entry(device).or_insert(Disk {
            path: place.display().to_string(),
            free: space.blocks_available() * space.fragment_size(),
            total: space.blocks() * space.fragment_size(),
        });
    }
    Ok(found.into_values().collect())
}
