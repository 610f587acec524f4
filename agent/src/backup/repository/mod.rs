//! Everything that speaks to pgBackRest.
//!
//! ```text
//! garden.backup ─▶ pgbackrest.conf ─▶ catalog, timelines, backup, restore
//! /backup_token ─▶ claim, follow ─▶ the member's note ─▶ archive-push ─▶ pgBackRest, if the repository's record agrees
//! ```
//!
//! Each call can be cancelled, dies with the agent, and ends when it makes no progress. The worst case: while the
//! repository or its record cannot be read, nothing is archived, and the primary keeps its WAL.

mod backlog;
mod claim;
mod conf;
mod copy;
mod expire;
mod failure;
pub mod gate;
mod make;
mod notes;
mod permit;
mod read;
mod restore;
mod run;
mod settings;
mod survey;
mod verify;

pub use copy::Progress;
pub(crate) use copy::measured;
pub(crate) use failure::explain;
pub(crate) use read::listed;
pub use restore::{Destination, Unreadable};
pub use settings::{ARCHIVE_TIMEOUT, is_gate, supply};

use anyhow::{Result, bail, ensure};
use garden_config::backup::Syntax;
use garden_config::layout::with_suffix;
use garden_config::{AgentConfig, Backup, Location};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Variables override pgBackRest's file. These would lead to another repository than the one that is reported.
const OVERRIDES: [&str; 4] = [
    "PGBACKREST_REPO1_PATH",
    "PGBACKREST_REPO1_TYPE",
    "PGBACKREST_REPO1_S3_BUCKET",
    "PGBACKREST_REPO1_HOST",
];

/// One stanza of a repository. Creating it does no I/O, and a clone is cheap.
#[derive(Clone, Debug)]
pub struct Repository {
    settings: Arc<Backup>,
    location: Location,
    stanza: String,
    /// The directory of pgBackRest's file and its locks.
    home: PathBuf,
}

impl Repository {
    /// The member's own repository, if it has one. Only the agent may use this, because PostgreSQL's commands read the
    /// same file.
    ///
    /// # Errors
    /// A mistake in `garden.backup`.
    pub fn of(config: &AgentConfig) -> Result<Option<Self>> {
        let backup = &config.backup;
        if backup.repository.is_none() && backup.problem.is_none() {
            return Ok(None);
        }
        Self::at(backup, &backup.stanza, &home(&config.postgresql.data_dir)).map(Some)
    }

    /// A repository that is only read, with pgBackRest's file in `work`.
    ///
    /// # Errors
    /// A mistake in the settings.
    pub fn at(backup: &Backup, stanza: &str, work: &Path) -> Result<Self> {
        if let Some(problem) = &backup.problem {
            bail!("{problem}");
        }
        let Some(location) = backup.repository.clone() else {
            bail!("garden.backup.repository is not set");
        };
        let expected = Syntax::Stanza.expected();
        ensure!(
            Syntax::Stanza.accepts(stanza),
            "stanza {stanza:?}: expected {expected}"
        );
        if let Some(name) = OVERRIDES.iter().find(|it| std::env::var_os(it).is_some()) {
            bail!("the variable {name} would override the repository {location}: unset it");
        }
        Ok(Self {
            settings: Arc::new(backup.clone()),
            location,
            stanza: stanza.to_owned(),
            home: std::path::absolute(work)?,
        })
    }

    /// Where it is.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The name of the cluster in it.
    pub fn stanza(&self) -> &str {
        &self.stanza
    }

    /// The `restore_command` for any data directory. It works after the first call that has read the repository.
    pub fn restore_command(&self) -> String {
        settings::archive_get(&self.home, &self.stanza)
    }

    /// Removes what an interrupted `stanza-create` has left, because pgBackRest refuses to complete it. A stanza with any
    /// other file stays as it is.
    async fn remove_half_stanza(&self, cancel: &CancellationToken) -> Result<()> {
        let (call, mut leftovers) = (self.request(&[]).await?, Vec::new());
        for part in ["archive", "backup"] {
            let dir = format!("{part}/{}", self.stanza);
            let names = call.with(&["repo-ls", &dir]).text(cancel).await?;
            for name in names.unwrap_or_default().lines() {
                match name.strip_suffix(".pgbackrest.tmp") {
                    Some("backup.info" | "archive.info" | "archive.info.copy") => {}
                    None if matches!(name, "archive.info" | "archive.info.copy") => {}
                    _ => return Ok(()),
                }
                leftovers.push(format!("{dir}/{name}"));
            }
        }
        for path in leftovers {
            call.with(&["repo-rm", &path]).text(cancel).await?;
        }
        Ok(())
    }
}

/// Fails unless pgBackRest can create a stanza for this stopped server, in a new repository below `work`.
pub(crate) async fn supports(
    data_dir: &Path,
    work: &Path,
    cancel: &CancellationToken,
) -> Result<()> {
    let scratch = Backup {
        repository: Some(Location::Directory(work.join("repository"))),
        ..Backup::default()
    };
    let repository = Repository::at(&scratch, "rehearsal", work)?;
    let mut call = repository.call(&["stanza-create", "--no-online"]).await?;
    call.tool = call.tool.arg(copy::path_option("pg1-path", data_dir));
    call.text(cancel).await.map(drop)
}

/// `DATA_DIR.garden`.
fn home(data_dir: &Path) -> PathBuf {
    with_suffix(data_dir, "garden")
}

/// Whether this member's cluster is known to archive nothing, because another one writes to the repository.
pub(crate) async fn only_reads(config: &AgentConfig) -> bool {
    let home = home(&config.postgresql.data_dir);
    let is_marked = move || notes::reader(&home).is_ok_and(|owner| owner.is_some());
    config.backup.supplied.contains(&"archive_command")
        && garden_client::disk::on_disk(is_marked).await == Some(true)
}

/// Runs file operations in another thread. A shared directory may hang, so they have a limit.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let limit = std::time::Duration::from_secs(30);
    match tokio::time::timeout(limit, tokio::task::spawn_blocking(work)).await {
        Ok(result) => result?,
        Err(_) => bail!("the disk does not respond"),
    }
}
