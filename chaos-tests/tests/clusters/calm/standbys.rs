//! Commits wait for a slow standby or for its replacement. They continue without one only when all standbys are down.

use super::{Fixture, NO_STANDBY, StandbyNames, in_background, metric_until, resume, scene, stop};
use anyhow::{Context, Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::steps::{REST, SETTLE_LIMIT};
use chaos_tests::{Member, Writer, session};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Longer than `garden.patience`, and shorter than `ttl`.
const STALL: Duration = Duration::from_secs(10);

const METRIC: &str = "garden_agent_commits_without_standby";
const REMARK: &str = "commits are acknowledged without a synchronous standby";

#[test]
fn commits_stop_waiting_only_when_the_standbys_are_down_in_mode_on() {
    scene(json!(true), Value::Null, stall_and_then_stop_the_standbys);
}

#[test]
fn commits_stop_waiting_only_when_the_standbys_are_down_in_quorum_mode() {
    scene(
        json!("quorum"),
        Value::Null,
        stall_and_then_stop_the_standbys,
    );
}

async fn stall_and_then_stop_the_standbys(scene: &Fixture) -> Result<()> {
    let (cluster, leader) = (&scene.cluster, scene.leader()?);
    let standbys = scene.before.replicas.iter().map(|i| cluster.member(*i));
    let standbys = standbys.collect::<Result<Vec<_>>>()?;
    let writer = Writer::through_haproxy(cluster).await?;
    commits_wait_for(scene, &standbys, &writer).await?;
    metric_until(leader, METRIC, 0.0).await?;
    let list = cluster.ctl_ok(&["list"]).await?;
    ensure!(!list.contains(REMARK), "{list}");

    // An agent that kept running would start its PostgreSQL again.
    standbys.iter().try_for_each(|member| member.stop_agent())?;
    writer.wait_ack_after(Instant::now(), NOTICED).await?;
    scene.warns(NO_STANDBY).await?;
    metric_until(leader, METRIC, 1.0).await?;
    let list = cluster.ctl_ok(&["list"]).await?;
    let remark = format!("{}: {REMARK}", leader.name);
    ensure!(list.contains(&remark), "{list}");

    standbys.iter().try_for_each(|member| member.start())?;
    let after = cluster.steady(REST, SETTLE_LIMIT).await?;
    scene.same_leader(&after)?;
    metric_until(leader, METRIC, 0.0).await?;
    scene.nothing_lost(writer, &after).await
}

/// Suspends the WAL receivers for the time [`STALL`].
async fn commits_wait_for(scene: &Fixture, standbys: &[&Member], writer: &Writer) -> Result<()> {
    let names = StandbyNames::watch(scene).await?;
    let client = session::client(scene.leader()?.postgres_port).await?;
    let mut receivers = Vec::new();
    for standby in standbys {
        receivers.push(stop_process(standby, "walreceiver").await?);
    }
    let stopped = Instant::now();
    let commit = in_background(client, "CREATE TABLE waited ()");
    tokio::time::sleep(STALL).await;
    ensure!(!commit.is_finished(), "no wait: {:?}", commit.await);
    let acks = writer.ledger().acks;
    let alone = acks.iter().filter(|ack| ack.sent > stopped).count();
    ensure!(alone == 0, "{alone} rows acknowledged that no standby has");

    receivers.into_iter().try_for_each(resume)?;
    let returned = timeout(NOTICED, commit).await;
    returned.context("the commit still waits")???;
    writer.wait_ack_after(Instant::now(), NOTICED).await?;
    names.were_never_empty(scene).await
}

/// PostgreSQL releases a waiting commit only when a standby replies. Everything that would cause a reply sooner or later
/// is switched off here, so the commit returns only if the agent causes one.
#[test]
fn a_waiting_commit_returns_through_the_standby_that_replaces_a_stalled_one() {
    let dynamic = json!({ "postgresql": { "parameters": {
        "autovacuum": "off",
        "wal_receiver_status_interval": "1h",
        "wal_receiver_timeout": 0,
        "wal_sender_timeout": 0,
    } } });
    scene(json!(true), dynamic, async |scene| {
        let (cluster, leader) = (&scene.cluster, scene.leader()?);
        let stalled = scene.synchronous()?;
        let other = scene.before.replicas.iter().find(|i| **i != stalled);
        let other = cluster.member(*other.context("another standby")?)?;
        // The background writer logs the running transactions every 15 s, and no setting prevents that.
        stop_process(leader, "background writer").await?;
        let names = StandbyNames::watch(scene).await?;
        let client = session::client(leader.postgres_port).await?;

        stop_process(cluster.member(stalled)?, "walreceiver").await?;
        let commit = in_background(client, "CREATE TABLE waited ()");
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        leader.sql_until(waiting, "1").await?;
        let returned = timeout(NOTICED, commit).await;
        returned.context("the commit still waits")???;

        let now = leader.sql("SHOW synchronous_standby_names").await?;
        ensure!(now.contains(&other.name), "commits wait for {now:?}");
        let table = "SELECT to_regclass('waited')";
        other.sql_until(table, "waited").await?;
        let only_other = |key: &Value| key["sync_standby"] == other.name;
        cluster.key_until("sync", &other.name, only_other).await?;
        names.were_never_empty(scene).await
    });
}

/// Suspends the process with this `backend_type`, and returns its pid.
async fn stop_process(member: &Member, kind: &str) -> Result<i32> {
    let query = format!("SELECT pid FROM pg_stat_activity WHERE backend_type = '{kind}'");
    let pid = member.sql(&query).await?.parse();
    let pid = pid.with_context(|| format!("{} has no {kind}", member.name))?;
    stop(pid)?;
    Ok(pid)
}
