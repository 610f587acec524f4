//! Copies diverged segments out of the data directory, within limits of size, time and free space.

use super::segments::Diverged;
use super::store;
use crate::postgres::pgdata;
use crate::postgres::shared::JobCx;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

const TOO_SLOW: &str = "saving it took longer than garden.lost_wal_timeout";

/// The result of saving the segments.
pub(super) struct Saved {
    pub bytes: u64,
    /// Why not all segments were saved.
    pub not_kept: Option<String>,
}

impl Saved {
    pub fn nothing(why: &str) -> Self {
        Self {
            bytes: 0,
            not_kept: Some(why.to_owned()),
        }
    }
}

/// The work of the copying thread.
struct Copying {
    from: PathBuf,
    to: PathBuf,
    files: Vec<String>,
    segment_size: u64,
    bytes_max: u64,
    done: Arc<AtomicU64>,
    stop: CancellationToken,
}

/// Saves the oldest segments that fit. Returns at `until` at the latest, even if the disk hangs.
pub(super) async fn run(job: &JobCx, wal: &Diverged, to: &Path, until: Instant) -> Saved {
    let megabytes = job.ctx().cluster().native.lost_wal_max_mb;
    let (done, stop) = (Arc::new(AtomicU64::new(0)), job.cancel.child_token());
    let copying = Copying {
        from: job.ctx().data_dir().join("pg_wal"),
        to: to.to_owned(),
        files: wal.runs.iter().flat_map(|run| run.files.clone()).collect(),
        segment_size: wal.segment_size,
        bytes_max: megabytes.saturating_mul(1 << 20),
        done: done.clone(),
        stop: stop.clone(),
    };
    let work = timeout_at(until, tokio::task::spawn_blocking(move || copying.all()));
    let not_kept = match stop.run_until_cancelled(work).await {
        Some(Ok(Ok(Ok(None)))) if wal.whole => None,
        Some(Ok(Ok(Ok(None)))) => Some("segments were missing in pg_wal".to_owned()),
        Some(Ok(Ok(Ok(Some(why))))) => Some(why.to_owned()),
        Some(Ok(Ok(Err(err)))) => Some(format!("cannot copy it to DATA_DIR.garden: {err}")),
        Some(Ok(Err(_)) | Err(_)) | None => Some(TOO_SLOW.to_owned()),
    };
    stop.cancel();
    let bytes = done.load(Ordering::Relaxed);
    Saved { bytes, not_kept }
}

impl Copying {
    /// Copies the segments. Returns the limit that ended the copying early, if any.
    fn all(&self) -> io::Result<Option<&'static str>> {
        store::create(&self.to)?;
        for name in &self.files {
            let bytes = self.done.load(Ordering::Relaxed) + self.segment_size;
            if self.stop.is_cancelled() {
                return Ok(Some(TOO_SLOW));
            }
            if bytes > self.bytes_max {
                return Ok(Some("it is larger than garden.lost_wal_max_mb"));
            }
            if !pgdata::has_room(&self.to, self.segment_size)? {
                return Ok(Some("the disk has too little free space"));
            }
            self.one(name)?;
            self.done.store(bytes, Ordering::Relaxed);
        }
        Ok(None)
    }

    /// Discards the copy if the job has stopped waiting for it, because pg_rewind may have changed the segment.
    fn one(&self, name: &str) -> io::Result<()> {
        pgdata::copy_durably(&self.from.join(name), &self.to.join(name), || {
            match self.stop.is_cancelled() {
                true => Err(io::ErrorKind::TimedOut.into()),
                false => Ok(()),
            }
        })
    }
}
