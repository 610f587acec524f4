//! A bundle: one private file with everything that a host needs to join.

use super::authority::FILES;
use super::files::{self, Access};
use super::names;
use crate::error::{CtlResult, says};
use proto::dcs::hosts::Host;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// The version of the format. It changes only if an older `join` would misread the file.
pub const FORMAT: u32 = 1;

/// The same for a bundle that restores the cluster.
pub const RESTORE_FORMAT: u32 = 2;

/// The beginning of such a bundle's origin.
const RESTORE: &str = "restore ";

/// The content of a bundle. It holds secrets, so it cannot be printed.
#[derive(Clone, Serialize, Deserialize)]
pub struct Bundle {
    /// `FORMAT` or `RESTORE_FORMAT`.
    pub garden_bundle: u32,
    /// The host that it is for.
    pub host: Host,
    /// Why it was written. Repeating the command that wrote it gives the same text.
    pub origin: String,
    /// All hosts at that time, for HAProxy.
    pub hosts: Vec<Host>,
    /// The host's part in etcd.
    pub etcd: Etcd,
    /// The host runs HAProxy.
    pub haproxy: bool,
    /// The host runs PgBouncer.
    pub pgbouncer: bool,
    /// The content of `patroni.yml`. Without `postgresql.bin_dir`, the host uses its newest PostgreSQL.
    pub config: Value,
    /// The directory `certs`. Empty in a cluster without TLS.
    pub certs: BTreeMap<String, String>,
    /// Further files that the configuration names, by their names in `/etc/garden-agent`.
    pub files: BTreeMap<String, String>,
    /// In a restore: the authority and the passwords are not meant to be those of the lost cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_new_secrets: bool,
}

/// A host's part in etcd.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Etcd {
    /// The host is one of the first members.
    Founder {
        /// The first members.
        members: Vec<Host>,
        /// Keeps this etcd apart from an earlier one at the same addresses.
        token: String,
    },
    /// The host becomes a member if etcd lacks one.
    IfNeeded,
    /// etcd runs on other machines.
    Elsewhere,
}

impl Bundle {
    /// Reads and checks a bundle. An error never quotes the file.
    pub fn read(path: &Path) -> CtlResult<Self> {
        Self::parse(&files::read(path)?, path)
    }

    /// [`Self::read`] for the content of the file at `path`.
    pub fn parse(text: &str, path: &Path) -> CtlResult<Self> {
        let document: Value = serde_json::from_str(text).unwrap_or_default();
        let format = document.get("garden_bundle").and_then(Value::as_u64);
        if format.is_some_and(|format| format > u64::from(RESTORE_FORMAT)) {
            return says(
                format!("{} is from a newer version of gardenctl", path.display()),
                "install the package that the other hosts have",
            );
        }
        match serde_json::from_value::<Self>(document) {
            Ok(bundle) if bundle.is_sound() => Ok(bundle),
            _ => says(
                format!("{} is not a complete bundle", path.display()),
                "copy the file that `gardenctl init`, `replace` or `add` has written again",
            ),
        }
    }

    /// Whether the names are safe in paths and configuration files.
    fn is_sound(&self) -> bool {
        let has_all_certs = self.certs.len() == FILES.len()
            && FILES.iter().all(|file| self.certs.contains_key(*file));
        // The reader of lists alone would accept blanks and commas around the name and the address.
        names::is_plain(&self.host.name)
            && names::ip(&self.host).is_some()
            && names::new_hosts(&self.host.to_string()).is_ok()
            && self.config.get("postgresql").is_some_and(Value::is_object)
            && names::is_plain(self.scope())
            && (has_all_certs || self.certs.is_empty())
            && self
                .files
                .keys()
                .all(|name| name.split('/').all(names::is_plain))
    }

    /// Writes the bundle, readable only by this user.
    pub fn write(&self, path: &Path) -> CtlResult<()> {
        files::write(
            path,
            format!("{:#}\n", serde_json::json!(self)),
            Access::PRIVATE,
        )
    }

    /// The origin of the bundles of one restore. It differs from that of every earlier host, because etcd's token does.
    pub fn origin_of_restore(token: &str) -> String {
        format!("{RESTORE}{token:.8}")
    }

    /// Whether its hosts restore the cluster from the backups.
    pub fn restores(&self) -> bool {
        self.origin.starts_with(RESTORE)
    }

    /// Whether it is for one of the cluster's first hosts, which join in any order.
    pub fn is_first(&self) -> bool {
        self.origin == "init" || self.restores()
    }

    /// The name of the cluster.
    pub fn scope(&self) -> &str {
        self.text("/scope").unwrap_or_default()
    }

    /// A text in the configuration, by its JSON pointer.
    pub fn text(&self, pointer: &str) -> Option<&str> {
        self.config.pointer(pointer)?.as_str()
    }
}

/// Sets a key in a section of a configuration, if that section exists. `section` is a JSON pointer.
pub fn set(config: &mut Value, section: &str, key: &str, value: impl Into<Value>) {
    if let Some(Value::Object(section)) = config.pointer_mut(section) {
        section.insert(key.to_owned(), value.into());
    }
}

/// Makes each path below the directory `from` in a configuration lead below `to`.
pub fn move_paths(config: &mut Value, from: &str, to: &str) {
    match config {
        Value::String(text) => *text = text.replace(&format!("{from}/"), &format!("{to}/")),
        Value::Array(items) => items.iter_mut().for_each(|it| move_paths(it, from, to)),
        Value::Object(keys) => keys.values_mut().for_each(|it| move_paths(it, from, to)),
        _ => {}
    }
}

/// Names the programs and the data directory of a major version, in Debian's layout.
pub fn use_postgres(config: &mut Value, scope: &str, version: u32) {
    set(
        config,
        "/postgresql",
        "bin_dir",
        format!("/usr/lib/postgresql/{version}/bin"),
    );
    set(
        config,
        "/postgresql",
        "data_dir",
        format!("/var/lib/postgresql/{version}/{scope}"),
    );
}

/// Sets `etcd3.hosts` to these `host:port`, with the scheme that the former entries have. Returns the entries, or `None`
/// if the configuration has no such key.
pub fn set_etcd_hosts(config: &mut Value, hosts: &[String]) -> Option<Vec<String>> {
    let entry = config.pointer_mut("/etcd3/hosts")?;
    let former = entry.to_string();
    let scheme = ["https://", "http://"]
        .into_iter()
        .find(|scheme| former.contains(scheme));
    let with_scheme = |host| format!("{}{host}", scheme.unwrap_or_default());
    let hosts: Vec<String> = hosts.iter().map(with_scheme).collect();
    *entry = hosts.clone().into();
    Some(hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bundle_of_a_release_opens_whole() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../tests/offline/stored/94ee1563/init/node1.bundle");
        let stored: Value = serde_json::from_str(&files::read(&path).expect("read")).expect("JSON");
        let read = serde_json::json!(Bundle::read(&path).expect("a bundle"));
        for (name, value) in stored.as_object().expect("an object") {
            assert!(read[name] == *value, "{name}");
        }
        let dynamic = read["config"]["bootstrap"]["dcs"]
            .as_object()
            .expect("an object");
        assert!(garden_config::dynamic::problems(dynamic).is_empty());
        assert!(garden_config::dynamic::unknown(dynamic).is_empty());
    }
}
