//! The one checkpoint before a failover stops a healthy primary. Clients work meanwhile, and would otherwise wait for
//! the shutdown to write the same pages.
//!
//! The worst case: the checkpointer hangs although the disks pass their checks, and the failover begins `ttl` later.

use crate::core::decision::{Action, LogLevel};
use crate::core::rules::context::Context;
use crate::core::seen::Task;
use crate::dcs::FailoverRecord;

/// Whether this request waits for its checkpoint, which is ordered if necessary. A failover that interrupts other work
/// does not: its operator has waited already.
pub fn is_awaited(cx: &mut Context, record: &FailoverRecord) -> bool {
    if !is_wanted(cx, record) {
        return false;
    }
    if cx.may(Task::Checkpoint) {
        cx.log(LogLevel::Info, "running a checkpoint before the failover");
        cx.push(Action::CheckpointBeforeStop);
    }
    true
}

pub fn is_wanted(cx: &mut Context, record: &FailoverRecord) -> bool {
    let is_busy =
        cx.seen.job.is_some() || cx.memory.handover.is_some() || cx.memory.preparation.is_some();
    if record.is_switchover() || is_busy || !cx.is_primary() || cx.memory.trouble.is_some() {
        return false;
    }
    let now = cx.seen.now;
    let since = cx.memory.leader_request.seen_since(record.modified, now);
    let until = since + cx.settings.cluster.timing.ttl();
    let has_ended = cx
        .outcome(Task::Checkpoint)
        .is_some_and(|outcome| outcome.at >= since);
    if has_ended || now >= until {
        return false;
    }
    cx.wake(until);
    true
}
