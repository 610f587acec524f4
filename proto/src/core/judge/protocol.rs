//! The protocol between garden-agent members, beyond what Patroni knows.

use crate::dcs::{Capabilities, ClusterView};

/// Version of the protocol between garden-agent members.
pub const PROTOCOL: u32 = 1;

/// What this version can do beyond Patroni.
pub fn capabilities() -> Capabilities {
    Capabilities {
        protocol: PROTOCOL,
        record: true,
        fence: true,
        defaults: true,
        damage: true,
    }
}

/// Whether a member with these capabilities supports `/record` as the leader lock.
pub fn speaks_our_protocol(capabilities: Option<Capabilities>) -> bool {
    capabilities.is_some_and(|c| c.protocol == PROTOCOL && c.record)
}

/// Whether every member runs garden-agent rather than Patroni.
pub fn all_ours(view: &ClusterView) -> bool {
    let mut members = view.members.values();
    members.all(|member| member.record.capabilities.is_some())
}
