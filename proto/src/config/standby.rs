//! `standby_cluster`: a cluster that replicates from another cluster.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// `standby_cluster`, when it is active.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCluster {
    /// Remote primary; may list several hosts.
    pub host: Option<String>,
    /// The port of the remote primary.
    pub port: Option<String>,
    /// Slot on the remote side.
    pub primary_slot_name: Option<String>,
    /// Overrides the same setting in the member's `recovery_conf`.
    pub restore_command: Option<String>,
    /// Overrides the same setting in the member's `recovery_conf`.
    pub archive_cleanup_command: Option<String>,
    /// The replay delay, which applies to the standby leader only.
    pub recovery_min_apply_delay: Option<String>,
    /// Methods by which the standby leader is created.
    pub create_replica_methods: Option<Vec<String>>,
}

impl StandbyCluster {
    /// Whether `host` and `port` list this server. A single port applies to all hosts.
    pub fn names_server(&self, host: &str, port: u16) -> bool {
        let hosts = self.host.as_deref().unwrap_or_default().split(',');
        let ports = self.port.as_deref().unwrap_or("5432").split(',').cycle();
        let mut servers = hosts.zip(ports);
        servers.any(|(its, at)| {
            its.trim().trim_matches(['[', ']']) == host && at.trim().parse() == Ok(port)
        })
    }

    pub(super) fn parse(value: &Value) -> Option<Self> {
        let map = value.as_object()?;
        let text = |key: &str| match map.get(key)? {
            Value::String(s) if !s.is_empty() => Some(s.clone()),
            Value::Number(n) if n.as_i64() != Some(0) => Some(n.to_string()),
            _ => None,
        };
        let methods = map
            .get("create_replica_methods")
            .and_then(Value::as_array)
            .map(|list| {
                list.iter()
                    .filter_map(|m| m.as_str().map(str::to_owned))
                    .collect()
            });
        let read = Self {
            host: text("host"),
            port: text("port"),
            primary_slot_name: text("primary_slot_name"),
            restore_command: text("restore_command"),
            archive_cleanup_command: text("archive_cleanup_command"),
            recovery_min_apply_delay: text("recovery_min_apply_delay"),
            create_replica_methods: methods,
        };
        let active = read.host.is_some() || read.port.is_some() || read.restore_command.is_some();
        active.then_some(read)
    }
}
