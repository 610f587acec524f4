//! Faults after which etcd and a good candidate can reach each other, so writes must resume while the fault lasts.

use crate::networked::{BEYOND_TTL, scene};
use chaos_tests::Fault;
use chaos_tests::netns::Cut;
use serde_json::{Value, json};
use tokio::time::sleep;

#[test]
fn a_leader_without_etcd_does_not_stall_when_its_synchronous_standby_restarts() {
    scene(3, json!({ "synchronous_mode": true }), async |scene| {
        scene.network.cut(0, Cut::Etcd)?;
        sleep(BEYOND_TTL).await;
        Fault::KillPostmaster(scene.synchronous()?).inject(&scene.cluster)?;
        scene.writes_on(&[0, 1, 2]).await?;
        scene.finish().await
    });
}

#[test]
fn a_leader_without_etcd_does_not_stall_after_a_gap_to_its_standbys() {
    // With the usual takeover wait, the standby might take over by lease expiry before it disconnects from the leader.
    let dynamic = json!({ "synchronous_mode": true, "garden": { "fence_ms": 4000 } });
    scene(3, dynamic, async |scene| {
        scene.network.cut(0, Cut::Etcd)?;
        let challenged = |record: &Value| record["challenger"].is_string();
        scene
            .cluster
            .key_until("record", "a challenge", challenged)
            .await?;
        scene.network.cut(0, Cut::Members)?;
        let key = format!("fence/{}", scene.member(scene.synchronous()?)?.name);
        scene
            .cluster
            .key_until(&key, "a cut-off", Value::is_object)
            .await?;
        scene.network.heal()?;
        scene.network.cut(0, Cut::Etcd)?;
        scene.writes_on(&[0, 1, 2]).await?;
        scene.finish().await
    });
}

#[test]
fn a_standby_that_may_not_lead_reconnects_after_a_network_gap() {
    let dynamic = json!({ "synchronous_mode": true, "synchronous_mode_strict": true });
    scene(2, dynamic, async |scene| {
        let standby = scene.member(1)?;
        standby
            .reconfigure(&json!({ "tags": { "nofailover": true } }))
            .await?;
        let tagged = |key: &Value| key["tags"]["nofailover"] == true;
        scene
            .cluster
            .key_until("members/node2", "the tag", tagged)
            .await?;
        scene.cut_off(0)?;
        scene
            .cluster
            .key_until("fence/node2", "a cut-off", Value::is_object)
            .await?;
        scene.network.heal()?;
        scene.writes_on(&[0]).await?;
        scene.finish().await
    });
}

#[test]
fn the_only_member_leads_after_it_was_renamed() {
    scene(1, json!({}), async |scene| {
        let member = scene.member(0)?;
        scene
            .cluster
            .key_until("failsafe", "the member", Value::is_object)
            .await?;
        member.stop_agent()?;
        member.edit(&json!({ "name": "renamed" }))?;
        member.start()?;
        scene.writes_on(&[0]).await
    });
}

#[test]
fn standbys_that_were_long_without_etcd_replace_a_lost_leader() {
    scene(3, json!({}), async |scene| {
        for standby in [1, 2] {
            scene.network.cut(standby, Cut::Etcd)?;
        }
        sleep(BEYOND_TTL).await;
        Fault::LoseNode(0).inject(&scene.cluster)?;
        scene.network.heal()?;
        scene.writes_on(&[1, 2]).await?;
        scene.finish().await
    });
}
