//! `garden.backup`: where the cluster keeps its backups, when it makes them, and for how long.
//!
//! A mistake here never keeps the agent from starting, and is never replaced by a default, which could expire backups
//! or leave them unencrypted. It becomes [`Backup::problem`], and the repository is not used until it is corrected.

pub(crate) mod options;
mod syntax;

pub use garden_backup::retention::Keep;
pub use syntax::{Location, Syntax};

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
    /// The owner knows that the repository is on the disk of the data.
    pub same_disk: bool,
    /// How to reach a repository in S3.
    pub s3: S3,
    /// Encrypts the repository.
    pub passphrase: Option<SecretSource>,
    /// Further options of pgBackRest. A name occurs once for each of its values.
    pub options: Vec<(String, Secret)>,
    /// The options that are left out of [`Self::options`], each with what to do instead, such as "set garden.backup.keep
    /// instead". Validation refuses them, but an earlier release has accepted them.
    pub ignored_options: Vec<(String, &'static str)>,
    /// Whether one of [`Self::ignored_options`] concerns retention or expiry.
    pub has_retention_options: bool,
    /// The retention that `repo1-retention-full` and `repo1-retention-full-type` gave while they overrode `keep`. `None`
    /// without these options, or if pgBackRest refused their values.
    pub former_keep: Option<Keep>,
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
            same_disk: false,
            s3: S3::default(),
            passphrase: None,
            options: Vec::new(),
            ignored_options: Vec::new(),
            has_retention_options: false,
            former_keep: None,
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

impl S3 {
    /// Why the server at this address is refused. pgBackRest 2.58 and later would reach `http://` without TLS.
    pub fn refusal(endpoint: &str) -> Option<&'static str> {
        let (scheme, _) = endpoint.split_once("://")?;
        (!scheme.eq_ignore_ascii_case("https"))
            .then_some("expected host or host:port of a server that speaks HTTPS; requests are never sent without TLS")
    }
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
    /// Names the setting by which requests to S3 would be sent without TLS.
    pub fn without_tls(&self) -> Option<String> {
        let own = self.s3.endpoint.as_deref().and_then(S3::refusal);
        let own = own.map(|why| format!("garden.backup.s3.endpoint: {why}"));
        own.or_else(|| {
            let is_address = |name: &str| name.ends_with("-endpoint") || name.ends_with("-host");
            let mut addresses = self.options.iter().filter(|(name, _)| is_address(name));
            addresses.find_map(|(name, value)| {
                let why = S3::refusal(value.reveal())?;
                Some(format!("garden.backup.options.{name}: {why}"))
            })
        })
    }

    /// A message for each option that validation refuses, although the agent runs with it.
    pub(crate) fn refused_options(&self) -> Vec<String> {
        let kept = self.options.iter();
        let kept = kept.filter_map(|(name, _)| Some((name, options::refusal(name)?.1)));
        let ignored = self.ignored_options.iter().map(|(name, why)| (name, *why));
        let all = ignored.chain(kept);
        all.map(|(name, why)| options::sentence(name, why))
            .collect()
    }

    /// Why a file with a secret cannot be used. Does blocking I/O.
    pub(crate) fn unreadable_secret(&self) -> Option<String> {
        let all = [&self.passphrase, &self.s3.key, &self.s3.secret];
        let why = all.into_iter().flatten().find_map(|one| one.read().err())?;
        Some(format!("garden.backup: {why}"))
    }
}
