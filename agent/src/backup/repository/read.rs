//! Reads a repository.

use super::run::Call;
use super::{Repository, blocking, failure, notes};
use anyhow::{Context, Result, anyhow, ensure};
use garden_backup::catalog::{ArchivedTimeline, Catalog};
use garden_backup::listing::Listing;
use garden_backup::ownership::{Dropped, OwnerRecord};
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::TimelineHistory;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use tokio_util::sync::CancellationToken;

/// The file with the [`OwnerRecord`]. It lies among the history files, because `archive-push` is pgBackRest's only
/// public way to store a file, and replaces one that is no segment. So it is encrypted, too.
pub(super) const RECORD: &str = "garden.json";

/// The record, and the directory below `archive/STANZA` in which it was found. `base` is a call without a command.
pub(super) async fn record(
    base: &Call,
    stanza: &str,
    cancel: &CancellationToken,
) -> Result<Option<(OwnerRecord, String)>> {
    let remedy = "remove it, and run `gardenctl backup take-over`";
    own_file(base, stanza, (RECORD, remedy), cancel).await
}

/// One of the agent's own files, and its directory. The remedy is for a file that is damaged.
pub(super) async fn own_file<T: DeserializeOwned>(
    base: &Call,
    stanza: &str,
    (name, remedy): (&str, &str),
    cancel: &CancellationToken,
) -> Result<Option<(T, String)>> {
    let archive = format!("archive/{stanza}");
    let names = base
        .with(&["repo-ls", &archive])
        .text(cancel)
        .await?
        .unwrap_or_default();
    let numbered = |name: &str| {
        Some((
            name.split_once('-')?.1.parse::<u32>().ok()?,
            name.to_owned(),
        ))
    };
    let directories = BTreeMap::from_iter(names.lines().filter_map(numbered));
    // An upgrade adds a directory, which lacks the file at first.
    for directory in directories.into_values().rev() {
        let path = format!("{archive}/{directory}/{name}");
        let call = base.with(&["repo-get", "--ignore-missing", &path]);
        if let Some(text) = call.text(cancel).await? {
            let damaged = || format!("{path} is damaged: {remedy}");
            return Ok(Some((
                serde_json::from_str(&text).with_context(damaged)?,
                directory,
            )));
        }
    }
    Ok(None)
}

/// An entry in the output of `repo-ls`. A directory has neither value.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct File {
    /// Seconds since 1970.
    time: i64,
    pub size: u64,
}

/// Reads `,"PATH":{"type":"file","size":1,"time":2}`.
pub(crate) fn listed(piece: &str) -> Option<(String, File)> {
    let object = format!("{{{}}}", piece.get(1..)?);
    let mut entry: BTreeMap<String, File> = serde_json::from_str(&object).ok()?;
    entry.pop_first()
}

impl Repository {
    pub(super) fn unreadable(&self, error: anyhow::Error) -> anyhow::Error {
        anyhow!("cannot read the repository {}: {error:#}", self.location)
    }

    /// The backups and databases of the stanza; none if it has never existed.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub async fn catalog(&self, cancel: &CancellationToken) -> Result<Catalog> {
        let catalog = self.info(cancel).await?;
        if catalog.databases.is_empty() {
            let home = self.home.clone();
            let note = blocking(move || notes::note(&home)).await?;
            if note
                .is_some_and(|note| note.claim.repository.is_some() && note.place == self.place())
            {
                return Err(self.elsewhere());
            }
        }
        Ok(catalog)
    }

    /// The error for a place that lacks what the cluster has written.
    pub(super) fn elsewhere(&self) -> anyhow::Error {
        anyhow!(
            "{} is not the repository that this cluster writes to: all members need the same one, so check that it is \
             shared and mounted. If its content is lost, `gardenctl backup take-over` starts again",
            self.location
        )
    }

    /// [`Self::catalog`], which is empty for an unmounted directory, too.
    pub(super) async fn info(&self, cancel: &CancellationToken) -> Result<Catalog> {
        let read = async {
            let call = self.request(&["info", "--output=json"]).await?;
            let json = call.text(cancel).await?.unwrap_or_default();
            Catalog::parse(&json)
                .map_err(|said| anyhow!("{}", failure::explain(&said, &call.secrets)))
        };
        read.await.map_err(|error| self.unreadable(error))
    }

    /// The record that names the writing cluster, if there is one.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub async fn owner(&self, cancel: &CancellationToken) -> Result<Option<OwnerRecord>> {
        Ok(self.record(cancel).await?.map(|(record, _)| record))
    }

    pub(super) async fn record(
        &self,
        cancel: &CancellationToken,
    ) -> Result<Option<(OwnerRecord, String)>> {
        let read = async { record(&self.request(&[]).await?, &self.stanza, cancel).await };
        read.await.map_err(|error| self.unreadable(error))
    }

    /// The last segment that `wal_limit` has made this member drop. This needs no repository.
    ///
    /// # Errors
    /// When the note cannot be read.
    pub async fn dropped(&self) -> Result<Option<Dropped>> {
        let home = self.home.clone();
        blocking(move || notes::dropped(&home)).await
    }

    /// The timelines of the stanza's current database, in ascending order. This lists all their files.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub async fn timelines(&self, cancel: &CancellationToken) -> Result<Vec<ArchivedTimeline>> {
        let catalog = self.catalog(cancel).await?;
        match catalog.current() {
            Some(current) => self.timelines_in(&catalog, current.system, cancel).await,
            None => Ok(Vec::new()),
        }
    }

    /// [`Self::timelines`] for any system that the catalog knows.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub async fn timelines_of(
        &self,
        system: SystemId,
        cancel: &CancellationToken,
    ) -> Result<Vec<ArchivedTimeline>> {
        self.timelines_in(&self.catalog(cancel).await?, system, cancel)
            .await
    }

    /// Passes on everything below a directory of the repository, in the order of the paths.
    pub(super) async fn walk(
        &self,
        dir: &str,
        found: &mut (dyn FnMut(&str, File) + Send),
        cancel: &CancellationToken,
    ) -> Result<()> {
        let args = ["repo-ls", "--recurse", "--output=json", dir];
        let mut call = self.request(&args).await?;
        call.separator = b'}';
        // A name may contain the separator.
        let mut unread = String::new();
        let mut add = |piece: &str| {
            unread.push_str(piece);
            if let Some((path, file)) = listed(&unread) {
                found(&path, file);
                unread.clear();
            }
        };
        call.run(&mut add, cancel).await?;
        ensure!(
            !unread.contains('"'),
            "the listing of {dir} is not understood"
        );
        Ok(())
    }

    pub(crate) async fn timelines_in(
        &self,
        catalog: &Catalog,
        system: SystemId,
        cancel: &CancellationToken,
    ) -> Result<Vec<ArchivedTimeline>> {
        let mut listing = Listing::default();
        let mut histories = Vec::new();
        let read = async {
            for database in catalog.databases.iter().filter(|db| db.system == system) {
                let dir = format!("archive/{}/{}", self.stanza, database.directory);
                // An empty file is as good as none.
                let mut add = |path: &str, file: File| {
                    if file.size > 0 {
                        listing.add(
                            &format!("{dir}/{path}"),
                            WallTime(file.time.saturating_mul(1000)),
                        );
                    }
                };
                self.walk(&dir, &mut add, cancel).await?;
            }
            let files = listing.history_files();
            let files = Vec::from_iter(files.map(|(timeline, path)| (timeline, path.to_owned())));
            for (timeline, path) in files {
                let call = self.request(&["repo-get", &path]).await?;
                let text = call.text(cancel).await?.unwrap_or_default();
                histories.push(TimelineHistory::parse(timeline, &text).context(path)?);
            }
            anyhow::Ok(())
        };
        read.await.map_err(|error| self.unreadable(error))?;
        Ok(listing.finish(histories))
    }
}
