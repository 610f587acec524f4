//! Requests for a switchover or a failover.

use super::steps::{BlockedRecovery, suspend};
use super::{quorum, synchronous};
use crate::networked::scene;
use chaos_tests::netns::Cut;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Fault, session, wait};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

#[test]
fn a_manual_failover_to_a_voter_that_is_behind_loses_no_commit() {
    scene(3, quorum(), async |scene| {
        let cluster = &scene.cluster;
        scene.lists("node2,node3").await?;
        // Otherwise the standbys would elect a leader before the request arrives.
        cluster.ctl_ok(&["pause", "--wait"]).await?;
        scene.withhold_wal_from(1).await?;
        scene.writes_on(&[0]).await?;
        scene.member(0)?.lose()?;
        // The request may be refused, or promote the other standby.
        cluster
            .ctl(&[
                "failover",
                "--force",
                "--candidate",
                "node2",
                "--old-primary-is-down",
            ])
            .await?;
        // The tool does not wait if the leader is down. A request that stays pending is no error.
        let _ = cluster
            .key_until("failover", "no request", |request| {
                request["member"].is_null()
            })
            .await;
        cluster.patch(json!({ "pause": null })).await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_request_that_the_leader_sees_over_a_minute_late_is_not_carried_out() {
    scene(2, json!({}), async |scene| {
        // A named candidate would refuse its failsafe grants, and take over in time.
        let request = json!({ "leader": "node1" });
        let late = async {
            scene.network.cut(0, Cut::Etcd)?;
            let written = |request: &Value| request["leader"] == "node1";
            tokio::try_join!(
                scene.member(1)?.ask("POST", "/switchover", Some(&request)),
                scene.cluster.key_until("failover", "the request", written),
            )?;
            sleep(Duration::from_secs(62)).await;
            scene.writes_on(&[0]).await?;
            scene.network.heal()?;
            scene
                .cluster
                .key_until("members/node1", "a key", Value::is_object)
                .await
                .map(drop)
        };
        scene.primary_survives(Duration::from_secs(10), late).await
    });
}

#[test]
fn a_manual_failover_interrupts_a_restart_that_hangs_in_its_stop() {
    scene(2, synchronous(), async |scene| {
        let leader = scene.member(0)?;
        let stuck = session::client(leader.postgres_port).await?;
        suspend(
            stuck
                .query_one("SELECT pg_backend_pid()", &[])
                .await?
                .get(0),
        )?;
        let restart = async {
            // An interrupted restart may fail in any way.
            let _ = leader.ask("POST", "/restart", Some(&json!({}))).await;
            std::future::pending().await
        };
        let failover = async {
            wait::until("the shutdown", NOTICED, || async {
                let refusal = leader.sql("SELECT 1").await.err();
                refusal.ok_or_else(|| "node1 accepts sessions".to_owned())
            })
            .await?;
            // The tool may stop waiting before the old primary has been killed.
            let (_, output) = scene
                .cluster
                .ctl(&["failover", "--force", "--candidate", "node2"])
                .await?;
            scene
                .writes_on(&[1])
                .await
                .map_err(|error| error.context(output))
        };
        tokio::select! {
            () = restart => {}
            done = failover => done?,
        }
        scene.continues_without_loss().await
    });
}

#[test]
fn a_manual_failover_interrupts_a_start_that_hangs() {
    scene(2, json!({}), async |scene| {
        let leader = scene.member(0)?;
        let _blocked = BlockedRecovery::new(leader)?;
        let since = leader.log_bytes();
        Fault::KillPostmaster(0).inject(&scene.cluster)?;
        wait::until("the recovery", NOTICED, || async {
            let log = leader.log_since(since);
            log.contains("database system was interrupted")
                .then_some(())
                .ok_or(log)
        })
        .await?;
        scene
            .cluster
            .ctl_ok(&["failover", "--force", "--candidate", "node2"])
            .await?;
        scene.writes_on(&[1]).await?;
        scene.one_primary()
    });
}
