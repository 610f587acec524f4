//! The directory that `init` writes, and that the owner keeps off the hosts. With the repository, it is enough to bring
//! the cluster back.
//!
//! Each secret has a file of its own, which is replaced atomically. So the directory can be used after any interruption.

use super::authority::{Authority, Names, secret};
use super::bundle::Bundle;
use super::files::{self, Access};
use super::host::ETC;
use super::{make_certs, names};
use crate::error::{CtlResult, says};
use proto::dcs::hosts::Host;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The file with the [`Record`].
pub const RECORD: &str = "init.json";

/// The file with the passphrase of the backups, here and on the hosts.
pub const PASSPHRASE: &str = "backup.passphrase";

/// A login that `init` has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Login {
    /// PostgreSQL's superuser.
    Superuser,
    /// The role of the standbys.
    Replication,
    /// The REST API.
    Rest,
    /// PgBouncer's console.
    Pooler,
}

impl Login {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Superuser, Self::Replication, Self::Rest, Self::Pooler];

    /// The file with its password.
    pub fn file(self) -> &'static str {
        match self {
            Self::Superuser => "postgres.password",
            Self::Replication => "replication.password",
            Self::Rest => "restapi.password",
            Self::Pooler => "pooler.password",
        }
    }

    /// The JSON pointer of its section in `patroni.yml`.
    pub fn section(self) -> &'static str {
        match self {
            Self::Superuser => "/postgresql/authentication/superuser",
            Self::Replication => "/postgresql/authentication/replication",
            Self::Rest => "/restapi/authentication",
            Self::Pooler => "/garden/pooler_authentication",
        }
    }
}

/// What `init` was told.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The name of the cluster.
    pub name: String,
    /// The hosts of the last `init`. `add` and `replace` do not change them.
    pub hosts: Vec<Host>,
    /// The names of `--also`. The file `also` has those that were added later, too.
    pub also: Names,
    /// The value of `--postgres`.
    pub postgres: Option<u32>,
    /// `garden.backup` in the dynamic configuration, and in each member's file.
    pub backup: (Value, Value),
    /// `garden.notify` in each member's file.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub notify: Map<String, Value>,
    /// `bootstrap.backup`, if the last `init` was a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Value>,
    /// This `init` has made the secrets for its restore, so they are not those of the lost cluster.
    #[serde(skip)]
    pub has_new_secrets: bool,
}

impl Record {
    /// The names of the files in `/etc/garden-agent` that `garden.backup` uses.
    fn files(&self) -> impl Iterator<Item = &str> {
        let own = &self.backup.1;
        let s3 = own.get("s3").and_then(Value::as_object);
        let paths = s3.into_iter().flat_map(Map::values);
        let paths = paths.chain(own.get("passphrase_file"));
        paths.filter_map(|path| path.as_str()?.strip_prefix(ETC)?.strip_prefix('/'))
    }
}

/// The content of the directory, without the authority.
#[derive(Clone)]
pub struct Kept {
    /// Where it is.
    pub dir: PathBuf,
    /// What `init` was told.
    pub record: Record,
    /// The passphrase and the files for S3, by their names.
    pub files: BTreeMap<String, String>,
    /// The passwords. Version 0.6.0 has kept only the superuser's.
    pub passwords: BTreeMap<Login, String>,
}

impl Kept {
    /// Reads the directory. What version 0.6.0 has put only into the bundles is taken from one, if there still is one.
    pub fn read(dir: &Path) -> CtlResult<Self> {
        let dir = std::path::absolute(dir).map_err(files::failed("use", dir))?;
        let Some(record) = Self::record_in(&dir)? else {
            return says(
                format!("{} has no {RECORD}", dir.display()),
                "name the directory that `gardenctl init` has written",
            );
        };
        let bundles = bundles(&dir)?;
        let bundle = bundles.iter().find_map(|path| Bundle::read(path).ok());
        let line = |name: &str| -> CtlResult<Option<String>> {
            let text = files::read_if_there(dir.join(name))?;
            let text = text.map(|text| text.trim().replace("\r\n", "\n"));
            Ok(text.filter(|text| !text.is_empty()))
        };
        let (mut found, mut passwords) = (BTreeMap::new(), BTreeMap::new());
        for name in record.files().filter(|name| names::is_plain(name)) {
            let bundled = || bundle.as_ref()?.files.get(name).cloned();
            let text = line(name)?.map(|text| text + "\n").or_else(bundled);
            found.extend(text.map(|text| (name.to_owned(), text)));
        }
        for login in Login::ALL {
            let pointer = format!("{}/password", login.section());
            let bundled = || Some(bundle.as_ref()?.text(&pointer)?.to_owned());
            passwords.extend(line(login.file())?.or_else(bundled).map(|it| (login, it)));
        }
        Ok(Self {
            dir,
            record,
            files: found,
            passwords,
        })
    }

    /// The record in a directory; `None` if it has none.
    pub fn record_in(dir: &Path) -> CtlResult<Option<Record>> {
        let path = dir.join(RECORD);
        let read = files::read_if_there(&path)?.map(|text| serde_json::from_str::<Record>(&text));
        match read.transpose() {
            Ok(record) if record.iter().all(|it| names::is_plain(&it.name)) => Ok(record),
            _ => says(
                format!("{} is damaged", path.display()),
                "use another copy of the directory",
            ),
        }
    }

    /// The authority. Fails if the directory lacks it: none is ever made here.
    pub fn authority(&self) -> CtlResult<Authority> {
        let read = |name: &str| match files::read_if_there(self.dir.join(name))? {
            Some(text) => Ok(text),
            None => says(
                format!("{} has no {name}", self.dir.display()),
                format!(
                    "put that file back. If all hosts are lost, too, `gardenctl init --passphrase-file {} --dir NEW` restores under a new authority",
                    self.dir.join(PASSPHRASE).display()
                ),
            ),
        };
        Authority::load(read("ca.crt")?, &read("ca.key")?)
    }

    /// The further names under which applications reach the cluster.
    pub fn also(&self) -> CtlResult<Names> {
        let text = files::read_if_there(self.dir.join(make_certs::ALSO))?.unwrap_or_default();
        let added = text.split_whitespace().map(names::address);
        added
            .chain(self.record.also.iter().cloned().map(Ok))
            .collect()
    }

    /// Fails unless there is a repository, with all that is needed to read it.
    pub fn must_open_backups(&self) -> CtlResult<()> {
        let dir = self.dir.display();
        if self.record.backup.0.get("repository").is_none() {
            return says(
                format!("{dir} names no repository of backups"),
                "name it with --backup",
            );
        }
        match self
            .record
            .files()
            .find(|name| !self.files.contains_key(*name))
        {
            Some(PASSPHRASE) => says(
                format!("{dir} has no {PASSPHRASE}"),
                "put that file back. Each host has a copy in /etc/garden-agent",
            ),
            Some(name) => says(
                format!("{dir} has no {name}"),
                "name the files for S3 with --s3-key-file, --s3-secret-file and --s3-ca-file",
            ),
            None => Ok(()),
        }
    }

    /// Makes the passwords that are missing.
    pub fn complete_passwords(&mut self) -> CtlResult<()> {
        for login in Login::ALL {
            let new = secret()?;
            self.passwords.entry(login).or_insert(new);
        }
        Ok(())
    }

    /// Writes all files that differ, the record last.
    pub fn write(&self) -> CtlResult<()> {
        let passwords = self.passwords.iter();
        let passwords = passwords.map(|(login, text)| (login.file(), format!("{text}\n")));
        let others = self
            .files
            .iter()
            .map(|(name, text)| (&**name, text.clone()));
        let record = (RECORD, format!("{:#}\n", serde_json::json!(self.record)));
        for (name, text) in passwords.chain(others).chain([record]) {
            let path = self.dir.join(name);
            if files::read_if_there(&path)?.as_ref() != Some(&text) {
                files::write(path, text, Access::PRIVATE)?;
            }
        }
        Ok(())
    }
}

/// The paths of the bundles in a directory.
pub fn bundles(dir: &Path) -> CtlResult<Vec<PathBuf>> {
    let mut paths = files::entries(dir)?;
    paths.retain(|path| path.extension().is_some_and(|kind| kind == "bundle"));
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_of_a_release_opens_whole() {
        let release =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/offline/stored/94ee1563");
        for dir in ["init", "init_s3"].map(|name| release.join(name)) {
            let kept = Kept::read(&dir).expect("read");
            let stored: Value =
                serde_json::from_str(&files::read(dir.join(RECORD)).expect("read")).expect("JSON");
            assert_eq!(serde_json::json!(kept.record), stored);
            assert_eq!(kept.passwords.len(), Login::ALL.len());
            kept.must_open_backups().expect("complete");
        }
    }
}
