//! A leader that is isolated from etcd may continue only while no other member can become the leader.

use crate::networked::{BEYOND_TTL, Fixture, scene, scene_with};
use anyhow::{Result, ensure};
use chaos_tests::mixed::Released;
use chaos_tests::netns::Cut;
use chaos_tests::{etcd_api, process};
use serde_json::json;
use tokio::time::sleep;

/// node2 is down for longer than `ttl`, as in a reboot. Then node1 is isolated from etcd and the other members.
async fn leader_alone_and_cut_off(scene: &Fixture) -> Result<()> {
    scene.member(1)?.stop_agent()?;
    sleep(BEYOND_TTL).await;
    scene.cut_off(0)
}

async fn second_member_returns_and_leads(scene: Fixture) -> Result<()> {
    scene.member(1)?.start()?;
    scene.writes_on(&[1]).await?;
    scene.finish().await
}

#[test]
fn a_switchover_that_is_scheduled_for_later_leaves_one_primary() {
    scene(2, json!({}), async |scene| {
        let later = "2099-01-01T00:00:00+00:00";
        let request = json!({ "leader": "node1", "candidate": "node2", "scheduled_at": later });
        let response = scene
            .member(0)?
            .ask("POST", "/switchover", Some(&request))
            .await?;
        ensure!(response.status == 202, "{response:?}");
        leader_alone_and_cut_off(&scene).await?;
        second_member_returns_and_leads(scene).await
    });
}

#[test]
fn a_manual_failover_beside_a_leader_that_is_cut_off_leaves_one_primary() {
    scene(2, json!({}), async |scene| {
        leader_alone_and_cut_off(&scene).await?;
        let standby = scene.member(1)?;
        standby.start()?;
        standby.sql_until("SELECT 1", "1").await?;
        sleep(BEYOND_TTL).await;
        // The request is refused if node2 already leads.
        standby
            .ask("POST", "/failover", Some(&json!({ "candidate": "node2" })))
            .await?;
        scene.writes_on(&[1]).await?;
        scene.finish().await
    });
}

#[test]
fn a_cloned_host_with_the_name_of_the_only_member_leaves_one_primary() {
    scene(2, json!({}), async |scene| {
        let (original, copy) = (scene.member(0)?, scene.member(1)?);
        copy.stop_agent()?;
        // Released versions have no such command, and drop the member when its key expires.
        scene.cluster.ctl(&["forget", "node2", "--force"]).await?;
        sleep(BEYOND_TTL).await;
        original.stop_agent()?;
        std::fs::remove_dir_all(copy.data_dir())?;
        let mut command = std::process::Command::new("cp");
        command
            .arg("-a")
            .arg(original.data_dir())
            .arg(copy.data_dir());
        process::tool(command, "")?;
        original.start()?;
        scene.writes_on(&[0]).await?;
        scene.cut_off(0)?;
        copy.edit(&json!({ "name": "node1" }))?;
        copy.start()?;
        scene.writes_on(&[1]).await?;
        // Both copies may choose the same timeline number, so only the members tell the primaries apart.
        let acks = scene.probes.acks();
        let first = acks
            .iter()
            .filter(|ack| ack.member == 1)
            .map(|ack| ack.at)
            .min();
        let late = acks
            .iter()
            .filter(|ack| ack.member == 0 && Some(ack.sent) > first);
        ensure!(
            late.count() == 0,
            "the original acknowledged beside its copy"
        );
        Ok(())
    });
}

#[test]
fn a_failover_in_pause_waits_for_the_failsafe_grant() {
    scene(3, json!({}), async |scene| {
        scene.network.cut(0, Cut::Etcd)?;
        sleep(BEYOND_TTL).await;
        scene.writes_on(&[0]).await?;
        let candidate = scene.member(1)?;
        candidate
            .ask("PATCH", "/config", Some(&json!({ "pause": true })))
            .await?;
        candidate
            .shows("/patroni", "paused", |status| status["pause"] == true)
            .await?;
        // The request may be refused or carried out, but not while node1 accepts writes.
        candidate
            .ask("POST", "/failover", Some(&json!({ "candidate": "node2" })))
            .await?;
        sleep(BEYOND_TTL / 2).await;
        scene.one_primary()?;
        candidate
            .ask("PATCH", "/config", Some(&json!({ "pause": null })))
            .await?;
        scene.finish().await
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn a_member_list_whose_write_was_not_confirmed_leaves_one_primary() {
        scene(2, json!({}), async |scene| {
            let list = scene.cluster.key("failsafe").await?.unwrap_or_default();
            ensure!(list.contains("node2"), "{list}");
            leader_alone_and_cut_off(&scene).await?;
            // As if etcd had committed node1's last write, and the response had been lost.
            let etcd = [scene.cluster.ports().etcd];
            etcd_api::put(&etcd, "/service/garden/failsafe", list.as_bytes()).await?;
            second_member_returns_and_leads(scene).await
        });
    }
}

/// These need the released Patroni.
mod patroni {
    use super::*;

    #[test]
    fn a_patroni_member_that_returns_leaves_one_primary() {
        let beside_patroni = |_| Released::find()?.beside_ours(&[1]);
        scene_with(2, json!({}), beside_patroni, async |scene| {
            leader_alone_and_cut_off(&scene).await?;
            second_member_returns_and_leads(scene).await
        });
    }
}
