//! etcd still names this member as the leader, typically after a restart of the agent.

use super::context::Context;
use super::steps::{claim, guard, stop};
use crate::core::decision::Action;
use crate::core::judge::transactions;
use crate::core::reason::Reason;
use crate::core::seen::{StopMode, StopReason, Task};
use crate::dcs::ClusterView;

/// Handles a leader lock in our name that dates from before a restart of the agent, or from an expired lease.
pub fn inherit(cx: &mut Context) -> Reason {
    if cx.is_native() {
        // We cannot renew the lease in `/record`, and must take the lock again in a new epoch.
        // First stop a server that is or may become writable. The guardian's deadline for killing
        // it stays set meanwhile.
        if cx.may_write() && !cx.paused() {
            return stop::stop_for(cx, StopReason::LostLock, StopMode::Fast, Reason::LeaseSpent);
        }
        if cx.paused() {
            if cx.seen.guardian.armed.is_some() {
                cx.push(Action::Disarm);
            }
            // The agent was restarted during a pause, and its primary would be stopped when the
            // pause ends. Take the lock again, in the next epoch, to remain the leader.
            if cx.is_primary() {
                claim::claim(cx);
            }
        }
        return Reason::Inherit;
    }
    if let Some(resumed) = cx.memory.paused_at.filter(|_| cx.may_write())
        && let Some(reason) = stop::unguarded(cx, resumed)
    {
        return reason;
    }
    let view = cx.view().filter(|_| cx.seen.dcs.confirmed);
    // Guarantee L10: do not rewrite `/leader` if it is already attached to our etcd lease. That
    // lease has expired by our clock, and a write would not extend it. The next keepalive either
    // renews the lease or finds it gone.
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
