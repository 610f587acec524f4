//! An etcd that was emptied or restored, or in which the leader lock was deleted.

use super::synchronous;
use crate::networked::{BEYOND_TTL, Fixture, scene};
use anyhow::Result;
use chaos_tests::netns::Cut;
use chaos_tests::{Fault, etcd_api, process};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

pub(super) async fn empty_etcd(scene: &Fixture) -> Result<()> {
    scene.etcd()?.signal(Signal::SIGKILL)?;
    scene.etcd()?.stop()?;
    scene.etcd()?.wipe(false)?;
    scene.cluster.start_etcd().await
}

#[test]
fn a_standby_that_is_synchronous_only_in_the_restored_etcd_does_not_lead() {
    scene(3, synchronous(), async |scene| {
        let (cluster, outdated) = (&scene.cluster, scene.synchronous()?);
        let (data, backup) = (
            cluster.dir().join("etcd1/data"),
            cluster.dir().join("backup"),
        );
        Fault::FreezeEtcd.inject(cluster)?;
        let mut copy = std::process::Command::new("cp");
        copy.arg("-a").arg(&data).arg(&backup);
        process::tool(copy, "")?;
        Fault::ThawEtcd.inject(cluster)?;
        scene.member(outdated)?.lose()?;
        scene.lists(&scene.member(3 - outdated)?.name).await?;
        scene.writes_on(&[0]).await?;

        scene.etcd()?.signal(Signal::SIGKILL)?;
        scene.member(0)?.lose()?;
        scene.etcd()?.stop()?;
        scene.etcd()?.wipe(false)?;
        std::fs::rename(&backup, &data)?;
        cluster.start_etcd().await?;
        scene.member(outdated)?.start()?;
        scene.does_not_lead(outdated, BEYOND_TTL * 3 / 2).await?;
        scene.member(0)?.start()?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_former_leader_in_an_empty_etcd_defers_to_a_later_leader_without_a_key() {
    scene(2, synchronous(), async |scene| {
        scene.member(0)?.lose()?;
        scene.writes_on(&[1]).await?;
        scene.network.cut(1, Cut::Etcd)?;
        empty_etcd(&scene).await?;
        scene.member(0)?.start()?;
        scene.does_not_lead(0, BEYOND_TTL * 3 / 2).await?;
        scene.network.heal()?;
        scene.continues_without_loss().await
    });
}

/// The leader reaches the new etcd last, so only the standby's key shows that the cluster exists.
#[test]
fn an_empty_member_in_an_empty_etcd_does_not_bootstrap_a_second_cluster() {
    scene(3, json!({}), async |scene| {
        let empty = scene.member(2)?;
        empty.stop_agent()?;
        std::fs::remove_dir_all(empty.data_dir())?;
        scene.network.cut(0, Cut::Etcd)?;
        empty_etcd(&scene).await?;
        scene
            .cluster
            .key_until("members/node2", "a key", Value::is_object)
            .await?;
        empty.start()?;
        scene.does_not_lead(2, BEYOND_TTL).await?;
        scene.network.heal()?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn deleting_the_lock_of_an_isolated_leader_leaves_one_primary() {
    scene(2, json!({ "ttl": 30 }), async |scene| {
        scene.grow_lease().await?;
        scene.cut_off(0)?;
        for key in ["/service/garden/record", "/service/garden/leader"] {
            etcd_api::delete(&[scene.cluster.ports().etcd], key).await?;
        }
        scene.writes_on(&[1]).await?;
        scene.one_primary()
    });
}
