//! Reads the condition of the backups, and keeps the logbook.

use super::copy::path_option;
use super::read::{self, File};
use super::{Repository, blocking, failure, notes};
use crate::clock;
use anyhow::{Result, anyhow, ensure};
use garden_backup::contents::{Contents, StoredSettings};
use garden_backup::logbook::{Entry, Logbook};
use garden_backup::mark::Mark;
use garden_backup::shelf::Shelf;
use garden_backup::{Catalog, Survey};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use tokio_util::sync::CancellationToken;

/// The file with the [`Logbook`]. It lies beside [`read::RECORD`]. It is a file of its own, because the repository has
/// no compare-and-set, and each write of the record could undo a take-over.
const LOGBOOK: &str = "garden-backups.json";

/// The file with the [`Mark`] of the last archived segment.
const MARK: &str = "garden-archived.json";

/// The file with the [`StoredSettings`].
const SETTINGS: &str = "garden-settings.json";

/// One listing reads at most this many new manifests, so that it ends in time in a large adopted repository.
const MANIFESTS: usize = 50;

impl Repository {
    /// The backups and their condition, for a recovery. A logbook that cannot be read must not prevent one.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub async fn survey(&self, cancel: &CancellationToken) -> Result<Survey> {
        let (survey, logbook) = tokio::join!(self.files(cancel), self.logbook(cancel));
        let mut survey = survey?;
        match logbook {
            Ok(logbook) => survey.logbook = logbook,
            Err(error) => tracing::warn!("it is unknown which backups are damaged: {error:#}"),
        }
        survey.judge(clock::wall());
        Ok(survey)
    }

    /// The backups and their condition, for the writer, and the logbook as it is stored. The manifests of new backups
    /// are read, unless `known` has them.
    ///
    /// # Errors
    /// When the repository or its logbook cannot be read.
    pub async fn examine(
        &self,
        known: &Logbook,
        cancel: &CancellationToken,
    ) -> Result<(Survey, Logbook)> {
        let (mut survey, stored) = tokio::try_join!(self.files(cancel), self.logbook(cancel))?;
        survey.logbook = stored.clone();
        for label in survey.unexamined().into_iter().rev().take(MANIFESTS) {
            let found = match known.backups.get(&label) {
                Some(entry) => Ok(entry.tablespaces.clone()),
                None => self.confirmed_manifest(&label, cancel).await?,
            };
            match found {
                Ok(tablespaces) => drop(survey.logbook.backups.insert(
                    label,
                    Entry {
                        tablespaces,
                        ..Entry::default()
                    },
                )),
                Err(_) => drop(survey.unreadable.insert(label)),
            }
        }
        survey.judge(clock::wall());
        Ok((survey, stored))
    }

    /// Replaces the logbook. The cluster must be the writer.
    ///
    /// # Errors
    /// When the repository does not have it afterwards.
    pub async fn store_logbook(
        &self,
        logbook: &Logbook,
        data_dir: PathBuf,
        cancel: &CancellationToken,
    ) -> Result<()> {
        self.store_file(LOGBOOK, serde_json::to_string(logbook)?, &data_dir, cancel)
            .await?;
        ensure!(
            self.logbook(cancel).await? == *logbook,
            "the repository has not kept {LOGBOOK}"
        );
        Ok(())
    }

    /// Replaces the mark. The cluster must be the writer.
    ///
    /// # Errors
    /// When the repository cannot be written.
    pub async fn store_mark(
        &self,
        mark: &Mark,
        data_dir: &Path,
        cancel: &CancellationToken,
    ) -> Result<()> {
        self.store_file(MARK, serde_json::to_string(mark)?, data_dir, cancel)
            .await
    }

    /// The mark. Without one, a recovery only proves less.
    pub async fn mark(&self, cancel: &CancellationToken) -> Option<Mark> {
        let call = self.request(&[]).await.ok()?;
        let found = read::own_file(&call, &self.stanza, (MARK, ""), cancel).await;
        Some(found.ok()??.0)
    }

    /// Replaces the settings. The cluster must be the writer.
    ///
    /// # Errors
    /// When the repository cannot be written.
    pub async fn store_settings(
        &self,
        settings: &StoredSettings,
        data_dir: &Path,
        cancel: &CancellationToken,
    ) -> Result<()> {
        self.store_file(SETTINGS, serde_json::to_string(settings)?, data_dir, cancel)
            .await
    }

    /// What new hosts need to know.
    ///
    /// # Errors
    /// When the repository, its record or its settings cannot be read.
    pub async fn contents(&self, cancel: &CancellationToken) -> Result<Contents> {
        let catalog = self.survey(cancel).await?.catalog;
        if catalog.databases.is_empty() {
            return Ok(Contents::default());
        }
        let (call, remedy) = (
            self.request(&[]).await?,
            "remove it to restore without the settings",
        );
        let (settings, owner, mark) = tokio::join!(
            read::own_file(&call, &self.stanza, (SETTINGS, remedy), cancel),
            self.owner(cancel),
            self.mark(cancel)
        );
        let settings = settings.map_err(|error| self.unreadable(error))?;
        Ok(Contents {
            exists: true,
            backups: catalog.backups,
            writer: owner?.map(|record| record.token).unwrap_or_default(),
            archived: mark.map(|mark| mark.at),
            settings: settings.map(|(settings, _)| settings),
        })
    }

    async fn store_file(
        &self,
        name: &'static str,
        text: String,
        data_dir: &Path,
        cancel: &CancellationToken,
    ) -> Result<()> {
        let home = self.home.clone();
        blocking(move || notes::write(&home, name, Some(&text))).await?;
        let mut call = self
            .request(&["archive-push", "--no-archive-async"])
            .await?;
        call.tool = call
            .tool
            .arg(path_option("pg1-path", data_dir))
            .arg(self.home.join(name));
        let pushed = call.text(cancel).await;
        pushed.map_err(|error| {
            anyhow!(
                "cannot write to the repository {}: {error:#}",
                self.location
            )
        })?;
        Ok(())
    }

    /// The catalog and the files. A backup that ends meanwhile has its files before it is listed.
    pub(super) async fn files(&self, cancel: &CancellationToken) -> Result<Survey> {
        let (catalog, mut shelf) = (self.catalog(cancel).await?, Shelf::default());
        if !catalog.databases.is_empty() {
            let dir = format!("backup/{}", self.stanza);
            let mut add = |path: &str, file: File| shelf.add(path, file.size);
            let walked = self.walk(&dir, &mut add, cancel).await;
            walked.map_err(|error| self.unreadable(error))?;
        }
        Ok(Survey {
            catalog,
            shelf,
            ..Survey::default()
        })
    }

    async fn logbook(&self, cancel: &CancellationToken) -> Result<Logbook> {
        let file = (LOGBOOK, "the leader replaces it");
        let read =
            async { read::own_file(&self.request(&[]).await?, &self.stanza, file, cancel).await };
        match read.await {
            Ok(found) => Ok(found.map(|(logbook, _)| logbook).unwrap_or_default()),
            Err(error) if error.is::<serde_json::Error>() => Ok(Logbook::lost()),
            Err(error) => Err(self.unreadable(error.context(LOGBOOK))),
        }
    }

    /// The OIDs of a backup's tablespaces, or why pgBackRest cannot read its manifest.
    async fn manifest(
        &self,
        label: &str,
        cancel: &CancellationToken,
    ) -> Result<Result<BTreeSet<u32>, String>> {
        let set = format!("--set={label}");
        let call = self.request(&["info", &set, "--output=json"]).await?;
        let json = call
            .text(cancel)
            .await
            .map_err(|error| self.unreadable(error))?;
        let found = Catalog::tablespaces(&json.unwrap_or_default());
        Ok(found.map_err(|said| failure::explain(&said, &call.secrets)))
    }

    /// [`Self::manifest`], whose failure counts only if it recurs after the repository has responded.
    pub(super) async fn confirmed_manifest(
        &self,
        label: &str,
        cancel: &CancellationToken,
    ) -> Result<Result<BTreeSet<u32>, String>> {
        let found = self.manifest(label, cancel).await?;
        if found.is_ok() {
            return Ok(found);
        }
        self.catalog(cancel).await?;
        self.manifest(label, cancel).await
    }

    /// Whether a backup has tablespaces.
    pub(crate) async fn has_tablespaces(
        &self,
        label: &str,
        cancel: &CancellationToken,
    ) -> Result<bool> {
        let found = self.manifest(label, cancel).await?;
        Ok(found.is_ok_and(|all| !all.is_empty()))
    }
}
