//! The one checkpoint before a failover stops a healthy primary. Clients work meanwhile, and would otherwise wait for
//! the shutdown to write the same pages.
//!
//! The worst case: the checkpointer hangs although the disks pass their checks, and the failover begins `ttl` later.

use crate::core::decision::Action;
use crate::core::rules::context::Context;
use crate::core::seen::{FailoverCheckpoint, Task};
use crate::time::MonoTime;

/// Whether the failover must wait. Orders the checkpoint, and has the candidate judged again after it.
pub fn is_awaited(cx: &mut Context) -> bool {
    let Some(handover) = &cx.memory.handover else {
        return false;
    };
    let (before, until) = (handover.checkpoint, limit(cx, handover.since));
    let has_ended = cx
        .outcome(Task::Checkpoint)
        .is_some_and(|outcome| outcome.at >= handover.since);
    let is_healthy = cx.seen.job.is_none() && cx.is_primary() && cx.memory.trouble.is_none();
    let waits = before.is_some() && is_healthy && !has_ended && cx.seen.now < until;
    let has_waited = !waits && before == Some(FailoverCheckpoint::Running);
    if let Some(handover) = &mut cx.memory.handover {
        handover.checkpoint = waits.then_some(FailoverCheckpoint::Running);
        if has_waited {
            handover.since = cx.seen.now;
        }
    }
    if waits && cx.may(Task::Checkpoint) {
        cx.push(Action::CheckpointBeforeStop);
    }
    if waits || has_waited {
        cx.wake(if waits { until } else { cx.seen.now });
    }
    waits || has_waited
}

/// Whether a failover waits for its checkpoint.
pub fn is_running(cx: &Context) -> bool {
    cx.memory.handover.as_ref().is_some_and(|handover| {
        handover.checkpoint == Some(FailoverCheckpoint::Running)
            && cx.seen.now < limit(cx, handover.since)
    })
}

fn limit(cx: &Context, since: MonoTime) -> MonoTime {
    since + cx.settings.cluster.timing.ttl()
}
