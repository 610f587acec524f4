//! etcd still names this member as the leader, typically after a restart of the agent.

use super::context::Context;
use super::steps::claim;
use crate::core::reason::Reason;

/// Handles a leader lock in our name that dates from before a restart of the agent, or from an expired lease.
pub fn inherit(cx: &mut Context) -> Reason {
    let refusal = claim::evidence::inherited(cx).and_then(|evidence| claim::claim(cx, evidence));
    refusal.unwrap_or(Reason::Inherit)
}
