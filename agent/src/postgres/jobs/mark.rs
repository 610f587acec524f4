//! Keeps a data directory marked as "not to be started" while a program fills it (S18).
//!
//! When either function returns, the marker file is inside the directory, unless the directory is empty. The caller
//! removes the marker when the whole job has succeeded.

use super::wipe::unescape;
use crate::postgres::pgdata::{self, outside, replaced};
use garden_guardian::directory::DirectoryId;

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

/// How often the marker file is checked and written. That is soon enough: PostgreSQL cannot start without `pg_control`,
/// which its programs write long after their first file.
const POLL: Duration = Duration::from_millis(10);

/// Runs `initdb` or `pg_basebackup`. Both refuse a directory that is not empty, so the marker file is written only
/// after their first file appears.
///
/// Fails if the directory is [`replaced`] meanwhile, because neither directory then has all files.
pub(crate) async fn during_program<T>(
    dir: &Path,
    what: &str,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    let original = DirectoryId::of(dir)?;
    let is_replaced = || DirectoryId::of(dir).is_ok_and(|now| now != original);
    let mut work = Box::pin(work);
    let mut tick = tokio::time::interval(POLL);
    loop {
        let done = tokio::select! {
            done = &mut work => Some(done),
            _ = tick.tick() => None,
        };
        if is_replaced() {
            // This kills the program, which would empty the other directory if it failed.
            drop(work);
            replaced::mark(dir)?;
            return Err(io::Error::other(format!(
                "another directory was mounted or moved to {} while it was being filled",
                dir.display()
            )));
        }
        // Only a failure of the last attempt is reported.
        let marked = mark_if_filled(dir, what);
        if let Some(done) = done {
            marked?;
            outside::remove(dir)?;
            return Ok(done);
        }
    }
}

/// Runs an operator's script, and writes nothing into the directory meanwhile (see [`outside`]), unless that is a
/// mount point or its parent is not writable.
pub(crate) async fn during_script<T>(
    dir: &Path,
    what: &str,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    if is_mount_point(dir) {
        // Keep the marker file inside a mount point: no script can remove that directory, and in a container its parent
        // is not persistent.
        return polling(dir, what, work, mark_if_filled).await;
    }
    if let Err(err) = outside::write(dir, what) {
        // Fall back to a marker file inside the data directory. The parent directory is not
        // writable, so the script cannot remove the data directory.
        tracing::warn!(
            %err,
            "cannot write to the parent of the data directory: the file {}, which marks the data as incomplete, is kept inside the data directory while the bootstrap or clone script runs",
            pgdata::UNFINISHED_FILE
        );
        return polling(dir, what, work, mark_if_filled).await;
    }
    polling(dir, what, work, outside::write).await
}

/// A bind mount may have the device number of its parent, so the mount table is read (proc(5), `mountinfo`).
fn is_mount_point(dir: &Path) -> bool {
    let (Ok(dir), Ok(table)) = (dir.canonicalize(), std::fs::read("/proc/self/mountinfo")) else {
        return false;
    };
    let lines = table.split(|byte| *byte == b'\n');
    let mut points = lines.filter_map(|line| line.split(|byte| *byte == b' ').nth(4));
    points.any(|point| unescape(point) == dir.as_os_str().as_bytes())
}

async fn polling<T>(
    dir: &Path,
    what: &str,
    work: impl Future<Output = T>,
    renew: fn(&Path, &str) -> io::Result<()>,
) -> io::Result<T> {
    tokio::pin!(work);
    let mut tick = tokio::time::interval(POLL);
    let done = loop {
        tokio::select! {
            done = &mut work => break done,
            // Errors are ignored here. If the marker file still cannot be written at the end, that is reported below.
            _ = tick.tick() => drop(renew(dir, what)),
        }
    };
    mark_if_filled(dir, what)?;
    outside::remove(dir)?;
    Ok(done)
}

fn mark_if_filled(dir: &Path, what: &str) -> io::Result<()> {
    let mut entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(err) => return Err(err),
    };
    if entries.next().is_none() || dir.join(pgdata::UNFINISHED_FILE).exists() {
        return Ok(());
    }
    pgdata::mark_unfinished(dir, what)
}
