//! Changing where a standby streams from, and restarting.

use super::reload;
use super::start;
use super::stop::{self, Stop};
use super::would_start;
use crate::postgres::pgdata;
use crate::postgres::shared::{JobCx, JobError, ProcessSet};
use crate::postgres::slots::sync_worker;
use proto::core::seen::{JobEnd, Upstream};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// [`proto::core::seen::Job::Follow`]. From PostgreSQL 14 on a reload is enough for all recovery
/// settings, but a server that was started without `standby.signal` is restarted: it would leave
/// recovery when its WAL ends.
pub(crate) async fn run(job: &JobCx, follow: &Upstream) -> Result<JobEnd, JobError> {
    let dir = job.ctx().data_dir();
    if !matches!(job.shared.process_set(), ProcessSet::Alive(_)) {
        return Err(JobError::other("PostgreSQL is not running"));
    }
    // S3: without a session, only a restart shows that the standby has left its old upstream.
    let leaves_unseen = !follow.streams() && job.shared.closed.load(Ordering::Relaxed);
    if leaves_unseen || !dir.join("standby.signal").exists() {
        let timeout = job.ctx().config().postgresql.pg_ctl_timeout;
        return restart(job, follow, true, timeout).await;
    }
    job.phase("reloading").await;
    let state = job.shared.conf_state(true, follow);
    if job.shared.write_conf(&state).await? && *follow != Upstream::None {
        job.shared.reload_untold.store(true, Ordering::Relaxed);
    }
    // Reload even if no file changed: an earlier write may not have been loaded.
    reload::for_source(&job.shared, &state).await?;
    job.shared.loaded(&state);
    tokio::spawn(sync_worker::end_outdated(job.ctx().clone()));
    if *follow != Upstream::None {
        job.shared.tell_reload(true, follow);
    }
    match &state.upstream {
        Upstream::Member { name, .. } | Upstream::Voter { name, .. } => {
            tracing::info!("this standby follows {name}")
        }
        Upstream::Remote { .. } => tracing::info!("this standby follows the remote primary"),
        Upstream::None => tracing::info!("this standby has no upstream server for now"),
    }
    Ok(JobEnd::Done)
}

/// [`proto::core::seen::Job::Restart`]: a fast shutdown without a timeout, then a start in the same role.
pub(crate) async fn again(
    job: &JobCx,
    follow: &Upstream,
    timeout: Duration,
    is_requested: bool,
) -> Result<JobEnd, JobError> {
    if is_requested
        && let Some(end) = super::copy_slots::with_requested_restart(job, follow, timeout).await
    {
        return end;
    }
    let standby = pgdata::has_signal_file(&job.ctx().data_dir());
    restart(job, follow, standby, timeout).await
}

async fn restart(
    job: &JobCx,
    follow: &Upstream,
    standby: bool,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    would_start::check(job, standby, follow).await?;
    let stop = Stop {
        // The checkpoints of a primary belong to its preparation, which knows how much time there is.
        checkpoint_first: standby,
        ..Stop::fast(None)
    };
    stop::halt(job, &stop).await?;
    let end = if standby {
        start::standby(job, follow, timeout).await
    } else {
        start::primary(job, timeout).await
    };
    if let Err(JobError::Failed(failure) | JobError::Diagnosed(failure, _)) = &end {
        tracing::error!(
            %failure,
            "PostgreSQL was stopped for a restart and did not start again"
        );
    }
    end
}
