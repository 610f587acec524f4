//! A primary that runs without a deadline when a pause ends.

use super::{quorum, synchronous};
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::Fault;
use serde_json::{Value, json};
use std::time::Duration;

/// Longer than the takeover wait, so that an election would have ended.
const ELECTION: Duration = Duration::from_secs(9);

/// In pause, node1's agent releases the lock and is stopped, and its primary is started by hand.
async fn restart_by_hand(scene: &Fixture) -> Result<()> {
    let (cluster, leader) = (&scene.cluster, scene.member(0)?);
    cluster.ctl_ok(&["pause", "--wait"]).await?;
    cluster.pg_ctl(leader, &["stop"])?;
    cluster.key_until("leader", "none", Value::is_null).await?;
    leader.stop_agent()?;
    let log = leader.data_dir().join("by-hand.log");
    cluster.pg_ctl(leader, &["start", "-l", &log.to_string_lossy()])?;
    let standbys = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
    leader.sql_until(standbys, "2").await?;
    scene.writes_on(&[0]).await
}

async fn restart_standby_agents(scene: &Fixture) -> Result<()> {
    for index in [1, 2] {
        let member = scene.member(index)?;
        Fault::KillAgent(index).inject(&scene.cluster)?;
        ensure!(member.wait_agent(ELECTION), "the agent has not exited");
        member.start()?;
        member.check_until("/health", 200).await?;
    }
    Ok(())
}

async fn only_node1_writes(scene: Fixture) -> Result<()> {
    tokio::try_join!(
        scene.does_not_lead(1, ELECTION),
        scene.does_not_lead(2, ELECTION)
    )?;
    scene.writes_on(&[0]).await?;
    scene.member(0)?.start()?;
    scene.recovers_without_loss().await
}

async fn resume_after_restarts(scene: Fixture) -> Result<()> {
    restart_by_hand(&scene).await?;
    restart_standby_agents(&scene).await?;
    scene.cluster.patch(json!({ "pause": null })).await?;
    only_node1_writes(scene).await
}

#[test]
fn restarted_agents_leave_an_asynchronous_primary_without_its_agent_alone() {
    scene(3, json!({}), resume_after_restarts);
}

#[test]
fn a_failover_in_pause_is_refused_while_a_primary_with_a_released_lock_sends_wal() {
    scene(3, synchronous(), async |scene| {
        restart_by_hand(&scene).await?;
        let failover = ["failover", "--force", "--candidate=node2"];
        let (_, printed) = scene.cluster.ctl(&failover).await?;
        scene.does_not_lead(1, ELECTION).await?;
        ensure!(printed.contains("--old-primary-is-down"), "{printed}");
        let (status, printed) = scene.cluster.ctl(&["resume"]).await?;
        ensure!(!status.success(), "resume has succeeded: {printed}");
        Ok(())
    });
}

#[test]
fn a_wrong_override_loses_no_synchronous_commit() {
    scene(3, quorum(), async |scene| {
        scene.lists("node2,node3").await?;
        restart_by_hand(&scene).await?;
        let forced = [
            "failover",
            "--force",
            "--candidate=node2",
            "--old-primary-is-down",
        ];
        scene.cluster.ctl(&forced).await?;
        scene.writes_on(&[1, 2]).await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn resume_replaces_an_asynchronous_leader_that_the_operator_declares_down() {
    scene(2, json!({}), async |scene| {
        scene.cluster.ctl_ok(&["pause", "--wait"]).await?;
        scene.cut_off(0)?;
        scene.member(0)?.lose()?;
        let resume = ["resume", "--old-primary-is-down"];
        scene.cluster.ctl_ok(&resume).await?;
        scene.writes_on(&[1]).await
    });
}

#[test]
fn an_isolated_asynchronous_leader_is_not_replaced_when_the_pause_is_removed_from_the_configuration()
 {
    scene(2, json!({}), async |scene| {
        let (cluster, standby) = (&scene.cluster, scene.member(1)?);
        cluster.ctl_ok(&["pause", "--wait"]).await?;
        scene.cut_off(0)?;
        cluster
            .key_until("members/node1", "gone", Value::is_null)
            .await?;
        standby.stop_agent()?;
        standby.start()?;
        standby.check_until("/health", 200).await?;
        let resume = json!({ "pause": null });
        standby.ask("PATCH", "/config", Some(&resume)).await?;
        scene.does_not_lead(1, 4 * ELECTION).await?;
        standby.logs("may still run as the primary").await?;
        scene.finish().await
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn restarted_agents_elect_no_leader_while_a_primary_without_its_agent_sends_wal() {
        scene(3, quorum(), async |scene| {
            scene.lists("node2,node3").await?;
            resume_after_restarts(scene).await
        });
    }
}
