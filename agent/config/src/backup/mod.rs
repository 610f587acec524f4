//! `garden.backup`: where the cluster keeps its backups, when it makes them, and for how long.
//!
//! A mistake here never keeps the agent from starting, and is never replaced by a default, which could expire backups
//! or leave them unencrypted. It becomes [`Backup::problem`], and the repository is not used until it is corrected.

mod syntax;

pub use syntax::{Keep, Location, Syntax};

use crate::secret::Secret;
use garden_backup::Schedule;
use std::path::PathBuf;

/// The effective section.
#[derive(Clone, Debug, PartialEq)]
pub struct Backup {
    /// `None`: the agents make no backups.
    pub repository: Option<Location>,
    /// The operator has named a repository, even if a mistake has kept it from being read. WAL is then kept for it.
    pub is_wanted: bool,
    /// The name of the cluster in the repository.
    pub stanza: String,
    /// When full backups are made.
    pub full: Schedule,
    /// When incremental backups are made.
    pub incremental: Schedule,
    /// When a trial restore runs.
    pub verify: Schedule,
    /// How long backups are kept; `None`: for [`Keep::USUAL_DAYS`], or as long as an existing repository has kept them.
    pub keep: Option<Keep>,
    /// The bytes of unarchived WAL above which WAL is dropped.
    pub wal_limit: Option<u64>,
    /// Whether missing, old and unproved backups are reported.
    pub check: bool,
    /// How to reach a repository in S3.
    pub s3: S3,
    /// Encrypts the repository.
    pub passphrase: Option<SecretSource>,
    /// Further options of pgBackRest. A name occurs once for each of its values.
    pub options: Vec<(String, Secret)>,
    /// The first mistake in the section.
    pub problem: Option<String>,
    /// The settings of PostgreSQL that the agent has added for the repository, because the operator has not set them.
    pub supplied: Vec<&'static str>,
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            repository: None,
            is_wanted: false,
            stanza: String::new(),
            full: Schedule::FULL,
            incremental: Schedule::INCREMENTAL,
            verify: Schedule::VERIFY,
            keep: None,
            wal_limit: None,
            check: true,
            s3: S3::default(),
            passphrase: None,
            options: Vec::new(),
            problem: None,
            supplied: Vec::new(),
        }
    }
}

/// `garden.backup.s3`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct S3 {
    /// `host` or `host:port`; `None`: Amazon's.
    pub endpoint: Option<String>,
    /// The region.
    pub region: Option<String>,
    /// `host` or `path`.
    pub uri_style: Option<String>,
    /// The CAs that sign the endpoint's certificate.
    pub ca_file: Option<PathBuf>,
    /// The access key.
    pub key: Option<SecretSource>,
    /// The secret key.
    pub secret: Option<SecretSource>,
}

/// A secret, or the file that contains it.
#[derive(Clone, Debug, PartialEq)]
pub enum SecretSource {
    /// The secret itself.
    Text(Secret),
    /// A file with one line. It is read at each use, so a renewed file needs no reload.
    File(PathBuf),
}

impl SecretSource {
    /// The secret. Does blocking I/O.
    ///
    /// # Errors
    /// A sentence about the file.
    pub fn read(&self) -> Result<Secret, String> {
        match self {
            Self::Text(secret) => Ok(secret.clone()),
            Self::File(path) => crate::secret::only_line(path)
                .map(Secret::new)
                .map_err(|why| format!("{} {why}", path.display())),
        }
    }
}

impl Backup {
    /// Why a file with a secret cannot be used. Does blocking I/O.
    pub(crate) fn unreadable_secret(&self) -> Option<String> {
        let all = [&self.passphrase, &self.s3.key, &self.s3.secret];
        let why = all.into_iter().flatten().find_map(|one| one.read().err())?;
        Some(format!("garden.backup: {why}"))
    }
}
