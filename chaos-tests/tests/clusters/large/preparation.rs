//! Clients work while a stop is prepared.

use super::{checkpointer, quorum};
use crate::guarantees::steps::suspend;
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::steps::SETTLE_LIMIT;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

/// Runs `request`, and `meanwhile` during its first checkpoint, in which node1 must serve clients.
async fn in_checkpoint<T>(
    scene: &Fixture,
    request: impl Future<Output = Result<T>>,
    meanwhile: impl Future<Output = Result<()>>,
) -> Result<T> {
    let (leader, pid) = (scene.member(0)?, checkpointer(scene, 0).await?);
    let running = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'CheckpointStart'";
    leader.sql("CHECKPOINT").await?;
    suspend(pid)?;
    let checks = async {
        leader.sql_until(running, "1").await?;
        scene.writes_on(&[0]).await?;
        ensure!(
            leader.check("/primary").await == Some(200),
            "/primary fails during the checkpoint"
        );
        meanwhile.await?;
        // A failover has killed the process.
        let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
        Ok(())
    };
    Ok(tokio::try_join!(request, checks)?.0)
}

#[test]
fn a_restart_and_a_switchover_can_be_cancelled_until_the_stop() {
    scene(3, quorum(), async |scene| {
        scene.lists("node2,node3").await?;
        let (cluster, before) = (&scene.cluster, scene.member(0)?.postmaster());
        for (what, more) in [("restart", "node1"), ("switchover", "--leader=node1")] {
            let cancel = async {
                cluster
                    .ctl_ok(&["flush", "garden", what, "--force"])
                    .await
                    .map(drop)
            };
            let request = [what, "garden", more, "--force"];
            let (status, printed) = in_checkpoint(&scene, cluster.ctl(&request), cancel).await?;
            ensure!(status.code() == Some(1), "{status}: {printed}");
            ensure!(printed.contains("cancelled"), "{printed}");
        }
        cluster.steady(Duration::from_secs(2), SETTLE_LIMIT).await?;
        ensure!(
            scene.member(0)?.postmaster() == before,
            "the primary was stopped"
        );
        Ok(())
    });
}

#[test]
fn a_roll_outwaits_the_rest_timeout_and_leaves_a_warm_analyzed_primary() {
    scene(3, quorum(), async |scene| {
        scene.lists("node2,node3").await?;
        let (cluster, leader) = (&scene.cluster, scene.member(0)?);
        let create = "CREATE SCHEMA \"My tools\"; CREATE EXTENSION pg_prewarm SCHEMA \"My tools\"; CREATE EXTENSION pg_buffercache; \
            CREATE UNLOGGED TABLE scratch AS SELECT 1; \
            CREATE TABLE hot WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 50000)";
        leader.sql(create).await?;
        leader.sql("VACUUM FREEZE hot").await?;
        cluster
            .ctl_ok(&[
                "roll",
                "--force",
                "--drain=0",
                "--member=node2",
                "--member=node3",
            ])
            .await?;
        let cached = "SELECT count(*) FROM pg_buffercache WHERE relfilenode = pg_relation_filenode('hot') AND relforknumber = 0";
        for standby in [1, 2] {
            ensure!(
                scene.member(standby)?.sql(cached).await? == "0",
                "the restart has replayed old WAL"
            );
        }
        let blocks = leader.sql(cached).await?;
        let longer_than_rest = async {
            tokio::time::sleep(Duration::from_secs(21)).await;
            Ok(())
        };
        in_checkpoint(
            &scene,
            cluster.ctl_ok(&["roll", "--force", "--member=node1"]),
            longer_than_rest,
        )
        .await?;
        let next = scene.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
        let found = next.sql(cached).await?;
        ensure!(
            next.name != leader.name && found == blocks && found != "0",
            "{} has {found} of {blocks} blocks",
            next.name
        );
        cluster.ctl_ok(&["roll", "--analyze"]).await?;
        next.sql_until(
            "SELECT analyze_count FROM pg_stat_user_tables WHERE relname = 'hot'",
            "1",
        )
        .await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_stopping_agent_serves_clients_and_keeps_systemd_waiting_until_a_second_signal() {
    scene(3, quorum(), async |scene| {
        let leader = scene.member(0)?;
        let path = leader.dir.join("notify");
        let systemd = tokio::net::UnixDatagram::bind(&path)?;
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o666))?;
        let (tell, mut extended) = tokio::sync::watch::channel(false);
        tokio::spawn(async move {
            let mut message = [0; 512];
            while systemd.recv(&mut message).await.is_ok() {
                tell.send_replace(
                    String::from_utf8_lossy(&message).contains("EXTEND_TIMEOUT_USEC="),
                );
            }
        });
        leader.signal_agent(Signal::SIGKILL)?;
        leader.wait_agent(SETTLE_LIMIT);
        leader.start_with([("NOTIFY_SOCKET".to_owned(), path.display().to_string())].into())?;
        scene.cluster.led_by(0).await?;
        let hurry = async {
            tokio::time::timeout(SETTLE_LIMIT, extended.wait_for(|extended| *extended)).await??;
            leader.signal_agent(Signal::SIGTERM)?;
            leader.check_until("/primary", 503).await
        };
        in_checkpoint(
            &scene,
            async { leader.signal_agent(Signal::SIGTERM) },
            hurry,
        )
        .await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_requested_failover_waits_neither_for_the_preparation_nor_for_the_shutdown_checkpoint() {
    // With this `ttl`, a wait for the checkpoint would outlast the test.
    let dynamic = serde_json::json!({ "synchronous_mode": "quorum", "ttl": 900 });
    scene(3, dynamic, async |scene| {
        scene.lists("node2,node3").await?;
        let switchover = scene
            .cluster
            .ctl_asks(&["switchover", "--force", "--candidate=node2"]);
        let failover = async {
            scene
                .cluster
                .ctl_ok(&["failover", "--force", "--candidate=node3"])
                .await?;
            scene.writes_on(&[2]).await
        };
        in_checkpoint(&scene, switchover, failover).await?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn commits_continue_when_synchronous_mode_is_turned_off_during_the_checkpoint() {
    scene(2, quorum(), async |scene| {
        scene.lists("node2").await?;
        let (cluster, leader) = (&scene.cluster, scene.member(0)?);
        let turn_off = async {
            cluster.patch(json!({ "synchronous_mode": false })).await?;
            cluster.key_until("sync", "no key", Value::is_null).await?;
            // A second change shows that the agent has reloaded PostgreSQL since.
            cluster
                .patch(json!({ "postgresql": { "parameters": { "work_mem": "7MB" } } }))
                .await?;
            leader.sql_until("SHOW work_mem", "7MB").await?;
            leader.sql("CREATE TABLE confirmed ()").await.map(drop)
        };
        let restart = cluster.ctl_ok(&["restart", "garden", "node1", "--force"]);
        in_checkpoint(&scene, restart, turn_off).await?;
        leader.sql_until("SHOW synchronous_standby_names", "").await
    });
}
