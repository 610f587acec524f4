//! Removes what [`garden_backup::expiry`] and [`garden_backup::shelf`] allow. pgBackRest's own retention never applies.

use super::Repository;
use anyhow::{Result, anyhow, ensure};
use garden_backup::{Survey, expiry};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// pgBackRest prints nothing while it removes the files of a large backup.
const SILENCE: Duration = Duration::from_hours(1);

impl Repository {
    /// Removes these full backups with those that build on them, and then the WAL that no backup needs.
    ///
    /// # Errors
    /// When one of them is still there.
    pub async fn remove_expired(
        &self,
        labels: &[String],
        cancel: &CancellationToken,
    ) -> Result<()> {
        for label in labels {
            self.expire(&[&format!("--set={label}")], cancel).await?;
        }
        let after = self.files(cancel).await?;
        for label in labels {
            ensure!(
                after.catalog.labels().all(|it| it != label),
                "pgBackRest has not removed the backup {label}"
            );
            tracing::info!("backup {label} has expired");
        }
        let Some(count) = expiry::backups_with_wal(&after) else {
            return Ok(());
        };
        let count = format!("--repo1-retention-archive={count}");
        self.expire(&["--repo1-retention-archive-type=full", &count], cancel)
            .await
    }

    /// Without arguments, this only takes the backups without a manifest out of the catalog.
    pub(super) async fn expire(&self, args: &[&str], cancel: &CancellationToken) -> Result<()> {
        let mut call = self.linking_call(&["expire"]).await?.with(args);
        call.stall_limit = SILENCE;
        let done = call.text(cancel).await.map(drop);
        done.map_err(|error| anyhow!("cannot remove backups from {}: {error:#}", self.location))
    }

    /// Removes the files of failed backups, and returns what was found. No backup may be running.
    pub(super) async fn remove_unfinished(&self, cancel: &CancellationToken) -> Result<Survey> {
        let found = self.files(cancel).await?;
        for label in found.shelf.unfinished(&found.catalog) {
            self.remove_folder(&label, cancel).await?;
        }
        Ok(found)
    }

    pub(super) async fn remove_folder(
        &self,
        label: &str,
        cancel: &CancellationToken,
    ) -> Result<()> {
        let path = format!("backup/{}/{label}", self.stanza);
        let mut call = self.request(&["repo-rm", "--recurse", &path]).await?;
        call.stall_limit = SILENCE;
        call.text(cancel).await.map(drop)
    }
}
