//! Members that fail during a pause.

use super::quorum;
use crate::networked::{BEYOND_TTL, scene};
use anyhow::ensure;
use chaos_tests::Fault;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::time::Duration;

#[test]
fn a_switchover_without_the_agent_of_a_voter_leaves_a_leader() {
    scene(3, quorum(), async |scene| {
        scene.lists("node2,node3").await?;
        scene.cluster.ctl_ok(&["pause", "--wait"]).await?;
        Fault::KillAgent(2).inject(&scene.cluster)?;
        // The request may be refused or carried out.
        scene
            .cluster
            .ctl(&["switchover", "--force", "--candidate", "node2"])
            .await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_primary_that_vanished_in_pause_is_replaced_before_wal_receiver_timeout() {
    let dynamic = json!({ "synchronous_mode": "quorum", "postgresql": { "parameters": { "wal_receiver_timeout": "10min" } } });
    scene(2, dynamic, async |scene| {
        scene.cluster.ctl_ok(&["pause", "--wait"]).await?;
        scene.cut_off(0)?;
        scene.member(0)?.lose()?;
        scene.cluster.patch(json!({ "pause": null })).await?;
        scene.writes_on(&[1]).await
    });
}

#[test]
fn a_primary_without_a_rival_keeps_running_when_the_pause_ends_as_it_returns() {
    scene(3, json!({}), async |scene| {
        scene.cluster.ctl_ok(&["pause", "--wait"]).await?;
        let returns = async {
            scene.cut_off(0)?;
            tokio::time::sleep(BEYOND_TTL).await;
            // The primary's agent reads this before anything else.
            let resume = json!({ "pause": null });
            let answer = scene
                .member(1)?
                .ask("PATCH", "/config", Some(&resume))
                .await?;
            ensure!(answer.status == 200, "{answer:?}");
            scene.network.heal()?;
            let leads = |key: &Value| key["role"] == "primary" && key["pause"] != true;
            scene
                .cluster
                .key_until("members/node1", "a primary", leads)
                .await?;
            Ok(())
        };
        scene
            .primary_survives(Duration::from_secs(10), returns)
            .await?;
        scene.finish().await
    });
}

#[test]
fn a_failover_is_refused_while_a_replaced_primary_runs() {
    scene(3, json!({}), async |scene| {
        let cluster = &scene.cluster;
        cluster.ctl_ok(&["pause", "--wait"]).await?;
        scene.cut_off(0)?;
        let forced = [
            "failover",
            "--force",
            "--candidate=node2",
            "--old-primary-is-down",
        ];
        scene.member(0)?.signal_agent(Signal::SIGSTOP)?;
        cluster.ctl_ok(&forced).await?;
        scene.writes_on(&[1]).await?;
        scene.member(0)?.signal_agent(Signal::SIGCONT)?;
        scene.network.heal()?;
        scene
            .member(0)?
            .logs("a member without the leader lock")
            .await?;
        let is_primary = |key: &Value| key["role"] == "primary";
        cluster
            .key_until("members/node1", "a primary", is_primary)
            .await?;
        cluster.pg_ctl(scene.member(1)?, &["stop"])?;
        cluster.key_until("leader", "none", Value::is_null).await?;
        let (_, printed) = cluster
            .ctl(&["failover", "--force", "--candidate=node3"])
            .await?;
        ensure!(printed.contains("node1 may still take writes"), "{printed}");
        let listed = cluster.ctl_ok(&["list"]).await?;
        ensure!(listed.contains("node1 runs as a primary"), "{listed}");
        Ok(())
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn resume_is_refused_while_the_agent_of_the_primary_is_down() {
        scene(2, json!({}), async |scene| {
            let (cluster, leader) = (&scene.cluster, scene.member(0)?);
            cluster.ctl_ok(&["pause", "--wait"]).await?;
            Fault::KillAgent(0).inject(cluster)?;
            let (status, output) = cluster.ctl(&["resume"]).await?;
            ensure!(!status.success(), "resume has succeeded: {output}");
            ensure!(
                cluster.dynamic().await?["pause"] == true,
                "the pause has ended"
            );
            leader.start()?;
            leader.check_until("/primary", 200).await?;
            cluster.ctl_ok(&["resume", "--wait"]).await?;
            scene.continues_without_loss().await
        });
    }
}
