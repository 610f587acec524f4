//! Chooses `recovery_target_timeline` for the start of a standby.
//!
//! With `latest`, PostgreSQL recovers to the highest timeline that has a history file in the archive or in `pg_wal`
//! (PostgreSQL source, `findNewestTimeLine`). A manual promotion of a standby leaves such a file. Every standby that
//! starts later then either fails ("requested timeline 2 is not a child of this server's history") or replays WAL that
//! no leader had. In that case the agent sets the number of the leader's timeline instead.
//!
//! A standby with a numeric target does not follow the next promotion, and the setting needs a
//! restart. The HA rules request that restart when the leader has a newer timeline
//! (`core/rules/follow/mod.rs`). In a standby cluster, the remote primary takes the leader's place.

use super::archive;
use crate::postgres::connect::lineage;
use crate::postgres::observe::waits;
use crate::postgres::pgdata::controldata;
use crate::postgres::pgdata::history;
use crate::postgres::shared::{JobCx, JobError};
use proto::core::seen::{Lineage, Upstream};
use proto::wal::Timeline;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The `recovery_target_timeline` for this start; `None` means `latest`.
pub(crate) async fn for_start(job: &JobCx) -> Result<Option<Timeline>, JobError> {
    let led = *job.shared.led.borrow();
    let led = match led {
        None => of_remote_primary(job).await?,
        known => known,
    };
    let Some(led) = led else {
        return Ok(None);
    };
    let stray = led.next();
    if !is_known(job, stray).await? {
        return Ok(None);
    }
    let control = controldata::read(job.ctx()).await?;
    let own = control.timeline.max(control.min_recovery_timeline);
    if own > led {
        // This server is already beyond the leader's timeline. It must start on its own timeline to
        // report its position before a rewind.
        return Ok(None);
    }
    // A former primary keeps to its own timeline until it has been compared with the leader.
    let uncompared =
        control.state.is_of_a_primary() && job.shared.archive_off.load(Ordering::Relaxed);
    for target in [if uncompared { own } else { led }, own] {
        if target == Timeline::FIRST || is_known(job, target).await? {
            tracing::warn!(
                "the archive has a timeline {stray} that no leader had: a server was promoted manually, or a restore was undone. This \
                 standby is started with recovery_target_timeline = {target}. Until the next promotion, a restore to \
                 the latest timeline ends on {stray}: `gardenctl switchover` fixes that"
            );
            return Ok(Some(target));
        }
    }
    Ok(None)
}

/// The timeline to follow towards a standby cluster's source, which is asked only if `latest` would leave our timeline. `None` if the
/// source is only an archive, or does not respond.
async fn of_remote_primary(job: &JobCx) -> Result<Option<Timeline>, JobError> {
    let Some(remote) = job.ctx().cluster().standby_cluster.clone() else {
        return Ok(None);
    };
    let source = Upstream::Remote {
        host: remote.host,
        port: remote.port,
        slot: None,
    };
    let own = controldata::read(job.ctx()).await?.last_timeline();
    if !source.streams() || !is_known(job, own.next()).await? {
        return Ok(None);
    }
    let asked = lineage::ask(job.ctx(), "remote".into(), &source);
    let answer = job.cancel.run_until_cancelled(asked).await;
    job.check()?;
    let Some(Ok(Lineage { history, .. })) = answer else {
        return Ok(None);
    };
    let mut latest = own.next();
    while latest < history.timeline && is_known(job, latest.next()).await? {
        latest = latest.next();
    }
    // Without the source's history file, `latest` can also end on a stray timeline below the source's. The WAL receiver
    // fetches that file, and the rules then restart this standby.
    let strays = latest < history.timeline && history.switch_point(latest).is_none();
    Ok(Some(if strays { own } else { history.timeline }))
}

/// Whether PostgreSQL would find the history file of this timeline.
async fn is_known(job: &JobCx, timeline: Timeline) -> Result<bool, JobError> {
    let dir = job.ctx().data_dir();
    let looked = dir.clone();
    if job
        .blocking(move || Ok(history::is_there(&looked, timeline)))
        .await?
    {
        return Ok(true);
    }
    let restore = waits::command_in_force(job.ctx());
    let Some(restore) = restore.filter(|command| !command.is_empty()) else {
        return Ok(false);
    };
    let name = history::name(timeline);
    // A timeout would count as a missing file. The caller does not wait, and ends the command with the start.
    let found = archive::has(&dir, &restore, &name, Duration::MAX, &job.cancel).await;
    job.check()?;
    Ok(found?)
}
