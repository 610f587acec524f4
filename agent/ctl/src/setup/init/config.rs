//! The configuration that `init` gives to the hosts.

use crate::proxy;
use crate::setup::bundle::{self, set};
use crate::setup::host::{CERTS, TUNING};
use crate::setup::kept::{Kept, Login, Record};
use garden_config::merge;
use proto::dcs::hosts::Host;
use serde_json::{Value, json};

/// The host's `patroni.yml`.
pub fn of_host(kept: &Kept, host: &Host, etcd: &[Host]) -> Value {
    let (record, password) = (&kept.record, |login| kept.passwords.get(&login));
    let (name, address) = (&record.name, host.in_url());
    let file = |name: &str| format!("{CERTS}/{name}");
    let login = |user: &str, login| json!({"username": user, "password": password(login), "sslmode": "verify-full", "sslrootcert": file("ca.crt")});
    let (rest, postgres) = match host.address.contains(':') {
        true => ("[::]:8008", "*:5432"),
        false => ("0.0.0.0:8008", "0.0.0.0:5432"),
    };
    let etcd: Vec<String> = etcd
        .iter()
        .map(|host| format!("{}:2379", host.in_url()))
        .collect();
    let mut config = json!({
        "scope": name,
        "name": host.name,
        "etcd3": {
            "hosts": etcd, "protocol": "https",
            "cacert": file("ca.crt"), "cert": file("client.crt"), "key": file("client.key"),
        },
        "restapi": {
            "listen": rest, "connect_address": format!("{address}:8008"),
            "authentication": {"username": "admin", "password": password(Login::Rest)},
            "certfile": file("server.crt"), "keyfile": file("server.key"), "cafile": file("ca.crt"),
            "verify_client": "optional",
        },
        "ctl": {"cacert": file("ca.crt"), "certfile": file("client.crt"), "keyfile": file("client.key")},
        "bootstrap": {
            "dcs": dynamic(record),
            "initdb": [{"encoding": "UTF8"}, {"locale": "C.UTF-8"}, "data-checksums"],
            "post_bootstrap": "sh -c 'psql -X -c \"CREATE EXTENSION IF NOT EXISTS pg_buffercache; \
                CREATE EXTENSION IF NOT EXISTS pg_prewarm; CREATE EXTENSION IF NOT EXISTS pg_stat_statements\" \"$0\"'",
        },
        "postgresql": {
            "listen": postgres, "connect_address": format!("{address}:5432"),
            "pgpass": format!("/var/lib/postgresql/.pgpass-{name}"),
            "custom_conf": TUNING,
            "authentication": {
                "superuser": login("postgres", Login::Superuser),
                "replication": login("replicator", Login::Replication),
            },
            "parameters": {"unix_socket_directories": "/var/run/postgresql"},
        },
        "garden": {
            "backup": record.backup.1,
            "pooler_authentication": {"username": proxy::POOLER_USER, "password": password(Login::Pooler)},
        },
    });
    if !record.notify.is_empty() {
        set(&mut config, "/garden", "notify", record.notify.clone());
    }
    if let Some(version) = record.postgres {
        bundle::use_postgres(&mut config, name, version);
    }
    if let Some(order) = &record.restore {
        restore_instead(&mut config, order);
    }
    config
}

/// Makes the first agent restore the cluster, instead of creating one.
fn restore_instead(config: &mut Value, order: &Value) {
    set(config, "/bootstrap", "method", "backup");
    set(config, "/bootstrap", "backup", order.clone());
    let mut unused = vec!["bootstrap.initdb", "bootstrap.post_bootstrap"];
    if order.get("staging").is_some() {
        // These would replace the settings that keep the copy's jobs off, and its libraries and time zone.
        unused.extend([
            "postgresql.custom_conf",
            "bootstrap.dcs.postgresql.parameters.shared_preload_libraries",
            "bootstrap.dcs.postgresql.parameters.timezone",
            "bootstrap.dcs.postgresql.parameters.default_text_search_config",
        ]);
    }
    if let Value::Object(document) = config {
        for path in unused {
            merge::set(document, &Vec::from_iter(path.split('.')), Value::Null);
        }
    }
}

/// The first dynamic configuration: what must be equal on all hosts, whatever their size.
fn dynamic(record: &Record) -> Value {
    let poolers: Vec<Value> = record
        .hosts
        .iter()
        .map(|host| proxy::pooler(&host.address))
        .collect();
    let reserved = proxy::reserved_connections(record.hosts.len());
    json!({
        "garden": {"backup": record.backup.0, "poolers": poolers},
        "postgresql": {
            "parameters": {
                "max_connections": 175 + reserved,
                "superuser_reserved_connections": reserved,
                "max_worker_processes": 16,
                // Each other host needs a slot and a sender, and a clone two more.
                "max_wal_senders": 10.max(2 * record.hosts.len() + 2),
                "max_replication_slots": 10.max(2 * record.hosts.len() + 2),
                "ssl": "on",
                "ssl_cert_file": format!("{CERTS}/server.crt"),
                "ssl_key_file": format!("{CERTS}/server.key"),
                "shared_preload_libraries": "pg_stat_statements",
                // Otherwise the view would keep the password of an `ALTER ROLE`.
                "pg_stat_statements.track_utility": "off",
                "log_lock_waits": "on",
                "log_temp_files": "100MB",
                "log_min_duration_statement": "5s",
                "log_parameter_max_length": 0,
                "log_line_prefix": "%m [%p] %q%u@%d ",
                "timezone": "UTC",
                "log_timezone": "UTC",
                "default_text_search_config": "pg_catalog.english",
            },
            // Clients come through HAProxy, which hides their addresses, so addresses would restrict nothing.
            "pg_hba": [
                "local all all peer",
                "hostnossl all,replication all all reject",
                "hostssl replication replicator all scram-sha-256",
                "hostssl all all all scram-sha-256",
            ],
        },
    })
}
