//! The paths that depend on PostgreSQL's major version, and what `gardenctl upgrade` and `gardenctl restore` leave in
//! `DATA_DIR.garden` to amend the local configuration. The agent may not write its own configuration files.

use super::error::ConfigError;
use super::types::{AgentConfig, PostgresConfig, ReplicaMethod};
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The file with a [`Move`].
pub const MOVE_FILE: &str = "moved.json";

/// The file with a member's part in an upgrade or a restore. It exists until `--finish`.
pub const PROCEDURE_FILE: &str = "procedure.json";

/// The file with a member's copy of `/backup_token`.
pub const BACKUP_TOKEN_FILE: &str = "backup_token.json";

/// The file that exists while another cluster writes to the member's repository.
pub const BACKUP_READER_FILE: &str = "backup_reader";

/// Contains the name of the last file that could not be archived and, in the next line, the error.
pub const ARCHIVE_ERROR_FILE: &str = "archive_error";

/// The directory with the files that a member's next clone must have instead of the leader's.
pub const OWN_FILES: &str = "own_files";

/// What may precede the version in the name of a directory.
const PREFIXES: [&str; 7] = [
    "",
    "pg",
    "pgsql",
    "pgdata",
    "postgres",
    "postgresql",
    "data",
];

/// `path` with `.suffix` after its last component.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.components().collect::<PathBuf>().into_os_string();
    name.push(format!(".{suffix}"));
    name.into()
}

/// The path of `name` in `DATA_DIR.garden`.
pub fn beside(data_dir: &Path, name: &str) -> PathBuf {
    with_suffix(data_dir, "garden").join(name)
}

/// Why `path` can be neither written nor created, and what to do.
pub fn not_writable(path: &Path) -> Option<String> {
    let existing = path.ancestors().find(|path| path.exists())?;
    let why = access(existing, AccessFlags::W_OK).err()?;
    let advice = match why {
        Errno::EROFS => {
            "Add it to ReadWritePaths of the agent's systemd unit, or mount it for writing"
        }
        _ if existing == path => "Give it to the agent's user",
        _ => "Create the missing directory for the agent's user",
    };
    let (existing, why) = (existing.display(), why.desc());
    Some(format!("{existing} is not writable ({why}). {advice}"))
}

/// The directory of the password file, if the agent has a password to write there.
pub fn pgpass_dir(pg: &PostgresConfig) -> Option<&Path> {
    let mut users = [&pg.superuser, &pg.replication]
        .into_iter()
        .chain(&pg.rewind);
    let has_password = users.any(|user| user.password.is_some());
    pg.pgpass.parent().filter(|_| has_password)
}

/// Where one major version has its data, its configuration and its programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// `postgresql.data_dir`.
    pub data_dir: PathBuf,
    /// `postgresql.config_dir`.
    pub config_dir: PathBuf,
    /// `postgresql.bin_dir`.
    pub bin_dir: Option<PathBuf>,
}

impl Layout {
    /// The configured paths.
    pub fn of(pg: &PostgresConfig) -> Self {
        Self {
            data_dir: pg.data_dir.components().collect(),
            config_dir: pg.config_dir.components().collect(),
            bin_dir: pg.bin_dir.clone(),
        }
    }

    /// The paths of another version: a directory such as `15` or `pgsql-15` gets the new number.
    #[must_use]
    pub fn renumbered(&self, from: u32, to: u32) -> Self {
        let rename = |name: &str| {
            let prefix = name.strip_suffix(&from.to_string())?;
            let is_known = PREFIXES.contains(&prefix.trim_end_matches(['-', '_']));
            is_known.then(|| OsString::from(format!("{prefix}{to}")))
        };
        let path = |path: &PathBuf| -> PathBuf {
            path.iter()
                .map(|name| {
                    name.to_str()
                        .and_then(rename)
                        .unwrap_or_else(|| name.into())
                })
                .collect()
        };
        Self {
            data_dir: path(&self.data_dir),
            config_dir: path(&self.config_dir),
            bin_dir: self.bin_dir.as_ref().map(path),
        }
    }

    fn keys(&self) -> [(&'static str, Option<&Path>); 3] {
        [
            ("data_dir", Some(&self.data_dir)),
            ("config_dir", Some(&self.config_dir)),
            ("bin_dir", self.bin_dir.as_deref()),
        ]
    }
}

/// Replaces the paths `from` in the configuration. It lies beside both data directories, because the operator may
/// correct one path before another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Move {
    /// The paths that are not in use.
    pub from: Layout,
    /// The paths that are in use.
    pub to: Layout,
}

impl Move {
    /// The key, the old path and the new path of each change.
    pub fn changes(&self) -> impl Iterator<Item = (&'static str, &Path, &Path)> {
        let pairs = self.from.keys().into_iter().zip(self.to.keys());
        pairs.filter_map(|((key, from), (_, to))| (from != to).then_some((key, from?, to?)))
    }
}

/// The part of [`PROCEDURE_FILE`] that affects the configuration.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Amendment {
    hosts: Vec<String>,
    wal_dir: Option<PathBuf>,
}

impl Amendment {
    pub(super) fn apply(&self, config: &mut AgentConfig) {
        // Other methods would bring the old data back from a backup.
        config.postgresql.create_replica_methods = vec![ReplicaMethod::Basebackup];
        let wal_dir = self
            .wal_dir
            .iter()
            .map(|dir| format!("--waldir={}", dir.display()));
        config.postgresql.basebackup_options.extend(wal_dir);
        // A parked member has no key in etcd, but the command may run on its host.
        if config.restapi.allowlist_include_members {
            config.restapi.allowlist.extend(self.hosts.iter().cloned());
        }
    }
}

/// Reads a JSON file in `DATA_DIR.garden`. Returns `None` if this user sees no such file.
///
/// # Errors
/// The file is unreadable or malformed.
pub fn read<T: DeserializeOwned>(data_dir: &Path, name: &str) -> Result<Option<T>, ConfigError> {
    let path = beside(data_dir, name);
    if !path.exists() {
        return Ok(None);
    }
    let parsed = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    parsed
        .map(Some)
        .map_err(|source| ConfigError::Read { path, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_that_name_the_version_are_renumbered() {
        for (old, new) in [
            ("/var/lib/postgresql/15/main", "/var/lib/postgresql/18/main"),
            ("/usr/pgsql-15/bin", "/usr/pgsql-18/bin"),
            ("/srv/node15/pg15", "/srv/node15/pg18"),
            ("/srv/115/2015/data", "/srv/115/2015/data"),
        ] {
            let layout = |path: &str| Layout {
                data_dir: path.into(),
                config_dir: path.into(),
                bin_dir: Some(path.into()),
            };
            assert_eq!(layout(old).renumbered(15, 18), layout(new));
        }
    }
}
