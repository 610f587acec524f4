//! The leader's machine is frozen for less than `garden.patience`, as during a snapshot of a virtual machine.

use super::{Fixture, StandbyNames, resume, scene, stop};
use anyhow::{Context, Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::{Member, Writer, process, session};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Just below the default of `garden.patience`.
const STALL: Duration = Duration::from_millis(3500);

/// Longer than a standby waits for a silent leader, so a failover that the stall has started would be seen.
const AFTERMATH: Duration = Duration::from_secs(7);

#[test]
fn a_short_stall_of_the_leader_has_no_effect_with_quorum_commits() {
    scene(json!("quorum"), Value::Null, async |scene| {
        let names = StandbyNames::watch(scene).await?;
        outlasts_a_stall(scene).await?;
        names.were_never_empty(scene).await
    });
}

#[test]
fn a_short_stall_of_the_leader_has_no_effect_with_asynchronous_commits() {
    scene(json!(false), Value::Null, outlasts_a_stall);
}

async fn outlasts_a_stall(scene: &Fixture) -> Result<()> {
    let (cluster, leader) = (&scene.cluster, scene.leader()?);
    let writer = Writer::through_haproxy(cluster).await?;
    let postmaster = leader.postmaster().context("a postmaster")?;
    let direct = session::client(leader.postgres_port).await?;
    let proxied = session::client(cluster.ports().writes).await?;

    stall(leader).await?;

    writer.wait_ack_after(Instant::now(), NOTICED).await?;
    let after = cluster.steady(AFTERMATH, SETTLE_LIMIT).await?;
    scene.same_leader(&after)?;
    let same = leader.postmaster() == Some(postmaster);
    ensure!(same, "PostgreSQL was restarted");
    for (client, way) in [(direct, "directly"), (proxied, "through HAProxy")] {
        let answer = client.batch_execute("SELECT 1").await;
        answer.with_context(|| format!("the idle session that is connected {way}"))?;
    }
    scene.warns("this agent was stalled").await?;
    let said = cluster.ctl_ok(&["doctor"]).await?;
    let advises = said.contains(" has stalled for ") && said.contains("--set garden.patience=");
    ensure!(advises, "{said}");
    scene.nothing_lost(writer, &after).await
}

/// Suspends the agent, the guardian and all processes of PostgreSQL for the time [`STALL`].
async fn stall(member: &Member) -> Result<()> {
    let mut stopped = BTreeSet::new();
    let mut running = process::below(&member.dir);
    let main = [member.agent(), member.guardian(), member.postmaster()];
    let is_found = |pid: &Option<i32>| pid.is_some_and(|pid| running.contains(&pid));
    ensure!(main.iter().all(is_found), "{main:?} among {running:?}");
    // The time counts from the first signal, so that a busy machine does not make the stall longer.
    let end = tokio::time::Instant::now() + STALL;
    // A process may start a child, or end, before the signal reaches it.
    while !running.is_empty() {
        for pid in running {
            stop(pid).or_else(|error| unless_ended(pid, error))?;
            stopped.insert(pid);
        }
        running = process::below(&member.dir);
        running.retain(|pid| !stopped.contains(pid));
    }
    tokio::time::sleep_until(end).await;
    let resume = |pid| resume(pid).or_else(|error| unless_ended(pid, error));
    stopped.into_iter().try_for_each(resume)
}

fn unless_ended(pid: i32, error: anyhow::Error) -> Result<()> {
    match process::alive(pid) {
        true => Err(error),
        false => Ok(()),
    }
}
