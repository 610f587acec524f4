//! The leader's postmaster is suspended. Open sessions, the agent's among them, continue working, but nobody can
//! connect.

use super::{Fixture, metric_until, scene, stop};
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{self, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{Writer, process};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const TROUBLE: &str = "PostgreSQL accepts no new session";
const METRIC: &str = "garden_agent_postgres_stalled";

#[test]
fn a_stopped_postmaster_is_reported_and_then_a_standby_takes_over() {
    let timeout = |time: &str| json!({ "garden": { "primary_stall_timeout": time } });
    scene(json!(true), timeout("300s"), async |scene| {
        let writer = Writer::through_haproxy(&scene.cluster).await?;
        let from = Instant::now();
        let outlook = "It requests a failover when that has lasted for 300s";
        let postmaster = stop_and_see_reports(scene, outlook).await?;
        // The takeover ends the reported state, so it must not be due before the tools have responded.
        scene.cluster.patch(timeout("8s")).await?;

        let successor = scene.cluster.member(scene.synchronous()?)?;
        let port = successor.postgres_port;
        writer.wait_ack_by(port, from, SETTLE_LIMIT).await?;
        let first = writer.ledger().first_by(port, from).context("a row")?;
        let waited = first.at - from;
        ensure!(waited >= Duration::from_secs(8), "only {waited:?}");
        let log = scene.log()?;
        let request = format!("requesting a failover to {}", successor.name);
        let explains = |line: &str| line.contains(TROUBLE) && line.contains(&request);
        ensure!(log.lines().any(explains), "{log}");
        rejoins(scene, writer, postmaster).await
    });
}

#[test]
fn a_stopped_postmaster_refuses_a_switchover_and_allows_a_failover() {
    let dynamic = json!({ "garden": { "primary_stall_timeout": 0 } });
    scene(json!(true), dynamic, async |scene| {
        let cluster = &scene.cluster;
        let writer = Writer::through_haproxy(cluster).await?;
        let outlook = "It keeps the lock while its agent runs";
        let postmaster = stop_and_see_reports(scene, outlook).await?;

        let candidate = &cluster.member(scene.synchronous()?)?.name;
        let order = |kind| [kind, SCOPE, "--candidate", candidate, "--force"];
        // As with patronictl, only the output, not the exit status, shows a refusal.
        let (_, said) = cluster.ctl(&order("switchover")).await?;
        ensure!(said.contains("Switchover failed"), "{said}");
        let reason = format!("{TROUBLE}, so the primary cannot shut down cleanly: use failover");
        ensure!(said.contains(&reason), "{said}");
        let holder = cluster.key("leader").await?;
        ensure!(holder.as_ref() == Some(&scene.leader()?.name), "{holder:?}");
        ensure!(process::alive(postmaster), "the postmaster was killed");

        let said = cluster.ctl_ok(&order("failover")).await?;
        ensure!(said.contains("Successfully failed over"), "{said}");
        rejoins(scene, writer, postmaster).await
    });
}

/// Suspends the leader's postmaster, checks that this is reported, and returns its pid. `outlook` is what the tools
/// must say about a takeover.
async fn stop_and_see_reports(scene: &Fixture, outlook: &str) -> Result<i32> {
    let (cluster, leader) = (&scene.cluster, scene.leader()?);
    metric_until(leader, METRIC, 0.0).await?;
    let postmaster = leader.postmaster().context("a postmaster")?;
    stop(postmaster)?;

    let key = format!("members/{}", leader.name);
    let troubled = |record: &Value| record["garden_trouble"] == "no_sessions";
    cluster.key_until(&key, "the trouble", troubled).await?;
    let (list, (status, doctor), ()) = tokio::try_join!(
        cluster.ctl_ok(&["list"]),
        cluster.ctl(&["doctor"]),
        metric_until(leader, METRIC, 1.0),
    )?;
    ensure!(status.code() == Some(1), "{status}: {doctor}");
    let remark = format!("{}: {TROUBLE}", leader.name);
    for said in [list, doctor] {
        ensure!(said.contains(&remark) && said.contains(outlook), "{said}");
    }
    scene.warns(TROUBLE).await?;
    Ok(postmaster)
}

/// The test never resumes the suspended postmaster, so the agent must kill it.
async fn rejoins(scene: &Fixture, writer: Writer, postmaster: i32) -> Result<()> {
    let (old, new) = (scene.before.leader, scene.synchronous()?);
    let after = steps::measure(&scene.cluster, &writer, Instant::now(), |now| {
        now.leader == new && now.replicas.contains(&old)
    });
    let after = after.await?.settled;
    ensure!(!process::alive(postmaster), "the old postmaster is left");
    metric_until(scene.leader()?, METRIC, 0.0).await?;
    scene.nothing_lost(writer, &after).await
}
