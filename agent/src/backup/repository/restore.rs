//! Restores the files of a backup.

use super::Repository;
use super::copy::{Progress, copy, path_option};
use anyhow::{Result, anyhow};
use std::path::Path;
use tokio_util::sync::CancellationToken;

impl Repository {
    /// Writes the files of a backup into the empty directory `dir`, with recovery settings that the caller must replace.
    /// Tablespaces go below `tablespaces`, or else to their original places.
    ///
    /// # Errors
    /// When the files are not complete.
    pub async fn restore(
        &self,
        label: &str,
        dir: &Path,
        tablespaces: Option<&Path>,
        progress: &(dyn Fn(Progress) + Sync),
        cancel: &CancellationToken,
    ) -> Result<()> {
        // Newer versions would compare the backup with the latest timeline, which may be foreign.
        let set = format!("--set={label}");
        let mut call = self
            .call(&["restore", &set, "--target-timeline=current"])
            .await?;
        let places = [("pg1-path", Some(dir)), ("tablespace-map-all", tablespaces)];
        let places = places.map(|(name, path)| path.map(|path| path_option(name, path)));
        call.tool.args.extend(places.into_iter().flatten());
        let restored = copy(call, progress, &|_| {}, cancel).await;
        restored
            .map_err(|error| anyhow!("cannot restore {label} from {}: {error:#}", self.location))
    }
}
