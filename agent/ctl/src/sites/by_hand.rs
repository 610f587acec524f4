//! The WAL positions for an operator who swaps two sites with `demote-cluster` and `promote-cluster`. They are printed
//! on standard error, because scripts parse the standard output of these commands.

use super::proof;
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::access::wait::{self, Site};
use crate::error::{CtlResult, says};
use crate::output::console::note;
use proto::wal::Lsn;
use std::time::Duration;

/// How long the members may take to report their positions after the leader's demotion.
const REPORT_LIMIT: Duration = Duration::from_secs(5);

/// Prints where the WAL of a demoted cluster ends. `cluster` is its state before the demotion.
pub async fn print_end(session: &Session, cluster: &Cluster) {
    let mut members = cluster.contacts();
    // A standby that was down before cannot be ahead of the primary.
    members.retain(|name, _| {
        cluster.leader() == Some(name)
            || cluster
                .view
                .member(name)
                .is_some_and(|record| record.is_running())
    });
    let end = async || proof::end_of_wal(Site { session, cluster }, &members).await;
    note(&match wait::until(REPORT_LIMIT, end).await {
        Ok(end) => format!(
            "the WAL of this cluster ends at {end}. To lose no commit, promote the other cluster with `gardenctl promote-cluster --after {end}`"
        ),
        Err(why) => format!("the final WAL position is unknown, because {why}"),
    });
}

/// Waits until the standby cluster has replayed up to `end`.
///
/// # Errors
/// When that takes longer than `limit`.
pub async fn await_replay(
    session: &Session,
    cluster: &Cluster,
    end: Lsn,
    limit: Duration,
) -> CtlResult<()> {
    let replayed = async || proof::has_replayed(Site { session, cluster }, end, None).await;
    wait::until(limit, replayed).await.map(drop).or_else(|why| says(
        format!("the cluster was not promoted: {why}"),
        "promote the demoted cluster again, or point standby_cluster at its standby leader and repeat this command",
    ))
}
