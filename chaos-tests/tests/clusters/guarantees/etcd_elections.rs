//! One lost machine takes away both the synchronous standby and etcd's leader, while another standby streams.

use crate::networked::{Fixture, scene};
use anyhow::Result;
use chaos_tests::Fault;
use chaos_tests::netns::Cut;
use serde_json::json;
use std::time::Duration;

/// More than half of the patience below, and so much less than all of it that etcd can start on a busy machine.
const ELECTION: Duration = Duration::from_secs(17);

/// Loses the synchronous standby while `interrupt` and `repair` enclose an outage of etcd.
fn primary_survives(
    interrupt: impl FnOnce(&Fixture) -> Result<()>,
    repair: impl FnOnce(&Fixture) -> Result<()>,
) {
    let dynamic = json!({ "synchronous_mode": true, "ttl": 60, "garden": { "patience": "30s" } });
    scene(3, dynamic, async |scene| {
        let fault = async {
            interrupt(&scene)?;
            scene.member(scene.synchronous()?)?.lose()?;
            tokio::time::sleep(ELECTION).await;
            repair(&scene)
        };
        scene
            .primary_survives(Duration::from_secs(1), fault)
            .await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn the_primary_waits_for_an_etcd_that_does_not_respond() {
    primary_survives(
        |scene| Fault::FreezeEtcd.inject(&scene.cluster),
        |scene| Fault::ThawEtcd.inject(&scene.cluster),
    );
}

#[test]
fn the_primary_waits_for_an_etcd_that_restarts() {
    primary_survives(|scene| scene.etcd()?.stop(), |scene| scene.etcd()?.start());
}

#[test]
fn the_primary_waits_for_an_etcd_that_resets_its_connections() {
    primary_survives(
        |scene| scene.network.cut(0, Cut::EtcdRefused),
        |scene| scene.network.heal(),
    );
}
