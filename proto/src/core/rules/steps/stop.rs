//! Stops a PostgreSQL server that must not keep running.

use crate::core::decision::Action;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{Job, StopMode, StopReason};
use std::time::Duration;

/// Stops PostgreSQL, after cancelling any other running job.
pub fn stop_for(cx: &mut Context, why: StopReason, mode: StopMode, reason: Reason) -> Reason {
    if let Some(job) = &cx.seen.job {
        if !job.cancelled && !matches!(job.job, Job::Stop { .. }) {
            cx.push(Action::Cancel(job.id));
        }
        cx.wake_in(Duration::from_millis(100));
        return reason;
    }
    // The stop may take until the lease expires, when the guardian process kills PostgreSQL.
    let timeout = cx
        .tenure()
        .map(|t| cx.seen.now.until(t.deadline))
        .filter(|left| !left.is_zero());
    cx.start(Job::Stop {
        mode,
        checkpoint_first: false,
        timeout,
        why,
    });
    reason
}

/// Stops a server whose data directory is gone, went back in time or will not be kept.
pub fn abort(cx: &mut Context, why: StopReason) {
    cx.start(Job::Stop {
        mode: StopMode::Immediate,
        checkpoint_first: false,
        timeout: Some(cx.settings.cluster.timing.retry_timeout()),
        why,
    });
}

/// Cancels the running job. Returns `None` if there is none, or it is being cancelled already.
pub fn cancel_job(cx: &mut Context, why: &str) -> Option<Reason> {
    let running = cx.seen.job.as_ref().filter(|running| !running.cancelled)?;
    cx.push(Action::Cancel(running.id));
    Some(Reason::JobCancelled {
        job: running.job.label(),
        why: why.to_owned(),
    })
}
