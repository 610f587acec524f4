//! What an operator does about a member that is gone.

use crate::networked::scene;
use anyhow::ensure;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Fault, wait};
use serde_json::{Value, json};

#[test]
fn a_forgotten_member_loses_its_slot_and_no_longer_stops_the_leader_without_etcd() {
    scene(3, json!({}), async |scene| {
        let (cluster, leader) = (&scene.cluster, scene.member(0)?);
        let (status, said) = cluster.ctl(&["forget", "node3", "--force"]).await?;
        ensure!(
            !status.success() && said.contains("still has its key"),
            "{said}"
        );
        scene.member(2)?.lose()?;
        cluster
            .key_until("members/node3", "gone", Value::is_null)
            .await?;
        let (_, said) = cluster.ctl(&["doctor"]).await?;
        ensure!(said.contains("gardenctl forget node3"), "{said}");
        cluster.ctl_ok(&["forget", "node3", "--force"]).await?;
        let slots = "SELECT count(*)::text FROM pg_replication_slots WHERE slot_name = 'node3'";
        leader.sql_until(slots, "0").await?;
        let (postmaster, since) = (leader.postmaster(), leader.log_bytes());
        Fault::FreezeEtcd.inject(cluster)?;
        wait::until("failsafe mode", NOTICED, || async {
            let log = leader.log_since(since);
            log.contains("failsafe mode is enabled")
                .then_some(())
                .ok_or(log)
        })
        .await?;
        scene.writes_on(&[0]).await?;
        ensure!(leader.postmaster() == postmaster, "the primary was stopped");
        Ok(())
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn a_failover_in_pause_from_a_lost_leader_needs_the_override() {
        scene(2, json!({}), async |scene| {
            let cluster = &scene.cluster;
            cluster.ctl_ok(&["pause", "--wait"]).await?;
            Fault::LoseNode(0).inject(cluster)?;
            let request = json!({ "candidate": "node2" });
            let refusal = scene
                .member(1)?
                .ask("POST", "/failover", Some(&request))
                .await?;
            ensure!(
                refusal.status == 412 && refusal.body.contains("may still take writes"),
                "{refusal:?}"
            );
            let mut command = vec!["failover", "--candidate", "node2", "--force"];
            let (status, said) = cluster.ctl(&command).await?;
            ensure!(
                !status.success() && said.contains("--old-primary-is-down"),
                "{said}"
            );
            command.push("--old-primary-is-down");
            cluster.ctl_ok(&command).await?;
            scene.writes_on(&[1]).await
        });
    }
}
