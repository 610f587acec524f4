//! The services that Debian's packages start by themselves. One that was never used is switched off, and one that was
//! is left alone. No file of theirs is deleted.

use crate::error::{CtlResult, says};
use crate::say;
use crate::setup::bundle::Bundle;
use crate::setup::files::{self, Access};
use crate::setup::host::{self, systemd};
use garden_client::etcd::EtcdClient;
use garden_config::EtcdConfig;
use proto::dcs::Keyspace;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// PostgreSQL gives objects that `initdb` has made lower numbers than this, and names their files by these numbers.
const FIRST_USER_OID: u32 = 16384;

/// How long Debian's etcd may take to count its keys.
const COUNT_LIMIT: Duration = Duration::from_secs(10);

/// The unused services.
#[derive(Debug, Default)]
pub struct Defaults {
    /// Each unit, and the ports that it holds.
    units: Vec<(&'static str, &'static [u16])>,
    clusters: Vec<Cluster>,
}

/// A line of `pg_lsclusters`.
#[derive(Debug)]
struct Cluster {
    version: String,
    name: String,
    port: u16,
    runs: bool,
    data_dir: PathBuf,
}

/// The newest major version of PostgreSQL whose server is installed.
pub fn newest_postgres() -> CtlResult<u32> {
    let dirs = files::entries("/usr/lib/postgresql")?;
    let version = |dir: &PathBuf| dir.file_name()?.to_str()?.parse().ok();
    let servers = dirs.iter().filter(|dir| dir.join("bin/postgres").exists());
    match servers.filter_map(version).max() {
        Some(version) => Ok(version),
        None => says(
            "there is no PostgreSQL in /usr/lib/postgresql",
            "install the package garden-host, which brings everything that a host needs",
        ),
    }
}

impl Defaults {
    /// Finds the unused services. Fails if PostgreSQL or etcd has data.
    pub async fn find(bundle: &Bundle, runs_etcd: bool) -> CtlResult<Self> {
        let mut found = Self::default();
        let starts_clusters = systemd::is_in_use("postgresql.service")?;
        for cluster in clusters()?
            .into_iter()
            .filter(|cluster| cluster.runs || starts_clusters)
        {
            if !is_unused(&cluster.data_dir)? {
                return says(
                    format!(
                        "PostgreSQL's cluster {}/{} has data",
                        cluster.version, cluster.name
                    ),
                    "nothing was changed. Use an empty host, or keep that data as docs/how-to/adopt-postgresql.md \
                     says. If nothing needs it, run `systemctl disable --now postgresql`",
                );
            }
            found.clusters.push(cluster);
        }
        if starts_clusters {
            found.units.push(("postgresql.service", &[]));
        }
        if systemd::is_in_use("etcd.service")? && is_etcd_unused().await? {
            found.units.push(("etcd.service", &[2379, 2380]));
        } else if runs_etcd {
            systemd::must_be_off("etcd.service", "it has keys or refuses to count them")?;
        }
        if runs_etcd {
            host::must_have(host::etcd::PROGRAM, "etcd-server")?;
        }
        let haproxy = files::read_if_there("/etc/haproxy/haproxy.cfg")?;
        if bundle.haproxy
            && haproxy.is_some_and(|text| !has_proxies(&text))
            && systemd::is_in_use("haproxy.service")?
        {
            found.units.push(("haproxy.service", &[]));
        }
        if bundle.pgbouncer && systemd::is_in_use("pgbouncer.service")? {
            match has_databases(&files::read("/etc/pgbouncer/pgbouncer.ini")?) {
                true => systemd::must_be_off("pgbouncer.service", "it has databases")?,
                false => found.units.push(("pgbouncer.service", &[6432])),
            }
        }
        Ok(found)
    }

    /// The ports that [`Self::switch_off`] frees.
    pub fn ports(&self) -> Vec<u16> {
        let running = self.clusters.iter().filter(|cluster| cluster.runs);
        let of_units = self
            .units
            .iter()
            .flat_map(|(_, ports)| ports.iter().copied());
        running
            .map(|cluster| cluster.port)
            .chain(of_units)
            .collect()
    }

    /// Stops the services, also for the next boot and the next upgrade of their packages.
    pub fn switch_off(&self) -> CtlResult<()> {
        for cluster in &self.clusters {
            let Cluster { version, name, .. } = cluster;
            let start = format!("/etc/postgresql/{version}/{name}/start.conf");
            files::write(start, "manual\n", Access::PUBLIC)?;
            if cluster.runs {
                systemd::demand("pg_ctlcluster", &[version, name, "stop"])?;
            }
        }
        for (unit, _) in &self.units {
            systemd::systemctl(&["disable", "--quiet", "--now", unit])?;
            say!("==> disabled Debian's unused {unit}");
        }
        Ok(())
    }
}

fn clusters() -> CtlResult<Vec<Cluster>> {
    if !files::exists("/usr/bin/pg_lsclusters")? {
        return Ok(Vec::new());
    }
    let cluster = |line: &str| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [version, name, port, status, _owner, data_dir, ..] => Ok(Cluster {
            version: (*version).to_owned(),
            name: (*name).to_owned(),
            port: port.parse().unwrap_or_default(),
            runs: status.starts_with("online"),
            data_dir: PathBuf::from(data_dir),
        }),
        _ => says(
            format!("pg_lsclusters has printed {line:?}"),
            "repair or remove that cluster",
        ),
    };
    systemd::demand("pg_lsclusters", &["--no-header"])?
        .lines()
        .map(cluster)
        .collect()
}

/// Whether the data directory is there, and has no database, table, sequence or tablespace but those of `initdb`.
fn is_unused(data_dir: &Path) -> CtlResult<bool> {
    let is_of_user = |path: &PathBuf| {
        let number = path
            .file_name()
            .and_then(|name| name.to_str()?.parse::<u32>().ok());
        number.is_some_and(|number| number >= FIRST_USER_OID)
    };
    let databases = files::entries(data_dir.join("base"))?;
    let mut all = [
        databases.clone(),
        files::entries(data_dir.join("pg_tblspc"))?,
    ]
    .concat();
    for database in &databases {
        all.extend(files::entries(database)?);
    }
    Ok(!databases.is_empty() && !all.iter().any(is_of_user))
}

/// Whether Debian's etcd is stopped, or runs alone and without keys.
async fn is_etcd_unused() -> CtlResult<bool> {
    if !systemd::runs("etcd.service")? {
        return Ok(true);
    }
    let config = EtcdConfig {
        endpoints: vec![String::from("http://127.0.0.1:2379")],
        ..EtcdConfig::default()
    };
    let etcd = EtcdClient::open(&config, Keyspace::new("", ""))?;
    Ok(matches!(etcd.count_all_keys(COUNT_LIMIT).await, Ok(0))
        && etcd
            .peers(COUNT_LIMIT)
            .await
            .is_ok_and(|peers| peers.len() == 1))
}

fn has_proxies(haproxy_cfg: &str) -> bool {
    let mut words = haproxy_cfg
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    words.any(|word| matches!(word, "frontend" | "listen"))
}

fn has_databases(pgbouncer_ini: &str) -> bool {
    let lines = pgbouncer_ini.lines().map(str::trim);
    let lines: Vec<&str> = lines
        .filter(|line| !line.is_empty() && !line.starts_with([';', '#']))
        .collect();
    lines.iter().any(|line| line.starts_with("%include"))
        || lines
            .windows(2)
            .any(|pair| matches!(pair, ["[databases]", next] if !next.starts_with('[')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_table_or_a_missing_volume_counts_as_data() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(!is_unused(dir.path()).expect("read"));
        files::make_dir(dir.path().join("base/5"), 0o700).expect("made");
        std::fs::write(dir.path().join("base/5/13390"), "").expect("written");
        assert!(is_unused(dir.path()).expect("read"));
        std::fs::write(dir.path().join("base/5/16384"), "").expect("written");
        assert!(!is_unused(dir.path()).expect("read"));
    }

    #[test]
    fn comments_are_no_configuration() {
        assert!(!has_databases(
            "[databases]\r\n;; app = host=a\r\n\r\n[users]\r\n"
        ));
        assert!(has_databases("[databases]\n; app\n* = host=a\n[users]\n"));
        assert!(!has_proxies("global\n\tlog x\n# listen a\n"));
        assert!(has_proxies("global\nlisten a\n"));
    }
}
