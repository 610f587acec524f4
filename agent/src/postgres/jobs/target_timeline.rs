//! Which timeline a standby is started for.
//!
//! With `recovery_target_timeline = latest`, PostgreSQL goes to the highest timeline that has a history file in the
//! archive or in `pg_wal`, whoever has made it (PostgreSQL source, `findNewestTimeLine`). Somebody who promotes a standby
//! by hand leaves such a file behind, and every standby that is started from then on either does not come up ("requested
//! timeline 2 is not a child of this server's history") or replays WAL that no leader ever had. It is started for the
//! leader's timeline instead, by its number.
//!
//! A server that was started for a number does not follow the next promotion, and only a restart changes the setting:
//! the rules order it when the leader has a newer timeline (`core/rules/follow/mod.rs`).

use super::archive;
use crate::postgres::observe::waits;
use crate::postgres::pgdata::controldata;
use crate::postgres::pgdata::history;
use crate::postgres::shared::{JobCx, JobError};
use proto::wal::Timeline;
use std::time::Duration;

/// An archive that takes longer holds PostgreSQL up, too, which then says so.
const LOOK_LIMIT: Duration = Duration::from_secs(5);

/// The number of the timeline that a standby has to be started for; `None` where `latest` is right.
pub(crate) async fn for_start(job: &JobCx) -> Result<Option<Timeline>, JobError> {
    let Some(led) = *job.shared.led.borrow() else {
        return Ok(None);
    };
    let stray = led.next();
    if !is_known(job, stray).await? {
        return Ok(None);
    }
    let control = controldata::read(job.ctx()).await?;
    let own = control.timeline.max(control.min_recovery_timeline);
    if own > led {
        // It was on that timeline itself, and shows its position before it is rewound.
        return Ok(None);
    }
    for target in [led, own] {
        if target == Timeline::FIRST || is_known(job, target).await? {
            tracing::warn!(
                "the archive has a timeline {stray} that no leader had: somebody has promoted a server by hand. This \
                 standby is started with recovery_target_timeline = {target}. Until the next promotion, a restore to \
                 the latest timeline ends on {stray}: `gardenctl switchover` mends that"
            );
            return Ok(Some(target));
        }
    }
    Ok(None)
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
    let restore = waits::restore_command(&job.ctx().config(), &job.ctx().cluster());
    let Some(restore) = restore.filter(|command| !command.is_empty()) else {
        return Ok(false);
    };
    let name = history::name(timeline);
    let found = archive::has(&dir, &restore, &name, LOOK_LIMIT, &job.cancel).await;
    job.check()?;
    Ok(found?)
}
