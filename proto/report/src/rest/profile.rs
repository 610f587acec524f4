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
    /// When those certificates began to be valid. An older agent sends none.
    pub certificates_since: BTreeMap<String, u64>,
    /// What fails or returns wrong results on this member, with advice.
    pub defects: BTreeSet<String>,
    /// The output plugins in use that the installed PostgreSQL does not allow.
    pub forbidden_plugins: BTreeSet<String>,
    /// Some unlogged tables, which are empty after a change of leader.
    pub unlogged_tables: BTreeSet<String>,
    /// How many databases could not be examined.
    pub unchecked_databases: usize,
    /// For how many of those there was no time. A request with `max_age` continues with them.
    pub pending_databases: usize,
    /// PostgreSQL's error for some of the unchecked databases, by name. It is not for open routes.
    pub refusals: BTreeMap<String, String>,
    /// The parameters in the files that no loaded library defines, such as `app.jwt_secret`. An older agent sends none.
    pub custom_settings: Option<BTreeMap<String, Setting>>,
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
