//! Reads the condition of the backups, and keeps the logbook.

use super::read::{self, File};
use super::{Repository, failure};
use crate::clock;
use anyhow::Result;
use garden_backup::logbook::Logbook;
use garden_backup::shelf::Shelf;
use garden_backup::{Catalog, Survey};
use std::collections::BTreeSet;
use tokio_util::sync::CancellationToken;

/// The file with the [`Logbook`]. It lies beside [`read::RECORD`]. It is a file of its own, because the repository has
/// no compare-and-set, and each write of the record could undo a take-over.
const LOGBOOK: &str = "garden-backups.json";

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
        let file = (LOGBOOK, "set garden.backup.keep, and remove that file");
        let read =
            async { read::own_file(&self.request(&[]).await?, &self.stanza, file, cancel).await };
        let found = read.await.map_err(|error| self.unreadable(error))?;
        Ok(found.map(|(logbook, _)| logbook).unwrap_or_default())
    }

    /// The OIDs of a backup's tablespaces, or why pgBackRest cannot read its manifest.
    pub(super) async fn manifest(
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
