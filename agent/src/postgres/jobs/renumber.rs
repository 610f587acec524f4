//! Prepares the rewind of a timeline that has the number of another timeline of the source.
//!
//! `pg_rewind` does nothing if both servers have the same timeline number, and compares their histories only otherwise.
//! So the local data is first moved to a new timeline, which the rewind discards again.

use super::single_user;
use crate::postgres::connect::{first_record, lineage};
use crate::postgres::pgdata::{controldata, history, remove_durably, wal_end};
use crate::postgres::shared::{JobCx, JobError};
use garden_report::lost::fork;
use proto::core::seen::Upstream;
use proto::ids::MemberName;
use proto::wal::{Timeline, TimelineHistory};
use std::path::Path;

/// The source's history, if `pg_rewind` would mistake a local timeline for one of the source.
pub(super) async fn needed(
    job: &JobCx,
    source: &Upstream,
) -> Result<Option<TimelineHistory>, JobError> {
    let (own, dir) = (
        controldata::read(job.ctx()).await?.timeline,
        job.ctx().data_dir(),
    );
    let Some(mine) = job.blocking(move || Ok(history::of(&dir, own))).await? else {
        return Ok(None);
    };
    let theirs = lineage::ask(job.ctx(), MemberName::from("source"), source).await;
    let theirs = theirs.map_err(|err| JobError::source(&err))?.history;
    let mut marked = mine.clone();
    first_record::copy_mark(&theirs, &mut marked);
    let same_number = own == theirs.timeline && fork::find(&mine, &theirs).is_some();
    Ok((same_number || marked != mine).then_some(theirs))
}

/// Moves the stopped server to a timeline above the source's. The caller must have marked the data directory as being
/// rewound: no other member may see this timeline, which would seem to be the newest.
pub(super) async fn run(job: &JobCx, theirs: TimelineHistory) -> Result<(), JobError> {
    job.phase("renumbering the timeline").await;
    tracing::info!(
        "the source has another timeline with the same number: renumbering the local timeline for pg_rewind"
    );
    let (dir, above) = (job.ctx().data_dir(), theirs.timeline);
    job.blocking(move || {
        history::occupy(&dir, above)?;
        std::fs::write(dir.join("recovery.signal"), "")
    })
    .await?;
    // Archive recovery ends with a new timeline. Its checkpoints must not remove the WAL that `pg_rewind` reads.
    let settings = [
        "restore_command=false",
        "recovery_target_timeline=current",
        "recovery_end_command=",
        "recovery_min_apply_delay=0",
        "archive_mode=off",
        "wal_keep_size=1TB",
        // Hot standby refuses settings such as `max_connections` below the values in the control file.
        "hot_standby=off",
    ];
    single_user::recover(job, &settings).await?;
    let (new, dir) = (
        controldata::read(job.ctx()).await?.timeline,
        job.ctx().data_dir(),
    );
    job.blocking(move || {
        let mine = history::of(&dir, new).filter(|_| new > above);
        let mut mine =
            mine.ok_or_else(|| std::io::Error::other("recovery has created no timeline"))?;
        first_record::copy_mark(&theirs, &mut mine);
        history::write(&dir, &mine)
    })
    .await
}

/// Removes the segments of the temporary timeline, whose number the next promotion uses. `pg_rewind` keeps those that
/// it has read before the point of divergence. Does blocking I/O.
pub(super) fn clean_up(dir: &Path, source: Timeline) -> std::io::Result<()> {
    let (wal, temporary) = (dir.join("pg_wal"), format!("{:08X}", source.next().0));
    let names =
        wal_end::segments(&wal).ok_or_else(|| std::io::Error::other("cannot list pg_wal"))?;
    let mut stale = names.iter().filter(|name| **name > temporary);
    stale.try_for_each(|name| remove_durably(&wal.join(name)))
}
