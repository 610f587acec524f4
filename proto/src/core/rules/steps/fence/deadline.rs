//! Gives the guardian process a deadline for killing PostgreSQL (*arms* it), before PostgreSQL may
//! accept writes.

use crate::core::decision::Action;
use crate::core::judge::tenure::Tenure;
use crate::core::rules::context::Context;
use crate::core::seen::{ARM_AGAIN, Session};
use crate::dcs::ClusterView;
use crate::ids::Epoch;
use crate::time::MonoTime;

/// Whether the leader's server may be started as a primary or promoted. In pause no deadline may be left, because it
/// would not be extended.
pub fn may_open(cx: &Context, tenure: &Tenure) -> bool {
    match cx.paused() {
        true => cx.seen.guardian.armed.is_none(),
        false => is_confirmed(cx, tenure),
    }
}

fn is_confirmed(cx: &Context, tenure: &Tenure) -> bool {
    let armed = cx.seen.guardian.armed;
    armed.is_some_and(|armed| armed.epoch == tenure.epoch && armed.deadline > cx.seen.now)
}

/// Sends the guardian the first deadline of this leadership, or that of new failsafe grants. Renewals of the lease
/// extend the deadline without a decision. Returns whether the guardian has confirmed one.
pub(super) fn set(cx: &mut Context, tenure: &Tenure) -> bool {
    let confirmed = is_confirmed(cx, tenure);
    let current = cx.seen.guardian.armed.map(|armed| armed.deadline);
    let granted = cx.memory.leading.failsafe_until();
    if !confirmed {
        order_arm(cx, tenure.epoch, first_deadline(cx, tenure));
    } else if let Some(until) = granted.filter(|at| *at >= tenure.deadline && granted > current) {
        order_arm(cx, tenure.epoch, until);
    }
    confirmed
}

pub(super) fn clear(cx: &mut Context) {
    if cx.seen.guardian.armed.is_some() {
        cx.push(Action::Disarm);
    }
}

/// An agent that stays to resume poolers must not repeat the request: each confirmation causes a decision.
pub(super) fn clear_before_exit(cx: &mut Context) {
    match cx.memory.hold.is_empty() {
        true => cx.push(Action::Disarm),
        false => clear(cx),
    }
}

/// Guarantee S2: sets the guardian's deadline for killing PostgreSQL before the new cluster's keys
/// are written. The write may commit without our knowledge; other members could then clone our
/// server and fail over when our lease expires. Retries do not extend the deadline, because any
/// earlier attempt may have committed.
pub fn ready_to_publish(cx: &mut Context, view: &ClusterView, session: &Session) -> bool {
    if cx.paused() {
        return true;
    }
    let epoch = view
        .record
        .as_ref()
        .map_or(Epoch(0), |entry| entry.record.epoch);
    let tenure = Tenure::compatible(session, epoch, cx.fencing_time());
    cx.seen.now < tenure.soft_deadline && set(cx, &tenure)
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
fn order_arm(cx: &mut Context, epoch: Epoch, deadline: MonoTime) {
    if let Err(again) = cx.memory.fencing.arm(cx.seen.now) {
        return cx.wake(again);
    }
    cx.push(Action::Arm { epoch, deadline });
    cx.wake_in(ARM_AGAIN);
}
