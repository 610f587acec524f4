//! Measures the resource use of a healthy cluster.

use super::Figures;
use crate::cluster::Cluster;
use crate::member::Member;
use crate::steps::SETTLE_LIMIT;
use crate::workload::{self, Writer};
use crate::{process, session, store};
use anyhow::Result;
use nix::sys::signal::Signal;
use std::time::Duration;
use tokio::time::sleep;
use tokio_postgres::Client;

const MINUTE: Duration = Duration::from_secs(60);

/// Long enough for the agents to finish what a change has caused, and for PostgreSQL to report its statistics.
const CALM_DOWN: Duration = Duration::from_secs(15);

pub(super) async fn measure(cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    let leader = cluster.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
    // Measure with HAProxy suspended, because the cost of health checks depends on how often it sends them.
    cluster.haproxy().signal(Signal::SIGSTOP)?;
    let measured = idle(cluster, leader, figures).await;
    cluster.haproxy().signal(Signal::SIGCONT)?;
    measured?;
    one_write_a_second(cluster, leader, figures).await
}

async fn idle(cluster: &Cluster, leader: &Member, figures: &mut Figures) -> Result<()> {
    let client = session::client(leader.postgres_port).await?;
    // One transaction that never ends, so that our own queries are not counted.
    client.batch_execute("BEGIN").await?;
    sleep(CALM_DOWN).await;
    let (cpu, queries) = (cpu_seconds(leader), transactions(&client).await?);
    let of_all = || cluster.members().iter().map(cpu_seconds).sum::<f64>();
    let before = of_all();
    sleep(MINUTE).await;
    figures.note("idle cluster, CPU s a minute", of_all() - before);
    figures.note("idle leader, CPU s a minute", cpu_seconds(leader) - cpu);
    figures.note(
        "idle leader, queries a minute",
        transactions(&client).await? - queries,
    );
    let resident = processes(leader).filter_map(process::resident_mib).sum();
    figures.note("idle leader, resident MiB", resident);
    Ok(())
}

async fn one_write_a_second(
    cluster: &Cluster,
    leader: &Member,
    figures: &mut Figures,
) -> Result<()> {
    workload::create_table(leader.postgres_port).await?;
    let _writer = Writer::start_paced(1, leader.postgres_port, Duration::from_secs(1));
    sleep(CALM_DOWN).await;
    let cpu = cpu_seconds(leader);
    let (revision, bytes) = (store::revision(cluster).await?, written(cluster).await?);
    sleep(MINUTE).await;
    let revisions = i32::try_from(store::revision(cluster).await? - revision)?;
    figures.note(
        "a write a second, etcd revisions a minute",
        revisions.into(),
    );
    figures.note(
        "a write a second, kB into etcd a minute",
        (written(cluster).await? - bytes) / 1e3,
    );
    figures.note(
        "the same, with HAProxy's checks, CPU s a minute",
        cpu_seconds(leader) - cpu,
    );
    Ok(())
}

async fn transactions(client: &Client) -> Result<f64> {
    client
        .batch_execute("SELECT pg_stat_clear_snapshot()")
        .await?;
    let sql = "SELECT sum(xact_commit + xact_rollback)::float8 FROM pg_stat_database";
    Ok(client.query_one(sql, &[]).await?.try_get(0)?)
}

/// The bytes of all keys and values that were written to etcd. Its file grows by whole pages, too coarsely for a minute.
async fn written(cluster: &Cluster) -> Result<f64> {
    store::metric(cluster, "etcd_debugging_mvcc_total_put_size_in_bytes").await
}

/// The pids of the member's agent and of its guardian, the process that fences PostgreSQL.
fn processes(member: &Member) -> impl Iterator<Item = i32> {
    [member.agent(), member.guardian()].into_iter().flatten()
}

/// Includes the guardian's helper processes, which have its arguments.
fn cpu_seconds(member: &Member) -> f64 {
    let mut pids = process::below(&member.dir);
    pids.retain(|pid| {
        process::arguments(*pid)
            .get(1)
            .is_some_and(|word| word == "guardian")
    });
    let used: Duration = pids
        .into_iter()
        .chain(member.agent())
        .filter_map(process::cpu_time)
        .sum();
    used.as_secs_f64()
}
