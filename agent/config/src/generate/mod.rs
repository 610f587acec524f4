//! The configuration template. `--generate-sample-config` writes it as it is, and `--generate-config` fills it in from
//! a running PostgreSQL.

pub mod dsn;

pub use crate::error::GenerateError;
pub use crate::placeholders::FIXME;

use super::effective::{CONTROLLED, Rule};
use super::env::{self, Captured};
use super::{merge, yaml};
use serde_json::{Map, Value, json};
use std::fs;
use std::io::{self, Write as _};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

/// `--generate-sample-config`.
///
/// # Errors
/// When the file cannot be written.
pub fn sample(output: Option<&Path>, environment: &Captured) -> Result<(), GenerateError> {
    write(output, template(environment))
}

/// Writes a configuration to a file, whose directories are created, or to stdout.
///
/// # Errors
/// When the file cannot be written.
pub fn write(output: Option<&Path>, doc: Map<String, Value>) -> Result<(), GenerateError> {
    let text = render(doc);
    let failed = |path: &Path| {
        let path = path.display().to_string();
        move |source| GenerateError::File { path, source }
    };
    let Some(path) = output else {
        let stdout = Path::new("stdout");
        return io::stdout()
            .lock()
            .write_all(text.as_bytes())
            .map_err(failed(stdout));
    };
    if let Some(parent) = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        fs::create_dir_all(parent).map_err(failed(parent))?;
    }
    write_private(path, &text).map_err(failed(path))
}

/// Creates the file with mode 0600, because it contains passwords.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(text.as_bytes())
}

/// The sample configuration, with the `PATRONI_*` variables applied.
pub fn template(environment: &Captured) -> Map<String, Value> {
    let address = first_address();
    let doc = json!({
        "scope": FIXME,
        "name": host_name(),
        "log": {
            "type": "plain", "level": "INFO", "traceback_level": "ERROR", "max_queue_size": 1000,
            "format": "%(asctime)s %(levelname)s: %(message)s",
        },
        "restapi": {
            "listen": format!("{address}:8008"), "connect_address": format!("{address}:8008"),
            "authentication": {"username": "admin", "password": FIXME},
        },
        "bootstrap": {"dcs": {
            "ttl": 30, "loop_wait": 10, "retry_timeout": 10,
            "postgresql": {
                "use_pg_rewind": true, "use_slots": true, "parameters": controlled_defaults(),
            },
        }},
        "postgresql": {
            "listen": format!("{address}:5432"), "connect_address": format!("{address}:5432"),
            "data_dir": FIXME, "bin_dir": bin_dir().unwrap_or_default(),
            "authentication": {
                "superuser": {"username": "postgres", "password": FIXME},
                "replication": {"username": "replicator", "password": FIXME},
                "rewind": {"username": "rewind_user", "password": FIXME},
            },
            "parameters": {"password_encryption": "scram-sha-256"},
            "pg_hba": [
                "host all all all scram-sha-256",
                "host replication replicator all scram-sha-256",
            ],
        },
        // The priority tags conflict with `nofailover` and `nosync`, so the sample has only the priorities.
        "tags": {
            "failover_priority": 1, "sync_priority": 1, "noloadbalance": false, "clonefrom": true,
            "nostream": false,
        },
    });
    let mut doc = match doc {
        Value::Object(doc) => doc,
        _ => Map::new(),
    };
    let (layer, _) = env::layer(environment);
    merge::patch(&mut doc, &layer);
    // The agent cannot start without a DCS section, so add a placeholder. Patroni's sample has none.
    if !super::validate::STORES
        .iter()
        .any(|kind| doc.contains_key(*kind))
    {
        doc.insert(String::from("etcd3"), json!({"hosts": [FIXME]}));
    }
    doc
}

fn controlled_defaults() -> Map<String, Value> {
    CONTROLLED
        .iter()
        .filter(|(name, _, rule)| *rule != Rule::Fixed && *name != "wal_keep_segments")
        // Its default depends on the version.
        .filter(|(name, _, _)| *name != "max_locks_per_transaction")
        .map(|(name, default, rule)| {
            let number = match rule {
                Rule::AtLeast(_) => default.parse::<i64>().ok(),
                _ => None,
            };
            (
                (*name).to_owned(),
                number.map_or_else(|| Value::from(*default), Value::from),
            )
        })
        .collect()
}

fn host_name() -> String {
    let name = nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok());
    name.unwrap_or_else(|| FIXME.to_owned())
}

/// The `bin` directory of the newest PostgreSQL on Debian and Ubuntu, which put only some of its programs in `PATH`.
fn bin_dir() -> Option<String> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?;
    let dirs = versions.flatten().filter_map(|entry| {
        let version: u32 = entry.file_name().to_str()?.parse().ok()?;
        let dir = entry.path().join("bin");
        dir.join("postgres").exists().then_some((version, dir))
    });
    let (_, dir) = dirs.max()?;
    Some(dir.display().to_string())
}

/// The first IPv4 address of this host's name, or 127.0.0.1.
fn first_address() -> String {
    let found = (host_name().as_str(), 0).to_socket_addrs().ok();
    let found = found.and_then(|mut all| all.find(|a| a.is_ipv4()).map(|a| a.ip()));
    match found {
        Some(IpAddr::V4(address)) if !address.is_loopback() => address.to_string(),
        _ => String::from("127.0.0.1"),
    }
}

/// The order of the sections in the generated file.
const ORDER: [&str; 18] = [
    "scope",
    "namespace",
    "name",
    "log",
    "restapi",
    "ctl",
    "citus",
    "consul",
    "etcd",
    "etcd3",
    "exhibitor",
    "kubernetes",
    "raft",
    "zookeeper",
    "bootstrap",
    "postgresql",
    "watchdog",
    "tags",
];

const BOOTSTRAP_COMMENT: &str = "\
# Read only while a new cluster is initialised. \"dcs\" becomes the dynamic configuration, which all
# members share; once the cluster exists, change it with \"gardenctl edit-config\", not here.
";

/// Formats the document as YAML, with a blank line before each section and a comment above `bootstrap`.
fn render(mut doc: Map<String, Value>) -> String {
    let mut text = String::new();
    let mut rest: Vec<String> = doc
        .keys()
        .filter(|k| !ORDER.contains(&k.as_str()))
        .cloned()
        .collect();
    rest.sort();
    for key in ORDER.into_iter().map(str::to_owned).chain(rest) {
        let Some(value) = doc.remove(&key) else {
            continue;
        };
        if value.is_object() {
            text.push('\n');
        }
        if key == "bootstrap" {
            text.push_str(BOOTSTRAP_COMMENT);
        }
        let section = Map::from_iter([(key, value)]);
        text.push_str(&yaml::to_string(&Value::Object(section)));
    }
    text
}

#[cfg(test)]
mod tests;
