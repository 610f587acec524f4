//! etcd is emptied, and a reinstalled member begins a new cluster just before a member with data reaches etcd.

use crate::disks::{shell, until};
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::{Fault, Member};
use serde_json::{Value, json};

/// Lets `reinstalled` run `initdb`, and publish its cluster only after `survivor` has a key. `returns` starts that
/// member.
async fn bootstrap_meets(
    scene: &Fixture,
    survivor: &Member,
    reinstalled: &Member,
    returns: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let system = scene.cluster.key("initialize").await?;
    reinstalled.lose()?;
    shell(reinstalled, "rm -r data")?;
    let waits = "sh -c 'touch $HOME/begun; until test -e $HOME/go; do sleep 0.1; done'";
    reinstalled.edit(&json!({ "bootstrap": { "post_bootstrap": waits } }))?;
    super::lost_etcd::empty_etcd(scene).await?;
    reinstalled.start()?;
    until("the bootstrap", || reinstalled.dir.join("begun").exists()).await?;
    returns()?;
    let has_data = |record: &Value| record["timeline"].is_number();
    let key = format!("members/{}", survivor.name);
    scene.cluster.key_until(&key, "data", has_data).await?;
    shell(reinstalled, "touch go")?;
    let is_settled = |value: &Value| *value != "";
    (scene.cluster)
        .key_until("initialize", "the end of the bootstrap", is_settled)
        .await?;
    let now = scene.cluster.key("initialize").await?;
    ensure!(now.is_none() || now == system, "a new cluster: {now:?}");
    Ok(())
}

#[test]
fn a_leader_that_boots_late_keeps_its_cluster() {
    scene(2, json!({}), async |scene| {
        let leader = scene.member(0)?;
        leader.lose()?;
        bootstrap_meets(&scene, leader, scene.member(1)?, || leader.start()).await?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn a_leader_whose_agent_has_stalled_keeps_its_cluster() {
    scene(2, json!({}), async |scene| {
        Fault::StopAgent(0).inject(&scene.cluster)?;
        let resumes = || Fault::ContinueAgent(0).inject(&scene.cluster);
        bootstrap_meets(&scene, scene.member(0)?, scene.member(1)?, resumes).await?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn a_surviving_standby_can_be_promoted() {
    scene(2, super::synchronous(), async |scene| {
        let standby = scene.member(1)?;
        scene.power_cut(&[0, 1])?;
        bootstrap_meets(&scene, standby, scene.member(0)?, || standby.start()).await?;
        let words = ["failover", "--candidate", "node2", "--force"];
        // The request may outlast the command, because the candidate first waits for `ttl`.
        scene.cluster.ctl(&words).await?;
        scene.recovers_without_loss().await
    });
}
