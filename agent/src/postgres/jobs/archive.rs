//! Archives the WAL that PostgreSQL had not archived yet when it was stopped. This runs before a
//! rewind, which removes WAL that point-in-time recovery on the old timeline needs. It also runs
//! before a primary becomes a standby of another cluster.

use crate::postgres::conf;
use crate::postgres::context::{PgContext, chain};
use crate::postgres::pgdata;
use crate::postgres::pgdata::controldata;
use crate::postgres::pgdata::wal_end::segment;
use crate::postgres::shared::tool::{self, Tool};
use crate::postgres::shared::{JobCx, JobError};
use garden_client::disk;
use proto::core::reason::Cause;
use proto::core::seen::Failure;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The timeout for one file. PostgreSQL has none, but a rewind must not wait forever.
pub(crate) const ONE_FILE_LIMIT: Duration = Duration::from_secs(60);

/// How long a rewind waits for room before the HA rules decide again.
const ROOM_LIMIT: Duration = Duration::from_secs(60);

/// Reads a setting with `postgres -C`, which needs no running server.
pub(crate) async fn setting(job: &JobCx, name: &str) -> Option<String> {
    setting_of(job.ctx(), name).await
}

/// [`setting`], outside a job.
pub(crate) async fn setting_of(ctx: &PgContext, name: &str) -> Option<String> {
    let config = ctx.config();
    let dir = config.postgresql.data_dir.to_string_lossy().into_owned();
    let mut file = String::from("--config_file=");
    file.push_str(&conf::main_file(&config.postgresql).to_string_lossy());
    let args = ["-D", &dir, "-C", name, &file];
    let limit = crate::postgres::context::SHORT_PROGRAM_LIMIT;
    match ctx.run("postgres", &args, limit).await {
        Ok(printed) => Some(printed.stdout.trim_end_matches('\n').to_owned()),
        Err(error) => {
            tracing::warn!(
                error = chain(&error),
                name,
                "cannot read a setting from the configuration files"
            );
            None
        }
    }
}

/// The files that are waiting to be archived, oldest first. A history file sorts before the segments of its timeline.
fn waiting(dir: &Path) -> Vec<String> {
    let status = dir.join("pg_wal/archive_status");
    let entries = std::fs::read_dir(status).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| {
        let name = entry
            .file_name()
            .to_str()?
            .strip_suffix(".ready")?
            .to_owned();
        // The archive may refuse the partial segment of a promotion for ever, and no recovery reads it.
        let is_needed = !name.ends_with(".partial");
        (is_needed && dir.join("pg_wal").join(&name).is_file()).then_some(name)
    });
    let mut names: Vec<String> = names.collect();
    names.sort_unstable();
    names
}

/// The `archive_command` of a server that archives.
async fn command(job: &JobCx) -> Option<String> {
    if setting(job, "archive_mode").await.as_deref() == Some("off") {
        return None;
    }
    let command = setting(job, "archive_command").await?;
    (!command.is_empty() && command != "(disabled)").then_some(command)
}

/// Archives what waits before a rewind. A failure does not stop the rewind: the cluster needs the member more than the
/// WAL of its old timeline. A full disk does.
pub(crate) async fn flush(job: &JobCx) -> Result<(), JobError> {
    await_room(job).await?;
    archive_waiting(job).await
}

/// Waits while the agent archives and removes the WAL that has filled the disk. `pg_rewind` copies files before it
/// removes any, so it would fail half-way, and leave neither the data nor that WAL.
pub(crate) async fn await_room(job: &JobCx) -> Result<(), JobError> {
    let until = Instant::now() + ROOM_LIMIT;
    loop {
        let files = pgdata::unarchived::Unarchived::of(&job.ctx().data_dir());
        let is_full = job.blocking(move || Ok(files.is_full())).await?;
        let is_making_room = job.ctx().archiving.state().is_making_room;
        if !is_making_room && (!is_full || command(job).await.is_none()) {
            return Ok(());
        }
        if Instant::now() >= until {
            // This kind of failure is retried, and never leads to a removal of the data.
            let why = "this member's disk has no room for a rewind until its WAL is archived";
            let failure = Failure::SourceUnavailable(why.into());
            return Err(JobError::Diagnosed(failure, Cause::DiskFull));
        }
        job.phase("waiting for room on the disk").await;
        job.pause(Duration::from_secs(1)).await?;
    }
}

/// Runs `archive_command` for every file that waits, as the archiver would, until one fails. PostgreSQL is down.
async fn archive_waiting(job: &JobCx) -> Result<(), JobError> {
    let dir = job.ctx().data_dir();
    let names = job.blocking(move || Ok(waiting(&dir))).await?;
    if names.is_empty() {
        return Ok(());
    }
    let Some(command) = command(job).await else {
        return Ok(());
    };
    job.phase("archiving the last WAL").await;
    for name in names {
        if !archive(job, &command, &name).await? {
            break;
        }
    }
    Ok(())
}

/// Whether files wait for [`flush`], and the archive does not respond within `garden.patience`. This asks
/// `restore_command`, because an `archive_command` that is killed can leave a truncated file.
pub(crate) async fn would_stall(job: &JobCx) -> bool {
    let (dir, listed) = (job.ctx().data_dir(), job.ctx().data_dir());
    let names = job.blocking(move || Ok(waiting(&listed))).await;
    let (Some(name), Some(restore)) = (
        names.ok().and_then(|names| names.into_iter().next()),
        restore_command(job.ctx()),
    ) else {
        return false;
    };
    let (limit, began) = (
        job.ctx().cluster().native.patience.duration(),
        Instant::now(),
    );
    let response = has(&dir, &restore, &name, limit, &job.cancel).await;
    response.is_ok() && began.elapsed() >= limit
}

/// Archives the segment with the shutdown checkpoint, which PostgreSQL leaves unarchived. A standby
/// that uses only the archive then has the whole timeline, and can be promoted without diverging
/// from this server.
pub(crate) async fn last_segment(job: &JobCx) -> Result<(), JobError> {
    archive_waiting(job).await?;
    let control = controldata::read_all(job.ctx()).await?;
    let Some(command) = command(job).await else {
        return Ok(());
    };
    let name = segment(
        control.data.timeline,
        control.data.checkpoint,
        control.wal_segment,
    );
    job.phase("archiving the last WAL").await;
    if !archive(job, &command, &name).await? {
        tracing::warn!(
            file = name,
            "the last WAL file could not be archived: a standby cluster that only uses the archive does not get the end of \
             this timeline"
        );
    }
    Ok(())
}

/// Runs `archive_command` for one file. Returns whether it succeeded.
async fn archive(job: &JobCx, command: &str, name: &str) -> Result<bool, JobError> {
    let dir = job.ctx().data_dir();
    let script = script(&dir, command, &format!("pg_wal/{name}"), name);
    match tool::succeed(script, &job.cancel).await {
        Ok(_) => {
            let status = dir.join("pg_wal/archive_status");
            let (ready, done) = (format!("{name}.ready"), status.join(format!("{name}.done")));
            job.blocking(move || {
                match std::fs::rename(status.join(ready), &done) {
                    Err(err) if err.kind() == io::ErrorKind::NotFound => {
                        std::fs::File::create(&done)?;
                    }
                    other => other?,
                }
                pgdata::sync_parent(&done)
            })
            .await?;
            tracing::info!(file = name, "archived a WAL file");
            Ok(true)
        }
        Err(tool::ToolError::Cancelled { .. }) => Err(JobError::Cancelled),
        Err(error) => {
            tracing::warn!(error = chain(&error), file = name, "archive_command failed");
            Ok(false)
        }
    }
}

/// The temporary destination, relative to the data directory, for testing whether the archive has a file.
pub(super) const LOOK: &str = "pg_wal/garden.history";

/// Whether `restore_command` can fetch this file within `limit`.
pub(crate) async fn has(
    dir: &Path,
    restore: &str,
    name: &str,
    limit: Duration,
    cancel: &CancellationToken,
) -> io::Result<bool> {
    let script = script(dir, restore, LOOK, name).limit(limit);
    let found = tool::succeed(script, cancel).await.is_ok();
    let file = dir.join(LOOK);
    let removed = disk::on_disk(move || std::fs::remove_file(file)).await;
    match removed.unwrap_or_else(|| Err(io::Error::other("the disk does not answer"))) {
        Ok(()) => Ok(found),
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(err) => Err(err),
    }
}

/// Whether this `archive_command` is one of the usual ways to archive nothing.
pub(crate) fn is_placeholder(command: &str) -> bool {
    [
        "",
        ":",
        "true",
        "/bin/true",
        "/usr/bin/true",
        "cd .",
        "exit 0",
    ]
    .contains(&command.trim())
}

/// PostgreSQL's umask, which follows the mode of the data directory. The shell reads that mode, because the disk may hang.
const UMASK: &str = "case $(ls -nd .) in drwxr-x*) umask 027 ;; *) umask 077 ;; esac";

/// Runs `archive_command` or `restore_command` for one file as PostgreSQL does. `path` is relative to the data directory.
pub(crate) fn script(dir: &Path, command: &str, path: &str, name: &str) -> Tool {
    let mut script = Tool::new(PathBuf::from("/bin/sh"), ["-c"])
        .arg(format!("{UMASK}\n{}", expand(command, path, name)))
        .limit(ONE_FILE_LIMIT);
    script.cwd = Some(dir.to_owned());
    script
}

/// Expands `%p` (path), `%f` (file name), `%r` (file with the last restartpoint) and `%%` (PostgreSQL documentation,
/// `archive_command` and `restore_command`).
fn expand(command: &str, path: &str, name: &str) -> String {
    let mut text = String::with_capacity(command.len());
    let mut rest = command.chars();
    while let Some(c) = rest.next() {
        match (c, rest.clone().next()) {
            ('%', Some('p')) => text.push_str(path),
            // PostgreSQL passes this value for history files. It allows no cleanup of the archive.
            ('%', Some('r')) => text.push_str("000000000000000000000000"),
            ('%', Some('f')) => text.push_str(name),
            ('%', Some('%')) => text.push('%'),
            _ => {
                text.push(c);
                continue;
            }
        }
        rest.next();
    }
    text
}

/// Notes what this server has archived, before the rewind replaces its status files with those of the source.
pub(crate) async fn note_before_rewind(job: &JobCx) {
    let files = pgdata::unarchived::Unarchived::of(&job.ctx().data_dir());
    if let Err(error) = job.blocking(move || files.before_rewind()).await {
        tracing::warn!(%error, "cannot note which WAL files were archived");
    }
}

/// Runs `archive_command` for a copy at a relative path. There is no timeout, since a command that is killed can leave
/// a truncated file. The error is for the log.
pub(crate) async fn store(dir: &Path, command: &str, path: &str, name: &str) -> Result<(), String> {
    let script = Tool {
        limit: None,
        ..script(dir, command, path, name)
            .hiding(command)
            .dies_with_us()
    };
    tool::succeed(script, &CancellationToken::new())
        .await
        .map(drop)
        .map_err(|error| chain(&error))
}

/// The configured `restore_command`. A primary has no recovery settings that could be queried.
pub(crate) fn restore_command(ctx: &PgContext) -> Option<String> {
    let config = ctx.config();
    let pg = &config.postgresql;
    let command = pg
        .parameters
        .get("restore_command")
        .or(pg.recovery_conf.get("restore_command"))?;
    command
        .as_str()
        .filter(|command| !command.is_empty() && !ctx.archiving.state().has_own_restore)
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::wal::{Lsn, Timeline};

    #[test]
    fn a_segment_name_is_built_from_timeline_and_position() {
        let mb = 1 << 20;
        for (position, size, name) in [
            (0x0800_0028, 16 * mb, "000000010000000000000008"),
            (0x1_ff00_0028, 16 * mb, "0000000100000001000000FF"),
            (0x1_ff00_0028, 1024 * mb, "000000010000000100000003"),
        ] {
            assert_eq!(segment(Timeline(1), Lsn(position), size), name);
        }
    }

    #[test]
    fn placeholders_are_expanded_as_in_postgresql() {
        let name = "00000001000000000000000A";
        assert_eq!(
            expand(
                "cp %p /a/%f && echo 5%% %x",
                &format!("pg_wal/{name}"),
                name
            ),
            format!("cp pg_wal/{name} /a/{name} && echo 5% %x")
        );
    }
}
