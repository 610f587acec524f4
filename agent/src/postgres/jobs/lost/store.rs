//! Keeps one report on each range of discarded WAL: in memory, and in `DATA_DIR.garden/lost` if
//! that directory is writable.

use crate::postgres::context::lost_records::Lost;
use crate::postgres::{PgContext, pgdata};
use crate::{clock, journal};
use garden_client::disk;
use garden_report::lost::Tail;
use proto::core::seen::{LocalPostgres, Sql};
use proto::wal::{Lsn, Timeline};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The file with the report on discarded WAL, next to the saved segments.
const RECORD: &str = "tail.json";

/// Reports on discarded WAL are checked for expiry at least this often, because the system time may be changed.
const EXPIRY_CHECK: Duration = Duration::from_secs(3600);

pub(super) fn root(ctx: &PgContext) -> PathBuf {
    journal::path(&ctx.data_dir()).with_file_name("lost")
}

/// The name of the directory for one range of diverged WAL.
pub(super) fn name(timeline: Timeline, fork: Lsn, end_timeline: Timeline) -> String {
    format!("{:08X}-{:016X}-{:08X}", timeline.0, fork.0, end_timeline.0)
}

fn name_of(tail: &Tail) -> String {
    name(tail.timeline, tail.fork, tail.end_timeline)
}

/// Durably creates a directory for saved WAL, with mode 0700.
pub(super) fn create(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    dir.ancestors().take(2).try_for_each(pgdata::sync_parent)
}

pub(super) async fn remove(dir: PathBuf) {
    let removed = disk::on_disk(move || fs::remove_dir_all(dir)).await;
    if let Some(Err(error)) = removed
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove saved WAL from DATA_DIR.garden/lost");
    }
}

impl Lost {
    /// All reports on discarded WAL, oldest first.
    pub fn tails(&self) -> Vec<Tail> {
        self.0.tails.borrow().clone()
    }

    /// All reports on discarded WAL, without table names and paths.
    pub fn public(&self) -> Vec<Tail> {
        self.0.tails.borrow().iter().map(Tail::public).collect()
    }

    /// Whether the agent is waiting for an operator's approval to discard diverged WAL.
    pub fn awaits_approval(&self) -> bool {
        self.0
            .tails
            .borrow()
            .iter()
            .any(|tail| tail.awaits_approval)
    }

    /// Approves discarding all diverged WAL that awaits approval, and returns the reports on it.
    pub async fn approve(&self, ctx: &PgContext) -> Vec<Tail> {
        let mut waiting = self.tails();
        waiting.retain(|tail| tail.awaits_approval);
        for tail in &mut waiting {
            (tail.awaits_approval, tail.approved) = (false, true);
            tail.expires = super::expiry(ctx.cluster().native.lost_wal_keep_days);
            tracing::info!(
                commits = tail.commits,
                "an operator has approved discarding the commits that only this member has"
            );
            self.put(ctx, tail.clone()).await;
        }
        waiting
    }

    /// Stops waiting for approval to discard WAL once the server is on a later timeline. If that timeline contains the
    /// WAL, nothing was lost and the report is removed. Otherwise an operator has replaced the data.
    pub(in crate::postgres) async fn note(&self, ctx: &PgContext, seen: &LocalPostgres) {
        let (true, Sql::Sample(sql), Some((history, _))) =
            (self.awaits_approval(), &seen.sql, &seen.history)
        else {
            return;
        };
        for mut tail in self.tails().into_iter().filter(|tail| tail.awaits_approval) {
            if sql.timeline != Some(history.timeline) || history.timeline <= tail.end_timeline {
                continue;
            }
            if history.switch_point(tail.end_timeline) > Some(tail.end) {
                self.forget(ctx, &tail).await;
            } else {
                tail.awaits_approval = false;
                tail.expires = super::expiry(ctx.cluster().native.lost_wal_keep_days);
                self.put(ctx, tail).await;
            }
        }
    }

    pub(super) fn named(&self, name: &str) -> Option<Tail> {
        let tails = self.0.tails.borrow();
        tails.iter().find(|tail| name_of(tail) == name).cloned()
    }

    /// Reads the reports on discarded WAL from disk, on the first call only.
    pub(super) async fn load(&self, ctx: &PgContext) {
        let (root, days) = (root(ctx), ctx.cluster().native.lost_wal_keep_days);
        let read = async || {
            let stored = disk::on_disk(move || read_all(&root, days)).await;
            self.0.tails.send_replace(stored.unwrap_or_default());
        };
        self.0.loaded.get_or_init(read).await;
    }

    /// Adds or replaces a report on discarded WAL. If it cannot be written to disk, it is kept in memory until the
    /// agent exits.
    pub(super) async fn put(&self, ctx: &PgContext, tail: Tail) {
        let _writing = self.0.writing.lock().await;
        let (name, stored) = (name_of(&tail), tail.clone());
        let dir = root(ctx).join(&name);
        let write = move || {
            create(&dir)?;
            pgdata::write_durably(&dir.join(RECORD), &serde_json::to_vec(&stored)?, 0o600)
        };
        let written = disk::on_disk(write).await;
        if let Err(error) = written.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())) {
            tracing::warn!(%error, "cannot store the record of diverged WAL in DATA_DIR.garden/lost");
        }
        self.0.tails.send_modify(|tails| {
            tails.retain(|other| name_of(other) != name);
            tails.push(tail);
            tails.sort_by_key(|tail| tail.recorded);
        });
    }

    async fn forget(&self, ctx: &PgContext, tail: &Tail) {
        let _writing = self.0.writing.lock().await;
        remove(root(ctx).join(name_of(tail))).await;
        let others = |tails: &mut Vec<Tail>| tails.retain(|other| other != tail);
        self.0.tails.send_modify(others);
    }
}

/// Reads all reports on discarded WAL. A directory without a valid report has the last WAL before an automatic
/// reinit, or remains from an interrupted save. It is removed after `days`.
fn read_all(root: &Path, days: u64) -> Vec<Tail> {
    let mut tails = Vec::new();
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        // The report may await an approval, so an error must not remove its WAL.
        let Ok(text) = disk::read_small(&entry.path().join(RECORD)) else {
            continue;
        };
        let tail = text.and_then(|text| serde_json::from_slice::<Tail>(&text).ok());
        let found = entry.file_name().to_string_lossy().into_owned();
        let ours = found.len() == name_of(&Tail::default()).len()
            && found.chars().all(|c| c == '-' || c.is_ascii_hexdigit());
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        match tail {
            Some(tail) if name_of(&tail) == found => tails.push(tail),
            _ if ours && age().is_some_and(|age| age.as_secs() / 86_400 >= days.max(1)) => {
                // Ignore errors: the removal is tried again.
                let _ = fs::remove_dir_all(entry.path());
            }
            _ => {}
        }
    }
    tails.sort_by_key(|tail| tail.recorded);
    tails
}

/// Loads the reports on discarded WAL and removes each when it expires, until `stop`.
pub(in crate::postgres) async fn expire(ctx: PgContext, stop: CancellationToken) {
    let watch = async {
        ctx.lost.load(&ctx).await;
        let mut tails = ctx.lost.0.tails.subscribe();
        loop {
            let next = {
                let tails = tails.borrow_and_update();
                let expiring = tails.iter().filter(|tail| !tail.awaits_approval);
                expiring.min_by_key(|tail| tail.expires).cloned()
            };
            let Some(next) = next else {
                let _ = tails.changed().await;
                continue;
            };
            match u64::try_from(clock::wall().millis_until(next.expires)) {
                Ok(left) => {
                    let wait = Duration::from_millis(left + 1).min(EXPIRY_CHECK);
                    let _ = tokio::time::timeout(wait, tails.changed()).await;
                }
                Err(_) => ctx.lost.forget(&ctx, &next).await,
            }
        }
    };
    let sweep = async {
        loop {
            tokio::time::sleep(EXPIRY_CHECK).await;
            let (root, days) = (root(&ctx), ctx.cluster().native.lost_wal_keep_days);
            disk::on_disk(move || read_all(&root, days)).await;
        }
    };
    let both = async {
        tokio::select! {
            () = watch => {}
            () = sweep => {}
        }
    };
    stop.run_until_cancelled(both).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::SystemTime;

    #[test]
    fn saved_wal_stays_while_its_report_cannot_be_read() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join(name_of(&Tail::default()));
        let stays = || {
            let aged =
                fs::File::open(&dir).and_then(|dir| dir.set_modified(SystemTime::UNIX_EPOCH));
            aged.expect("set the time");
            read_all(root.path(), 7);
            dir.exists()
        };
        // Even root cannot read a directory as a file.
        fs::create_dir_all(dir.join(RECORD)).expect("create");
        assert!(stays());
        fs::remove_dir(dir.join(RECORD)).expect("remove");
        assert!(!stays());
    }
}
