//! Which standby replaces the leader.

use super::quorum;
use crate::networked::{Fixture, scene, scene_with};
use crate::relay;
use anyhow::{Context, Result, ensure};
use chaos_tests::ports::Ports;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, cluster_test, disks, session};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_postgres::Client;

/// Both standbys have the same WAL, but a query keeps node2 from replaying the last 40 MB. That lasts as long as the
/// returned sessions.
async fn backlog_on_node2(scene: &Fixture) -> Result<[Client; 2]> {
    let (leader, standby) = (scene.member(0)?, scene.member(1)?);
    let patient = json!({ "postgresql": { "parameters": { "max_standby_streaming_delay": -1 } } });
    standby.reconfigure(&patient).await?;
    standby
        .sql_until("SHOW max_standby_streaming_delay", "-1")
        .await?;
    leader.sql("CREATE TABLE report (line text)").await?;
    standby
        .sql_until("SELECT count(*) FROM report", "0")
        .await?;
    let reader = session::client(standby.postgres_port).await?;
    reader.batch_execute("BEGIN; TABLE report").await?;
    let blocked = scene.block_writers().await?;
    leader.sql("TRUNCATE report; INSERT INTO report SELECT repeat('x', 1000) FROM generate_series(1, 40000)").await?;
    scene
        .member(2)?
        .sql_until("SELECT count(*) FROM report", "40000")
        .await?;
    scene.lists("node2,node3").await?;
    scene.caught_up(2).await?;
    Ok([reader, blocked])
}

#[test]
fn a_failover_prefers_the_standby_with_a_healthy_disk() {
    disks::enter().expect("a mount namespace");
    let with_disks = |builder: Builder| Ok(builder.disks(true));
    scene_with(3, quorum(), with_disks, async |scene| {
        scene.lists("node2,node3").await?;
        disks::fill(&scene.member(1)?.disk().context("a disk")?, 60 << 20)?;
        let sick = |member: &Value| member["garden_trouble"] == "disk_nearly_full";
        scene
            .cluster
            .key_until("members/node2", "a nearly full disk", sick)
            .await?;
        let _blocked = scene.block_writers().await?;
        scene.caught_up(2).await?;
        scene.member(0)?.lose()?;
        scene.is_successor("node3").await?;
        scene.continues_without_loss().await
    });
}

/// A standby that has reconnected can confirm a commit twice, so the other one may lack it.
#[test]
fn without_slots_one_of_two_synchronous_standbys_does_not_lead_alone() {
    let dynamic = json!({ "synchronous_mode": true, "synchronous_node_count": 2, "postgresql": { "use_slots": false } });
    scene(3, dynamic, async |scene| {
        scene.lists("node2,node3").await?;
        scene.power_cut(&[0, 2])?;
        scene.does_not_lead(1, Duration::from_secs(25)).await?;
        scene.member(2)?.start()?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_standby_that_was_promoted_by_hand_remembers_that_after_a_power_cut() {
    let no_repair =
        json!({ "use_pg_rewind": false, "remove_data_directory_on_diverged_timelines": false });
    let dynamic = json!({ "synchronous_mode": "quorum", "synchronous_mode_strict": true, "postgresql": no_repair });
    scene(3, dynamic, async |scene| {
        scene.lists("node2,node3").await?;
        scene.member(2)?.sql("SELECT pg_promote(false)").await?;
        scene.lists("node2").await?;
        scene.writes_on(&[0]).await?;
        // node2 takes over, and names node1 as its voter.
        scene.member(0)?.stop_agent()?;
        scene.lists("node1").await?;
        let recovers = "SELECT pg_is_in_recovery()::text";
        scene.member(2)?.sql_until(recovers, "true").await?;
        scene.power_cut(&[1, 2])?;
        scene.member(2)?.start()?;
        scene.member(0)?.start()?;
        scene.does_not_lead(2, Duration::from_secs(20)).await?;
        let file = std::fs::read(scene.member(2)?.data_dir().join("garden.cluster"))?;
        let known: Value = serde_json::from_slice(&file)?;
        ensure!(known["by_hand"] == 2, "the promotion is forgotten: {known}");
        scene.member(0)?.check_until("/primary", 200).await
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn the_vote_of_a_distant_member_counts() {
        cluster_test("distant_voters", async {
            let (ports, delay_ms) = (Ports::free_block()?, Arc::new(AtomicU64::new(0)));
            let mut builder = Builder::from_environment()?.etcds(1).ports(ports);
            for index in 0..3 {
                let address = relay::start(ports.rest + index, delay_ms.clone()).await?;
                builder = builder.node(index, json!({ "restapi": { "connect_address": address } }));
            }
            let builder = builder.configure(|settings| settings.synchronous_mode = json!("quorum"));
            let cluster = builder.start().await?;
            let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
            cluster
                .key_until("sync", "two voters", |sync| sync["quorum"] == 1)
                .await?;
            // Three round trips of 170 ms: for TCP, TLS and the request.
            delay_ms.store(510, Ordering::Relaxed);
            cluster.member(before.leader)?.stop_agent()?;
            cluster.settle(SETTLE_LIMIT).await.map(drop)
        });
    }

    #[test]
    fn a_leader_that_is_lost_during_a_bulk_load_is_replaced() {
        scene(3, quorum(), async |scene| {
            scene.lists("node2,node3").await?;
            let (open, leader) = (scene.block_writers().await?, scene.member(0)?);
            scene.withhold_wal_from(1).await?;
            scene.withhold_wal_from(2).await?;
            let sent: u64 = leader
                .sql("SELECT pg_current_wal_lsn() - '0/0'")
                .await?
                .parse()?;
            open.batch_execute(
                "CREATE TABLE bulk AS SELECT repeat('x', 1000) FROM generate_series(1, 5000)",
            )
            .await?;
            let ahead = |status: &Value| status["optime"].as_u64() > Some(sent + (2 << 20));
            scene
                .cluster
                .key_until("status", "a position beyond the lag limit", ahead)
                .await?;
            leader.lose()?;
            scene.continues_without_loss().await
        });
    }

    #[test]
    fn a_switchover_prefers_the_standby_without_a_replay_backlog() {
        scene(3, quorum(), async |scene| {
            let _sessions = backlog_on_node2(&scene).await?;
            let request = json!({ "leader": "node1" });
            let switchover = scene.member(0)?.ask("POST", "/switchover", Some(&request));
            tokio::try_join!(switchover, scene.is_successor("node3"))?;
            scene.continues_without_loss().await
        });
    }

    #[test]
    fn a_failover_prefers_the_standby_without_a_replay_backlog() {
        scene(3, quorum(), async |scene| {
            let sessions = backlog_on_node2(&scene).await?;
            scene.member(0)?.lose()?;
            scene.is_successor("node3").await?;
            drop(sessions);
            scene.continues_without_loss().await
        });
    }
}
