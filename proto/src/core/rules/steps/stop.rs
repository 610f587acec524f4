//! Stops a PostgreSQL server that must not keep running.

use crate::core::decision::Action;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{Job, StopMode, StopReason};
use crate::time::MonoTime;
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
    cx.memory.rejoin.doubt();
    cx.start(Job::Stop {
        mode,
        checkpoint_first: false,
        timeout,
        why,
    });
    reason
}

pub fn deposed(cx: &mut Context) -> Reason {
    stop_for(
        cx,
        StopReason::LostLock,
        StopMode::Immediate,
        Reason::NoLock,
    )
}

/// Guarantee S2: after a pause, the guardian process has no deadline for killing a primary until
/// this member holds the lock again. The primary is stopped if that takes longer than
/// `retry_timeout`.
pub fn unguarded(cx: &mut Context, since: MonoTime) -> Option<Reason> {
    if cx.paused() || cx.seen.guardian.armed.is_some() {
        return None;
    }
    let since = since.max(cx.memory.paused_at.unwrap_or(since));
    let limit = since + cx.settings.cluster.timing.retry_timeout();
    if cx.seen.now < limit {
        cx.wake(limit);
        return None;
    }
    Some(deposed(cx))
}
