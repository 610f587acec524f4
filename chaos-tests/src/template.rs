//! The configuration files of the members: ordinary Patroni YAML, as for three machines.

use crate::ports::{Ports, address};
use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Name of the cluster.
pub const SCOPE: &str = "garden";
/// The superuser.
pub const SUPERUSER: &str = "postgres";
/// Password of [`SUPERUSER`].
pub const SUPERUSER_PASSWORD: &str = "superuser-secret";
/// The user of the REST API.
pub const REST_USER: &str = "operator";
/// Password of [`REST_USER`].
pub const REST_PASSWORD: &str = "rest-secret";
/// The header with those two.
pub const REST_LOGIN: &str = "Authorization: Basic b3BlcmF0b3I6cmVzdC1zZWNyZXQ=\r\n";

/// The settings that differ between clusters.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `bootstrap.dcs.ttl` in seconds.
    pub ttl: u64,
    /// `bootstrap.dcs.loop_wait` in seconds.
    pub loop_wait: u64,
    /// `bootstrap.dcs.retry_timeout` in seconds.
    pub retry_timeout: u64,
    /// `bootstrap.dcs.synchronous_mode`: `true`, `false` or `"quorum"`.
    pub synchronous_mode: Value,
    /// Whether `bootstrap.dcs` has only what `dynamic` adds. The fields above then say what to expect.
    pub bare: bool,
    /// Changes to `bootstrap.dcs`.
    pub dynamic: Value,
    /// Changes to the files of all members.
    pub local: Value,
    /// Changes to the file of one member, by its index. They are applied last.
    pub nodes: BTreeMap<u16, Value>,
    /// Uses the section `etcd`, with which Patroni keeps the cluster in etcd's v2 store.
    pub old_store: bool,
    /// The REST API has a password, without which `doctor` fails.
    pub rest_password: bool,
}

impl Default for Settings {
    /// Patroni's defaults with synchronous replication, so that no acknowledged row can be lost. It is not strict.
    fn default() -> Self {
        Self {
            ttl: 30,
            loop_wait: 10,
            retry_timeout: 10,
            synchronous_mode: Value::Bool(true),
            bare: false,
            dynamic: Value::Null,
            local: Value::Null,
            nodes: BTreeMap::new(),
            old_store: false,
            rest_password: true,
        }
    }
}

/// The text of one member's file.
///
/// # Errors
/// When a change contains a value that YAML does not allow.
pub fn node_yaml(
    settings: &Settings,
    ports: &Ports,
    (index, etcds): (u16, u16),
    dir: &Path,
    bin_dir: &Path,
) -> Result<String> {
    let name = format!("node{}", index + 1);
    let rest = address(ports.rest + index);
    let hosts = (0..etcds).map(|etcd| Value::from(address(ports.etcd + etcd)));
    let mut node = json!({
        "scope": SCOPE,
        "namespace": "/service",
        "name": name,
        "restapi": { "listen": rest, "connect_address": rest },
                "bootstrap": {
            "dcs": dynamic(settings),
            "initdb": [{ "encoding": "UTF8" }, { "locale": "C.UTF-8" }, "data-checksums"],
        },
        "postgresql": postgresql(ports.postgres + index, dir, bin_dir),
        "tags": { "nofailover": false, "noloadbalance": false, "clonefrom": false },
    });
    let section = if settings.old_store { "etcd" } else { "etcd3" };
    node[section] = json!({ "hosts": hosts.collect::<Vec<_>>() });
    if settings.rest_password {
        node["restapi"]["authentication"] =
            json!({"username": REST_USER, "password": REST_PASSWORD});
    }
    overlay(&mut node, &settings.local);
    overlay(
        &mut node,
        settings.nodes.get(&index).unwrap_or(&Value::Null),
    );
    serde_norway::to_string(&node).context("write the YAML of a node")
}

fn dynamic(settings: &Settings) -> Value {
    let mut dcs = json!({
        "ttl": settings.ttl,
        "loop_wait": settings.loop_wait,
        "retry_timeout": settings.retry_timeout,
        "maximum_lag_on_failover": 1_048_576,
        "synchronous_mode": settings.synchronous_mode,
        "synchronous_mode_strict": false,
        "postgresql": {
            "use_pg_rewind": true,
            "use_slots": true,
            "parameters": { "max_connections": 50, "wal_keep_size": "128MB", "hot_standby": "on" },
        },
    });
    if settings.bare {
        dcs = json!({});
    }
    overlay(&mut dcs, &settings.dynamic);
    dcs
}

fn postgresql(port: u16, dir: &Path, bin_dir: &Path) -> Value {
    let address = address(port);
    json!({
        "listen": address,
        "connect_address": address,
        "data_dir": dir.join("data"),
        "bin_dir": bin_dir,
        "pgpass": dir.join("pgpass"),
        "authentication": {
            "superuser": { "username": SUPERUSER, "password": SUPERUSER_PASSWORD },
            "replication": { "username": "replicator", "password": "replicator-secret" },
            "rewind": { "username": "rewind_user", "password": "rewind-secret" },
        },
        "parameters": { "unix_socket_directories": dir, "shared_buffers": "64MB" },
        "pg_hba": [
            "local all all trust",
            "host replication replicator 127.0.0.1/32 scram-sha-256",
            "host all all 127.0.0.1/32 scram-sha-256",
        ],
    })
}

/// Applies a change. Mappings are merged, other values are replaced, and null changes nothing.
pub fn overlay(onto: &mut Value, from: &Value) {
    match (onto, from) {
        (_, Value::Null) => {}
        (Value::Object(onto), Value::Object(from)) => {
            for (key, value) in from {
                overlay(
                    onto.entry(key.clone()).or_insert(Value::Object(Map::new())),
                    value,
                );
            }
        }
        (onto, from) => *onto = from.clone(),
    }
}
