//! The file that takes the new secrets to one host.

use crate::error::{CtlResult, says};
use crate::setup::authority::{FILES, fingerprint, is_random};
use crate::setup::files::{self, Access};
use crate::setup::kept::Login;
use proto::dcs::hosts::Host;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// Where a host keeps its file from `prepare` to `finish`.
pub const STAGED: &str = "/etc/garden-agent/rotation.json";

/// The version of the format.
pub const FORMAT: u32 = 1;

/// The content of the file. It holds secrets, so it cannot be printed.
#[derive(Clone, Serialize, Deserialize)]
pub struct Change {
    /// [`FORMAT`].
    pub garden_rotation: u32,
    /// The same in the files of all hosts.
    pub id: String,
    /// When `rotate begin` has made the secrets, in milliseconds since 1970.
    pub begun: i64,
    /// The name of the cluster.
    pub scope: String,
    /// The host that the file is for.
    pub host: Host,
    /// All hosts that have got a file.
    pub hosts: Vec<Host>,
    /// The `ca.crt` that the kept directory had.
    pub former_authority: Option<String>,
    /// The [`fingerprint`] of the passphrase that it had.
    pub former_passphrase: Option<String>,
    /// The directory `certs`. Empty if the authority stays.
    pub certs: BTreeMap<String, String>,
    /// The passwords, by their files in the kept directory. Empty if they stay.
    pub passwords: BTreeMap<String, String>,
    /// `None` if the passphrase stays.
    pub backups: Option<Backups>,
}

/// A new passphrase, which needs a new repository.
#[derive(Clone, Serialize, Deserialize)]
pub struct Backups {
    /// The passphrase.
    pub passphrase: String,
    /// The value of `garden.backup.repository`.
    pub repository: String,
}

impl Change {
    /// Reads and checks a file. An error never quotes it.
    pub fn read(path: &Path) -> CtlResult<Self> {
        match serde_json::from_str::<Self>(&files::read(path)?) {
            Ok(change) if change.is_sound() => Ok(change),
            _ => says(
                format!(
                    "{} is not a complete file of this version's `gardenctl rotate begin`",
                    path.display()
                ),
                "copy this host's file NAME.rotation again",
            ),
        }
    }

    /// This host's file, if it has prepared this rotation.
    pub fn staged(id: &str) -> CtlResult<Option<Self>> {
        let change = files::exists(STAGED)?.then(|| Self::read(Path::new(STAGED)));
        Ok(change.transpose()?.filter(|change| change.id == id))
    }

    fn is_sound(&self) -> bool {
        let has_certs = FILES.iter().all(|file| self.certs.contains_key(*file));
        let has_password = |login: &Login| self.password(*login).is_some_and(is_random);
        self.garden_rotation == FORMAT
            && is_random(&self.id)
            && (self.certs.is_empty() || has_certs)
            && (self.passwords.is_empty() || Login::ALL.iter().all(has_password))
            && self.backups.iter().all(|it| is_random(&it.passphrase))
    }

    /// Writes the file, readable only by this user.
    pub fn write(&self, path: &Path) -> CtlResult<()> {
        let text = format!("{:#}\n", serde_json::json!(self));
        files::write(path, text, Access::PRIVATE)
    }

    /// The new `ca.crt`; `None` if the authority stays.
    pub fn authority(&self) -> Option<&str> {
        self.certs.get("ca.crt").map(String::as_str)
    }

    /// A new password; `None` if the passwords stay.
    pub fn password(&self, login: Login) -> Option<&str> {
        self.passwords.get(login.file()).map(String::as_str)
    }
}

/// Fails between `prepare` and `finish`, when this host has two sets of secrets.
pub fn must_not_be_staged() -> CtlResult<()> {
    match files::exists(STAGED)? {
        true => says(
            "this host's secrets are being replaced",
            "nothing was changed. Complete that with `gardenctl rotate switch` and `finish` first",
        ),
        false => Ok(()),
    }
}

/// What the last `finish` prints, and `end` asks for. It tells the directory which secrets the hosts use.
pub fn receipt(id: &str, is_cancelled: bool) -> String {
    let sum = fingerprint(&format!("{id} {is_cancelled}"));
    sum.chars().take(8).collect()
}
