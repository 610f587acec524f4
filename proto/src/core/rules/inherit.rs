//! Our name stands in etcd, from an earlier life of this agent.

use super::context::Context;
use super::steps::{claim, guard, stop};
use crate::core::decision::Action;
use crate::core::judge::transactions;
use crate::core::reason::Reason;
use crate::core::seen::{StopMode, StopReason, Task};
use crate::dcs::ClusterView;

/// Our name stands in `/leader`, from an earlier life or on a lease that is gone.
pub fn inherit(cx: &mut Context) -> Reason {
    if cx.is_native() {
        // An earlier life led in an epoch that we cannot renew. A server that is writable, or may
        // become so, goes down first; then the epoch is over and the next one may be claimed. The
        // deadline stays armed meanwhile.
        if cx.may_write() && !cx.paused() {
            return stop::stop_for(cx, StopReason::LostLock, StopMode::Fast, Reason::LeaseSpent);
        }
        if cx.paused() {
            if cx.seen.guardian.armed.is_some() {
                cx.push(Action::Disarm);
            }
            // An agent that was restarted in pause: its PostgreSQL is the primary still, and would be
            // stopped when the pause ends. It leads on in the next epoch.
            if cx.is_primary() {
                claim::claim(cx);
            }
        }
        return Reason::Inherit;
    }
    let view = cx.view().filter(|_| cx.seen.dcs.confirmed);
    // L10: where the key is on our session already, writing it anew earns nothing. It has run out by our own clock, and
    // the next answer to the keeper either proves that etcd still has it, or takes the key away.
    let on_session = |view: &&ClusterView| {
        let lease = view.leader.as_ref().map(|leader| leader.lease);
        lease == cx.seen.dcs.session.as_ref().map(|session| session.id)
    };
    if let Some(session) = cx.seen.dcs.session
        && let Some(txn) = view
            .filter(|view| !on_session(view))
            .and_then(|view| transactions::inherit(view, cx.settings))
        && guard::within(cx, &session)
    {
        cx.write(Task::Lock, txn);
    }
    Reason::Inherit
}
