//! Saves the WAL of a member before `garden.auto_reinit` removes it, even if none is known to have diverged.
//!
//! Two timelines with the same number and the same beginning differ only in their WAL, and the leader may have removed
//! its part of that. The saved segments get no report, because they are nearly always the leader's, too.
//!
//! The worst case: they take space for `garden.lost_wal_keep_days`, and commits that had left `pg_wal` are not among them.

use super::store;
use crate::postgres::pgdata::{self, controldata, wal_end};
use crate::postgres::shared::{JobCx, JobError};
use proto::wal::{Lsn, Timeline};
use std::io;
use std::path::{Path, PathBuf};
use tokio_util::sync::CancellationToken;

/// Saves all segments since the last checkpoint, and older ones within `garden.lost_wal_max_mb`. The first timeline has no
/// lookalike.
pub(crate) async fn save(job: &JobCx) -> Result<(), JobError> {
    let control = controldata::read_all(job.ctx()).await?;
    let (wal, root) = (job.ctx().data_dir().join("pg_wal"), store::root(job.ctx()));
    let (size, redo) = (control.wal_segment.max(1), control.data.redo);
    let megabytes = job.ctx().cluster().native.lost_wal_max_mb;
    let (limit, cancel) = (megabytes.saturating_mul(1 << 20), job.cancel.clone());
    let copy = move || copy(&wal, &root, size, redo, limit, &cancel);
    let saved = job.blocking(copy).await.map_err(|err| {
        JobError::other(format!(
            "the WAL since the last checkpoint cannot be saved: {err}"
        ))
    })?;
    if let Some(dir) = saved {
        tracing::info!(saved_in = %dir.display(), "saved the last WAL of this member");
    }
    Ok(())
}

/// Copies the newest segments first, and returns their directory. Does blocking I/O.
fn copy(
    wal: &Path,
    root: &Path,
    size: u64,
    redo: Lsn,
    limit: u64,
    cancel: &CancellationToken,
) -> io::Result<Option<PathBuf>> {
    let names = wal_end::segments(wal).ok_or_else(|| io::Error::other("cannot list pg_wal"))?;
    let written = |name: String| Some((wal_end::written(wal, &name, size)?, name));
    let mut segments: Vec<_> = names.into_iter().filter_map(written).collect();
    segments.retain(|((timeline, _), _)| *timeline > Timeline::FIRST);
    segments.sort_unstable_by(|a, b| b.cmp(a));
    let Some(&((timeline, last), _)) = segments.first() else {
        return Ok(None);
    };
    // No fork lies at an odd position, so this is never the directory of a report.
    let dir = root.join(store::name(timeline, Lsn((last * size) | 1), timeline));
    store::create(&dir)?;
    let mut bytes = 0;
    for ((_, number), name) in segments {
        if cancel.is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let is_needed = number >= redo.0 / size;
        bytes += size;
        match (is_needed, pgdata::has_room(&dir, size)?) {
            (true, false) => {
                std::fs::remove_dir_all(&dir)?;
                return Err(io::Error::other("the disk has too little free space"));
            }
            (false, has_room) if !has_room || bytes > limit => continue,
            _ => {}
        }
        let from = wal.join(&name);
        // A running standby renames a segment before it overwrites it, once a later checkpoint has made it needless.
        match pgdata::copy_durably(&from, &dir.join(&name), || from.metadata().map(drop)) {
            Err(err) if err.kind() == io::ErrorKind::NotFound && !from.exists() => {}
            copied => copied?,
        }
    }
    Ok(Some(dir))
}
