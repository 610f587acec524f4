//! What `list` reports about a cluster that is one of two sites.

use crate::access::cluster::Cluster;

/// The key of the dynamic configuration in which `switchover-site` stores its progress.
pub const KEY: &str = "site_switchover";

/// The notes below the table of `list`: the standby leader's position, and an unfinished switchover.
pub fn notes(cluster: &Cluster) -> impl Iterator<Item = String> {
    let leader = cluster
        .leader_member()
        .filter(|_| cluster.config.standby_cluster.is_some());
    let position = leader.and_then(|(name, record)| {
        Some(format!(
            "the standby leader {name} has replayed WAL up to {}",
            record.replay_lsn?
        ))
    });
    position
        .into_iter()
        .chain(unfinished(cluster).map(String::from))
}

/// A sentence if `switchover-site` has not finished in this cluster.
pub fn unfinished(cluster: &Cluster) -> Option<&'static str> {
    (!cluster.view.config.document()?.get(KEY)?.is_null()).then_some(
        "`gardenctl switchover-site` has not finished, so both sites may be read-only, and the poolers paused. If it was interrupted, repeat it with the same options, or add --back",
    )
}
