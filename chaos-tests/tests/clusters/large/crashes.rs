//! A killed backend, after which the postmaster recovers by itself.

use super::{checkpointer, quorum};
use crate::guarantees::steps::BlockedRecovery;
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::steps::SETTLE_LIMIT;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use std::time::Duration;

/// Kills a child of the postmaster. The recovery lasts until `meanwhile` has ended.
async fn crash(
    scene: &Fixture,
    index: usize,
    meanwhile: impl Future<Output = Result<()>>,
) -> Result<()> {
    let (member, pid) = (scene.member(index)?, checkpointer(scene, index).await?);
    member.sql("CHECKPOINT").await?;
    let blocked = BlockedRecovery::new(member)?;
    kill(Pid::from_raw(pid), Signal::SIGKILL)?;
    meanwhile.await?;
    blocked.release()
}

#[test]
fn a_long_recovery_hands_over_but_not_twice_in_a_row() {
    scene(3, quorum(), async |scene| {
        scene.lists("node2,node3").await?;
        crash(&scene, 0, scene.writes_on(&[1, 2])).await?;
        let second = scene.cluster.settle(SETTLE_LIMIT).await?.leader;
        scene
            .cluster
            .key_until("sync", "two voters", |sync| sync["quorum"] == 1)
            .await?;
        crash(
            &scene,
            second,
            scene.does_not_lead(0, Duration::from_secs(8)),
        )
        .await?;
        ensure!(scene.writable().await? == second, "a second failover");

        scene
            .cluster
            .patch(json!({ "master_start_timeout": 300 }))
            .await?;
        let (_, printed) = scene.cluster.ctl(&["doctor"]).await?;
        ensure!(printed.contains("crash recovery"), "{printed}");
        scene.recovers_without_loss().await
    });
}
