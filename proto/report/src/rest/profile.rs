//! The response to `GET /garden/profile`: what a member would be like as the primary. It contains no secret.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The values in force on a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// PostgreSQL's parameters, and the agent's settings below `postgresql.`, by name.
    pub settings: BTreeMap<String, Setting>,
    /// Whether the server archives WAL as a primary.
    pub archives: bool,
    /// The line number and a digest of each rule in `pg_hba.conf`, in order.
    pub access_rules: Vec<(u32, String)>,
    /// The host names and addresses in the server's certificate; empty without TLS.
    pub certificate_names: BTreeSet<String>,
    /// When the certificates of PostgreSQL and of the agent's logins expire, in seconds since 1970, by setting.
    pub certificates: BTreeMap<String, u64>,
    /// What fails or returns wrong results on this member, with advice.
    pub defects: BTreeSet<String>,
    /// The output plugins in use that the installed PostgreSQL does not allow.
    pub forbidden_plugins: BTreeSet<String>,
    /// Some unlogged tables, which are empty after a change of leader.
    pub unlogged_tables: BTreeSet<String>,
    /// How many databases could not be examined.
    pub unchecked_databases: usize,
}

impl Profile {
    /// Reads a response. An older agent responds with another document, which gives `None`.
    pub fn parse(document: &serde_json::Value) -> Option<Self> {
        Self::deserialize(document.get("profile")?).ok()
    }
}

/// The value of a parameter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setting {
    /// The value as `SHOW` prints it. Free text may be a secret, so it is `#` and a digest.
    pub value: String,
    /// `ALTER SYSTEM` has set it, which is not replicated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub altered: bool,
    /// The next restart changes it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pending: bool,
}

/// A replication slot as `GET /garden` shows it. An older agent sends only the first four fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Slot {
    /// The slot's name.
    pub name: String,
    /// A consumer is connected.
    pub active: bool,
    /// The slot has been invalidated.
    pub lost: bool,
    /// The WAL that it retains.
    pub kept_bytes: Option<u64>,
    /// It is a logical slot.
    pub logical: bool,
    /// PostgreSQL synchronizes it to the standbys.
    pub failover: bool,
    temporary: bool,
    owner: Option<String>,
}

impl Slot {
    /// The slots in a response to `GET /garden`; `None` if the member has not reported them.
    pub fn all(report: &serde_json::Value) -> Option<Vec<Self>> {
        Vec::deserialize(report.get("slots")?).ok()
    }

    /// Whether it has this [`Owner`](proto::core::judge::slots::Owner).
    pub fn belongs_to(&self, owner: &str) -> bool {
        self.owner.as_deref() == Some(owner)
    }

    /// Whether a consumer could continue with it.
    pub fn is_usable(&self) -> bool {
        !self.lost && !self.temporary
    }
}
