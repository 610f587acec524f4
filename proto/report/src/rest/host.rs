//! The response to `GET /garden/host`: what only a member can try on its own host.

use serde::{Deserialize, Serialize};

/// A program between the clients and the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Proxy {
    /// HAProxy, or another address that leads to the primary.
    #[serde(rename = "haproxy")]
    Haproxy,
    /// PgBouncer.
    #[serde(rename = "pgbouncer")]
    Pgbouncer,
}

/// One login through a proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// What is at the address.
    pub proxy: Proxy,
    /// Host and port.
    pub address: String,
    /// Why it has not reached a primary.
    pub error: Option<String>,
}

/// A file system that PostgreSQL writes to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// A directory on it.
    pub path: String,
    /// The bytes that the agent's user can still write.
    pub free: u64,
    /// Its size in bytes.
    pub total: u64,
}

/// A systemd unit whose processes run a program or a library that was replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outdated {
    /// The unit.
    pub unit: String,
    /// The replaced files.
    pub files: Vec<String>,
    /// For how many seconds the unit is known to be outdated.
    pub seconds: u64,
}

/// What a member has found on its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    /// The logins through the proxies that this member checks.
    pub logins: Vec<Login>,
    /// The file systems of the data directory, of `pg_wal` and of the tablespaces; `None` if one does not respond.
    pub disks: Option<Vec<Disk>>,
    /// What a failing `archive_command` has said, with secrets masked.
    pub archive_error: Option<String>,
    /// The outdated units, or why they are unknown; `None` on a host without `garden-follow.service`.
    pub outdated: Option<Result<Vec<Outdated>, String>>,
}

impl Host {
    /// Reads a response. An older agent responds with another document, which gives `None`.
    pub fn parse(document: &serde_json::Value) -> Option<Self> {
        Self::deserialize(document.get("host")?).ok()
    }
}
