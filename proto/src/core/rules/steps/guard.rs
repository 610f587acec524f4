//! Gives the guardian process a deadline for killing PostgreSQL (*arms* it), before PostgreSQL may
//! accept writes.

use crate::core::decision::Action;
use crate::core::judge::tenure::Tenure;
use crate::core::rules::context::Context;
use crate::core::seen::Session;
use crate::ids::Epoch;
use crate::time::MonoTime;
use std::time::Duration;

/// The retry interval for sending the kill deadline to the guardian process. A working guardian
/// confirms within a millisecond.
const ARM_AGAIN: Duration = Duration::from_millis(20);

/// Whether the guardian has confirmed the deadline at which it kills PostgreSQL. If not, sends it
/// the deadline (guarantee S2).
pub fn armed(cx: &mut Context, tenure: &Tenure) -> bool {
    let confirmed = cx
        .seen
        .guardian
        .armed
        .is_some_and(|armed| armed.epoch == tenure.epoch && armed.deadline > cx.seen.now);
    if !confirmed {
        order_arm(cx, tenure.epoch, first_deadline(cx, tenure));
    }
    confirmed
}

/// Sets the guardian's deadline for killing the primary again after a pause, during which there is
/// none (guarantee S13). This happens even while a job runs or the server does not respond.
pub fn after_pause(cx: &mut Context) {
    let is_created = cx.memory.bootstrap.making || cx.memory.bootstrap.made;
    let writes = cx.may_write() && cx.only_archives().is_none() && !is_created;
    if let Some(tenure) = cx.tenure().filter(|_| writes && !cx.paused()) {
        armed(cx, &tenure);
    }
}

/// The first deadline at which the guardian process is to kill PostgreSQL. It allows for a lowered
/// `ttl`, because the renewal thread may already be moving `/leader` to a shorter etcd lease.
fn first_deadline(cx: &Context, tenure: &Tenure) -> MonoTime {
    let ttl = cx.settings.cluster.timing.ttl();
    let longer = cx.seen.dcs.session.filter(|session| session.ttl > ttl);
    match longer.filter(|_| !cx.is_native()) {
        Some(session) => {
            Tenure::compatible(&Session { ttl, ..session }, tenure.epoch, cx.fencing_time())
                .deadline
        }
        None => tenure.deadline,
    }
}

/// Whether PostgreSQL would be killed before this etcd lease can expire, so that `/leader` on it
/// may become the lock (guarantee S2). Orders a shorter deadline if the guardian still has that of
/// a longer lease.
pub fn within(cx: &mut Context, session: &Session) -> bool {
    let latest = Tenure::compatible(session, Epoch(0), cx.fencing_time()).deadline;
    let Some(armed) = cx.seen.guardian.armed.filter(|a| a.deadline > latest) else {
        return true;
    };
    // The deadline of a nearly expired etcd lease would stop the primary, so wait for the next keepalive.
    if cx.seen.now < session.sent_at + session.ttl / 2 {
        order_arm(cx, armed.epoch, latest);
    }
    false
}

/// Sends a deadline to the guardian, at a limited rate: a refusal triggers a new decision and would cause a busy loop.
pub fn order_arm(cx: &mut Context, epoch: Epoch, deadline: MonoTime) {
    let again = cx.memory.housekeeping.arm_ordered.map(|at| at + ARM_AGAIN);
    if let Some(again) = again.filter(|again| cx.seen.now < *again) {
        return cx.wake(again);
    }
    cx.memory.housekeeping.arm_ordered = Some(cx.seen.now);
    cx.push(Action::Arm { epoch, deadline });
    cx.wake_in(ARM_AGAIN);
}
