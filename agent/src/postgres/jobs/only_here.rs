//! Checks for `garden.auto_reinit` that nothing exists on this member alone. A check that cannot be made fails.

use super::archive;
use super::lost::{self, Found};
use crate::postgres::context::chain;
use crate::postgres::pgdata::unarchived::Unarchived;
use crate::postgres::pgdata::{self, controldata};
use crate::postgres::shared::{JobCx, JobError};
use proto::archive::Ledger;
use proto::core::judge::remedy::auto_reinit::DELAYED;
use proto::wal::{Lsn, Timeline};

/// Fails if something may exist on this member alone. `found` is its diverged WAL.
pub(super) async fn check(job: &JobCx, found: &Found) -> Result<(), JobError> {
    if pgdata::inspect(job.ctx()).await.half_rewound() {
        let dir = job.ctx().data_dir();
        let noted = job.blocking(move || Ok(pgdata::auto_reinit::before_rewind(&dir)));
        return noted.await?.map_err(JobError::other);
    }
    let saved = match is_saved(job, found).await {
        Ok(()) => lost::last_wal::save(job).await,
        Err(why) => Err(JobError::other(why)),
    };
    job.check().and(saved)
}

/// Whether all that only this member has is saved outside the data directory, or why not.
pub(super) async fn is_saved(job: &JobCx, found: &Found) -> Result<(), String> {
    // The rules know only the agent's configuration, and not PostgreSQL's own files.
    let delay = archive::setting(job, "recovery_min_apply_delay").await;
    match delay.as_deref() {
        Some("0") => {}
        Some(_) => return Err(DELAYED.into()),
        None => return Err("recovery_min_apply_delay cannot be read".into()),
    }
    let fork = match found {
        Found::Unknown => return Err("the WAL could not be compared with the leader's".into()),
        Found::Nothing => None,
        Found::Diverged(tail) => match &tail.not_kept {
            _ if !tail.complete => return Err("the diverged WAL cannot be read to its end".into()),
            Some(why) if tail.may_hold_commits() => {
                return Err(format!("the diverged WAL is not saved, because {why}"));
            }
            _ => Some((tail.timeline, tail.fork)),
        },
    };
    match copy_unarchived(job, fork).await? {
        true => Ok(()),
        false => Err("the archive lacks WAL that no agent would archive later".into()),
    }
}

/// Copies aside the WAL before `fork` that the archive lacks, and returns whether the agents will archive it later.
pub(super) async fn copy_unarchived(
    job: &JobCx,
    fork: Option<(Timeline, Lsn)>,
) -> Result<bool, String> {
    // The recovery before a rewind marks segments as ready even then.
    if archive::setting(job, "archive_mode").await.as_deref() == Some("off") {
        return Ok(true);
    }
    let control = controldata::read_all(job.ctx()).await;
    let control = control.map_err(|err| chain(&err))?;
    let empty = Ledger::new(control.data.system_id, control.wal_segment);
    let megabytes = job.ctx().cluster().native.unarchived_wal_max_mb;
    let mut files = Unarchived::of(&job.ctx().data_dir());
    files.cancel = job.cancel.clone();
    let copy = move || files.copy_all(empty, fork, megabytes.saturating_mul(1 << 20));
    let copied = job.blocking(copy).await;
    copied.map_err(|err| format!("WAL that the archive lacks cannot be copied aside: {err}"))
}
