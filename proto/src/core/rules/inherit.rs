//! etcd still names this member as the leader, typically after a restart of the agent.

use super::context::Context;
use super::steps::{claim, fence};
use crate::core::judge::transactions;
use crate::core::reason::Reason;
use crate::core::seen::Task;
use crate::dcs::ClusterView;

/// Handles a leader lock in our name that dates from before a restart of the agent, or from an expired lease.
pub fn inherit(cx: &mut Context) -> Reason {
    if cx.is_native() {
        // The lease in `/record` cannot be renewed. In pause the primary still runs, and would be stopped when the pause
        // ends. Take the lock again, in the next epoch, to remain the leader.
        if cx.paused() && cx.is_primary() {
            claim::claim(cx);
        }
        return Reason::Inherit;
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
        && fence::within(cx, &session)
    {
        cx.write(Task::Lock, txn);
    }
    Reason::Inherit
}
