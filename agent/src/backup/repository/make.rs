//! Makes backups. A failed one leaves no files.
//!
//! A backup to a directory ends when that file system has only its reserve left. The worst case: it fills by what
//! pgBackRest writes between two checks, until the files of the failed backup are removed.
//!
//! pgBackRest blames a page that it reads twice in the middle of one write, and no restore then prefers that backup. So
//! a backup is repeated if the blamed files are intact. The worst case: it takes three times as long.

use super::copy::{Progress, copy, path_option};
use super::run::{Call, Failed};
use super::{Repository, backlog, blocking};
use crate::clock;
use crate::postgres::pgdata::has_room;
use crate::postgres::{PgContext, connect};
use anyhow::{Context, Result, bail, ensure};
use garden_backup::room::Room;
use garden_backup::{Catalog, Kind};
use garden_config::Location;
use garden_report::rest::progress::size;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const ROOM_EVERY: Duration = Duration::from_millis(100);

/// pgBackRest's status for a lock that is taken. The workers of a killed agent hold it until they have ended.
const LOCKED: i32 = 50;

const LOCK_LIMIT: Duration = Duration::from_secs(60);

/// How often a backup is repeated for torn pages.
const REPEATS: u32 = 2;

/// The zone in which pgBackRest names the next backup.
const ZONE_FILE: &str = "label_zone";

impl Repository {
    /// Makes a backup of the local primary, and returns its label. The cluster must be the writer.
    ///
    /// # Errors
    /// When no backup was made that pgBackRest can read.
    pub async fn backup(
        &self,
        ctx: &PgContext,
        kind: Kind,
        progress: &(dyn Fn(Progress) + Sync),
        cancel: &CancellationToken,
    ) -> Result<String> {
        for _ in 0..REPEATS {
            let (label, is_blamed) = self.backup_once(ctx, kind, progress, cancel).await?;
            if !is_blamed || !self.was_torn(ctx, &label, cancel).await {
                return Ok(label);
            }
            tracing::info!("backup {label} has read a page while it was written, and is repeated");
        }
        Ok(self.backup_once(ctx, kind, progress, cancel).await?.0)
    }

    /// Whether the files that a backup blames are known to be intact.
    async fn was_torn(&self, ctx: &PgContext, label: &str, cancel: &CancellationToken) -> bool {
        let examine = async {
            let set = format!("--set={label}");
            let call = self.request(&["info", &set, "--output=json"]).await.ok()?;
            let files = Catalog::blamed_files(&call.text(cancel).await.ok()??);
            Some(!files.is_empty() && crate::damage::are_intact(ctx, files).await.ok()?)
        };
        cancel.run_until_cancelled(examine).await == Some(Some(true))
    }

    /// Returns the label, and whether pgBackRest has found wrong checksums.
    async fn backup_once(
        &self,
        ctx: &PgContext,
        kind: Kind,
        progress: &(dyn Fn(Progress) + Sync),
        cancel: &CancellationToken,
    ) -> Result<(String, bool)> {
        let before = self.remove_unfinished(cancel).await?;
        let made = async {
            let zone = self.zone(before.shelf.label_offset(clock::wall())).await?;
            let mut call = self.backup_call(ctx, kind).await?;
            call.tool = call.tool.env("TZ", zone);
            let (data_dir, began) = (ctx.data_dir(), Instant::now());
            let is_locked = |error: &anyhow::Error| {
                matches!(error.downcast_ref(), Some(Failed(Some(LOCKED), ..)))
                    && began.elapsed() < LOCK_LIMIT
            };
            while let Err(error) = self
                .supervise(call.clone(), &data_dir, progress, cancel)
                .await
            {
                ensure!(is_locked(&error), error);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            self.confirm(&before.catalog, cancel).await
        };
        let error = match made.await {
            Ok(made) => return Ok(made),
            Err(error) => error,
        };
        // Killed workers finish their last write.
        tokio::time::sleep(ROOM_EVERY).await;
        // On a full disk, pgBackRest reports whatever has failed next.
        let error = self
            .ensure_room(&ctx.data_dir())
            .await
            .err()
            .filter(|it| it.is::<Full>())
            .unwrap_or(error);
        if let Err(error) = self.remove_unfinished(cancel).await {
            tracing::warn!("cannot remove the files of the failed backup: {error:#}");
        }
        bail!("the backup to {} has failed: {error:#}", self.location)
    }

    async fn backup_call(&self, ctx: &PgContext, kind: Kind) -> Result<Call> {
        let config = ctx.config();
        let pg = &config.postgresql;
        let (port, environment) = connect::local_environment(ctx).await?;
        let kind = match kind {
            Kind::Full => "--type=full",
            Kind::Incremental => "--type=diff",
        };
        let port = format!("--pg1-port={port}");
        let user = format!("--pg1-user={}", connect::user_of(&pg.superuser));
        let database = format!("--pg1-database={}", pg.database);
        let args = [
            "backup",
            kind,
            &port,
            &user,
            &database,
            backlog::NO_TIMEOUT,
            "--no-expire-auto",
        ];
        let mut call = self.linking_call(&args).await?;
        // The session waits for a checkpoint, and is idle while the files are copied.
        let mut options = String::from("-c statement_timeout=0 -c idle_session_timeout=0");
        if ctx.major_version().await? >= 17 {
            options.push_str(" -c transaction_timeout=0");
        }
        call.tool = call.tool.arg(path_option("pg1-path", &ctx.data_dir()));
        call.tool = call.tool.envs(environment).env("PGOPTIONS", options);
        Ok(call)
    }

    /// A call of a command that links `latest` to the newest backup, unless the directory cannot have links.
    pub(super) async fn linking_call(&self, args: &[&str]) -> Result<Call> {
        let call = self.call(args).await?;
        let Location::Directory(dir) = &self.location else {
            return Ok(call);
        };
        let probe = dir.join("backup").join(&self.stanza).join("garden-probe");
        let has_links = blocking(move || {
            let _ = fs::remove_file(&probe);
            let linked = std::os::unix::fs::symlink("backup.info", &probe);
            Ok(linked.and_then(|()| fs::remove_file(&probe)).is_ok())
        });
        Ok(match has_links.await? {
            true => call,
            false => call.with(&["--repo1-type=cifs"]),
        })
    }

    /// The value of `TZ` that is this many seconds ahead of UTC. Only a zone's file allows more than a day.
    async fn zone(&self, seconds: i64) -> Result<OsString> {
        if seconds == 0 {
            return Ok("UTC0".into());
        }
        let offset = i32::try_from(seconds)
            .context("a backup is named for a time in more than 68 years: remove it")?;
        // RFC 8536, version 1: no transitions, one type of local time, and four bytes for its name.
        let counts = [0, 0, 0, 0, 1, 4, offset].map(i32::to_be_bytes).concat();
        let content = [b"TZif".as_slice(), &[0; 16], &counts, b"\0\0UTC\0"].concat();
        let file = self.home.join(ZONE_FILE);
        let mut value = OsString::from(":");
        value.push(&file);
        blocking(move || Ok(fs::write(file, content)?)).await?;
        Ok(value)
    }

    /// Runs a backup until it ends, crowds the repository, or waits for an archiver that is stuck.
    async fn supervise(
        &self,
        call: Call,
        data_dir: &Path,
        progress: &(dyn Fn(Progress) + Sync),
        cancel: &CancellationToken,
    ) -> Result<()> {
        let (tell, awaited) = tokio::sync::watch::channel(None);
        let printed = |line: &str| drop(tell.send_replace(backlog::awaited(line)));
        let is_busy = call.is_busy.clone();
        let watch = async {
            loop {
                self.ensure_room(data_dir).await?;
                tokio::time::sleep(ROOM_EVERY).await;
            }
        };
        self.ensure_room(data_dir).await?;
        tokio::select! {
            result = watch => result,
            result = self.until_stuck(data_dir, awaited, &is_busy, cancel) => result,
            result = copy(call, progress, &printed, cancel) => result,
        }
    }

    /// The result of [`Self::backup_once`]. A backup whose manifest cannot be read is removed.
    async fn confirm(
        &self,
        before: &Catalog,
        cancel: &CancellationToken,
    ) -> Result<(String, bool)> {
        let after = self.catalog(cancel).await?;
        let new = after
            .labels()
            .filter(|new| before.labels().all(|old| old != *new))
            .max();
        let new =
            new.context("pgBackRest reports success, but the repository has no new backup")?;
        let Some(cause) = self.confirmed_manifest(new, cancel).await?.err() else {
            let is_blamed =
                (after.backups.iter()).any(|it| it.label == *new && it.has_damaged_pages);
            return Ok((new.clone(), is_blamed));
        };
        self.remove_folder(new, cancel).await?;
        self.expire(&[], cancel).await?;
        bail!(
            "its manifest cannot be read, as with a line break in the name of a database or a file: {cause}"
        )
    }

    /// The file system of a repository that is a directory.
    ///
    /// # Errors
    /// When the directory cannot be reached.
    pub async fn room(&self, data_dir: PathBuf) -> Result<Option<Room>> {
        let Location::Directory(dir) = self.location.clone() else {
            return Ok(None);
        };
        blocking(move || {
            let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev());
            let own = [device(&data_dir)?, device(&data_dir.join("pg_wal"))?];
            let disk = nix::sys::statvfs::statvfs(&dir)?;
            let in_bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
            Ok(Some(Room {
                free: in_bytes(disk.blocks_available()),
                size: in_bytes(disk.blocks()),
                is_beside_data: own.contains(&device(&dir)?),
            }))
        })
        .await
    }

    async fn ensure_room(&self, data_dir: &Path) -> Result<()> {
        let (Some(room), Location::Directory(dir)) =
            (self.room(data_dir.to_owned()).await?, self.location.clone())
        else {
            return Ok(());
        };
        let crowds_data = room.is_beside_data && !blocking(move || Ok(has_room(&dir, 0)?)).await?;
        ensure!(
            !crowds_data,
            Full("it is on the disk of the data, which is nearly full".into())
        );
        let (free, all) = (size(room.free), size(room.size));
        ensure!(
            !room.lacks(0),
            Full(format!(
                "the repository is full ({free} of {all} are left for the WAL)"
            ))
        );
        Ok(())
    }
}

/// A backup would take the reserve of a file system.
#[derive(Debug, thiserror::Error)]
#[error("{0}. Free space, lower garden.backup.keep, or move the repository")]
struct Full(String);
