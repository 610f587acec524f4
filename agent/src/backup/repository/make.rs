//! Makes backups.
//!
//! A backup to the disk of the data ends when that disk gets crowded. The worst case: the disk fills by what pgBackRest
//! writes between two checks, which is far less than the reserve.

use super::copy::{Progress, copy, path_option};
use super::run::Call;
use super::{Repository, backlog, blocking};
use crate::postgres::pgdata::has_room;
use crate::postgres::{PgContext, connect};
use anyhow::{Result, anyhow, bail};
use garden_backup::Kind;
use garden_config::{Keep, Location};
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const ROOM_EVERY: Duration = Duration::from_millis(100);

impl Repository {
    /// Makes a backup of the local primary, and then removes the expired ones. The cluster must be the writer.
    ///
    /// # Errors
    /// When no backup was made, or the expired ones could not be removed.
    pub async fn backup(
        &self,
        ctx: &PgContext,
        kind: Kind,
        progress: &(dyn Fn(Progress) + Sync),
        cancel: &CancellationToken,
    ) -> Result<()> {
        let (config, data_dir) = (ctx.config(), ctx.data_dir());
        let pg = &config.postgresql;
        let (port, environment) = connect::local_environment(ctx).await?;
        let kind = match kind {
            Kind::Full => "--type=full",
            Kind::Incremental => "--type=diff",
        };
        let port = format!("--pg1-port={port}");
        let user = format!("--pg1-user={}", connect::user_of(&pg.superuser));
        let database = format!("--pg1-database={}", pg.database);
        let mut call = self
            .call(&["backup", kind, &port, &user, &database, backlog::NO_TIMEOUT])
            .await?;
        call.tool
            .args
            .extend(self.inherited_retention(cancel).await?);
        // The session is idle while the files are copied.
        let mut options = String::from("-c statement_timeout=0");
        if ctx.major_version().await? >= 14 {
            options.push_str(" -c idle_session_timeout=0");
        }
        call.tool = call.tool.arg(path_option("pg1-path", &data_dir));
        call.tool = call.tool.envs(environment).env("PGOPTIONS", options);
        let result = self.supervise(call, &data_dir, progress, cancel).await;
        result.map_err(|error| anyhow!("the backup to {} has failed: {error:#}", self.location))
    }

    /// Runs a backup until it ends, crowds the disk of the data, or waits for an archiver that is stuck.
    async fn supervise(
        &self,
        call: Call,
        data_dir: &Path,
        progress: &(dyn Fn(Progress) + Sync),
        cancel: &CancellationToken,
    ) -> Result<()> {
        let dir = self.directory_beside(data_dir.to_owned()).await?;
        let (tell, awaited) = tokio::sync::watch::channel(None);
        let printed = |line: &str| drop(tell.send_replace(backlog::awaited(line)));
        let is_busy = call.is_busy.clone();
        let stopped = tokio::select! {
            Some(result) = async { Some(until_crowded(dir.as_ref()?).await) } => result,
            result = self.until_stuck(data_dir, awaited, &is_busy, cancel) => result,
            result = copy(call, progress, &printed, cancel) => return result,
        };
        if let Some(dir) = dir {
            self.remove_unfinished(&dir).await;
        }
        stopped
    }

    /// The option that keeps the default from expiring what the operator's own commands have kept for longer.
    async fn inherited_retention(&self, cancel: &CancellationToken) -> Result<Option<OsString>> {
        let mut options = self.settings.options.iter();
        if self.settings.keep.is_some()
            || options.any(|(name, _)| name.starts_with("repo1-retention-full"))
        {
            return Ok(None);
        }
        let days = self
            .owner(cancel)
            .await?
            .map(|record| record.inherited_days);
        let days = days.filter(|days| *days > Keep::USUAL_DAYS);
        Ok(days.map(|days| format!("--repo1-retention-full={days}").into()))
    }

    /// The repository's directory, if it is on the file system of the data or of the WAL.
    async fn directory_beside(&self, data_dir: PathBuf) -> Result<Option<PathBuf>> {
        let Location::Directory(dir) = self.location.clone() else {
            return Ok(None);
        };
        blocking(move || {
            let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev());
            let own = [device(&data_dir)?, device(&data_dir.join("pg_wal"))?];
            Ok(own.contains(&device(&dir)?).then_some(dir))
        })
        .await
    }

    /// Removes the backups without a manifest, as pgBackRest does only when it makes the next one.
    async fn remove_unfinished(&self, dir: &Path) {
        let backups = dir.join("backup").join(&self.stanza);
        let removed = blocking(move || {
            // Killed workers finish their last write.
            std::thread::sleep(ROOM_EVERY);
            for entry in fs::read_dir(backups)? {
                let path = entry?.path();
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let is_begun =
                    name.starts_with(|c: char| c.is_ascii_digit()) && name.get(15..16) == Some("F");
                let has = |file: &str| path.join(file).try_exists();
                if is_begun && !has("backup.manifest")? && !has("backup.manifest.copy")? {
                    fs::remove_dir_all(path)?;
                }
            }
            Ok(())
        });
        if let Err(error) = removed.await {
            tracing::warn!("cannot remove an unfinished backup: {error:#}");
        }
    }
}

/// Ends only with an error.
async fn until_crowded(dir: &Path) -> Result<()> {
    loop {
        let asked = dir.to_owned();
        if !blocking(move || Ok(has_room(&asked, 0)?)).await? {
            bail!(
                "it is on the disk of the data, which is nearly full. Free space, lower garden.backup.keep, or move the repository"
            );
        }
        tokio::time::sleep(ROOM_EVERY).await;
    }
}
