//! `/hosts`: what `gardenctl replace`, `add` and `rotate` tell the hosts, which they cannot log in to.

use super::{Key, Snapshot};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A machine with one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The member's name.
    pub name: String,
    /// An IP address without brackets, or a host name.
    pub address: String,
}

impl Host {
    /// The address as it is written in front of a port.
    pub fn in_url(&self) -> String {
        match self.address.contains(':') {
            true => format!("[{}]", self.address),
            false => self.address.clone(),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.in_url())
    }
}

/// The value of `/hosts`. It contains no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hosts {
    /// The hosts that have got a bundle after the cluster was created. They may not have joined yet.
    pub added: Vec<Host>,
    /// The hosts whose agents must not take part any more, the oldest first.
    pub replaced: Vec<Host>,
    /// The newest server certificate of each member, in PEM form.
    pub certificates: BTreeMap<String, String>,
    /// The members of etcd run on these hosts, so `etcd3.hosts` follows them.
    pub own_etcd: bool,
    /// The last replacement of secrets, which may be unfinished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
}

/// How far each host has come in `gardenctl rotate`. The sets have the names of members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// Distinguishes it from other rotations.
    pub id: String,
    /// When it was begun, in milliseconds since 1970.
    pub begun: i64,
    /// The hosts that accept both the former and the new secrets.
    pub prepared: BTreeSet<String>,
    /// The hosts are to use the new secrets. There is no way back from here.
    pub is_switching: bool,
    /// The hosts are to keep the former secrets.
    pub is_cancelled: bool,
    /// The hosts that have the new passphrase of the backups.
    pub has_passphrase: BTreeSet<String>,
    /// The dynamic configuration has got the new repository.
    pub has_moved_backups: bool,
    /// The hosts that use all new secrets.
    pub switched: BTreeSet<String>,
    /// The hosts that accept only the secrets in use.
    pub finished: BTreeSet<String>,
    /// Every host has finished.
    pub is_complete: bool,
}

impl Hosts {
    /// Reads the key. A missing key is an empty value.
    ///
    /// # Errors
    /// The value is not in this format.
    pub fn read(snapshot: &Snapshot) -> Result<Self, String> {
        match snapshot.entries.get(&Key::Hosts.to_string()) {
            Some(entry) => serde_json::from_str(&entry.value).map_err(|err| err.to_string()),
            None => Ok(Self::default()),
        }
    }
}
