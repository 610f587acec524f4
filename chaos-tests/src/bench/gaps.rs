//! Measures for how long writes are interrupted.

use super::Figures;
use crate::cluster::{Cluster, Settled};
use crate::fault::Fault;
use crate::steps::{self, REST, SETTLE_LIMIT};
use crate::workload::Writer;
use anyhow::Result;
use std::time::{Duration, Instant};

/// The length of the etcd outage.
const OUTAGE: Duration = Duration::from_secs(15);

/// The maximum number of etcd outages to measure. Each takes long, and the results hardly differ.
const OUTAGES_MAX: usize = 3;

pub(super) async fn with_quorum(
    cluster: &Cluster,
    rounds: usize,
    figures: &mut Figures,
) -> Result<()> {
    let writer = Writer::through_haproxy(cluster).await?;
    for _ in 0..rounds {
        let done = steps::switchover(cluster, &writer, &at_rest(cluster).await?, None).await?;
        figures.note("switchover through HAProxy, s", done.gap.as_secs_f64());
        let done = steps::kill_postmaster(cluster, &writer, &at_rest(cluster).await?).await?;
        figures.note("postmaster killed, s", done.gap.as_secs_f64());
        figures.note("node lost, quorum, s", lose_node(cluster, &writer).await?);
    }
    writer.stop().await;
    let writer = Writer::on_all_members(2, cluster);
    for _ in 0..rounds {
        let done = steps::switchover(cluster, &writer, &at_rest(cluster).await?, None).await?;
        figures.note(
            "switchover, client knows all hosts, s",
            done.gap.as_secs_f64(),
        );
    }
    Ok(())
}

pub(super) async fn asynchronous(
    cluster: &Cluster,
    rounds: usize,
    figures: &mut Figures,
) -> Result<()> {
    let writer = Writer::through_haproxy(cluster).await?;
    for _ in 0..rounds {
        steps::usual_lease(cluster).await?;
        figures.note(
            "node lost, asynchronous, s",
            lose_node(cluster, &writer).await?,
        );
    }
    for _ in 0..rounds.min(OUTAGES_MAX) {
        at_rest(cluster).await?;
        let from = Instant::now();
        Fault::FreezeEtcd.inject(cluster)?;
        tokio::time::sleep(OUTAGE).await;
        Fault::ThawEtcd.inject(cluster)?;
        at_rest(cluster).await?;
        let done = steps::measure(cluster, &writer, from, |_| true).await?;
        figures.note("etcd unavailable for 15 s, s", done.gap.as_secs_f64());
    }
    Ok(())
}

/// Waits until the cluster is stable, and then for a random time, so that events do not always meet the agents' timers
/// in the same phase.
async fn at_rest(cluster: &Cluster) -> Result<Settled> {
    tokio::time::sleep(Duration::from_millis(fastrand::u64(..500))).await;
    cluster.steady(REST, SETTLE_LIMIT).await
}

/// Kills the leader's node, and returns the write gap in seconds. The node has rejoined afterwards.
async fn lose_node(cluster: &Cluster, writer: &Writer) -> Result<f64> {
    let before = at_rest(cluster).await?;
    let done = steps::lose_leader(cluster, writer, &before).await?;
    steps::return_node(cluster, writer, before.leader).await?;
    Ok(done.gap.as_secs_f64())
}
