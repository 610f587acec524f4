//! Containers and DHCP reuse addresses. A response counts only if it comes from the member that was asked.

use crate::networked::{BEYOND_TTL, Fixture, PORTS, pg_hba, scene};
use anyhow::{Context, Result, ensure};
use chaos_tests::netns::Cut;
use chaos_tests::ports::Ports;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Fault, Writer, checker, cluster_test, ports, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// The settings that move a member's REST API to this port.
fn at(port: u16) -> Value {
    let address = ports::address(port);
    json!({ "restapi": { "listen": address, "connect_address": address } })
}

#[test]
fn a_member_at_another_members_address_does_not_vote_twice() {
    cluster_test("own_vote", async {
        let builder = Builder::from_environment()?.quick().etcds(1);
        let builder = builder.configure(|settings| settings.synchronous_mode = json!("quorum"));
        let cluster = builder.start().await?;
        let before = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        let [ahead, behind] = before.replicas[..] else {
            anyhow::bail!("two standbys, not {before:?}");
        };
        let writer = Writer::through_haproxy(&cluster).await?;
        let stale = cluster.member(behind)?;
        let receiver = stale.sql("SELECT pid FROM pg_stat_wal_receiver").await?;
        kill(Pid::from_raw(receiver.parse()?), Signal::SIGSTOP)?;
        for _ in 0..10 {
            writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        }
        for member in [before.leader, ahead, behind] {
            Fault::LoseNode(member).inject(&cluster)?;
        }
        let ledger = writer.stop().await;
        stale.edit(&at(cluster.member(ahead)?.rest_port))?;
        stale.start()?;
        tokio::time::sleep(BEYOND_TTL).await;
        let recovering = stale.sql("SELECT pg_is_in_recovery()::text").await?;
        ensure!(
            recovering == "true",
            "it was promoted without the last commits"
        );
        stale.stop_agent()?;
        stale.edit(&at(stale.rest_port))?;
        cluster
            .members()
            .iter()
            .try_for_each(|member| member.start())?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

#[test]
fn another_clusters_primary_at_the_old_leaders_address_prevents_no_election() {
    cluster_test("foreign_primary", async {
        let builder = Builder::from_environment()?.quick().members(2).etcds(1);
        let builder = builder.configure(|settings| settings.synchronous_mode = json!(false));
        let cluster = builder.start().await?;
        let before = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        let old = cluster.member(before.leader)?;
        let mut status = old.document("/patroni").await?;
        status["patroni"]["scope"] = json!("another");
        status["database_system_identifier"] = json!("1");
        old.lose()?;
        // A killed agent keeps its socket until its last thread has exited.
        let listener = wait::until("the old leader's port", SETTLE_LIMIT, || async {
            let bound = TcpListener::bind(ports::loopback(old.rest_port)).await;
            bound.map_err(|error| error.to_string())
        })
        .await?;
        let response = format!("HTTP/1.0 200 OK\r\n\r\n{status}");
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        let standby = cluster.member(*before.replicas.first().context("a standby")?)?;
        standby.check_until("/primary", 200).await
    });
}

#[test]
fn another_clusters_standby_at_a_members_old_address_gives_no_failsafe_grant() {
    scene(2, json!({}), async |scene| {
        let other = other_cluster(&scene).await?;
        let (leader, moved, stranger) = (scene.member(0)?, scene.member(1)?, other.member(1)?);
        moved.lose()?;
        stranger.stop_agent()?;
        stranger.edit(&at(moved.rest_port))?;
        stranger.start()?;
        let is_stranger = |status: &Value| {
            status["patroni"]["scope"] == "another" && status["state"] == "running"
        };
        moved
            .shows("/patroni", "the other cluster", is_stranger)
            .await?;

        // node2 returns at a new address, from which it reaches only etcd. node1 never learns that address.
        scene.network.cut(0, Cut::Etcd)?;
        for port in [leader.rest_port, leader.postgres_port, moved.rest_port] {
            scene.network.block(1, port)?;
        }
        let port = moved.rest_port + 1;
        ports::place(port, ports::host(moved.rest_port));
        moved.edit(&at(port))?;
        moved.start()?;
        scene.writes_on(&[1]).await?;
        scene.one_primary()
    });
}

/// A second cluster on the same hosts, with its own etcd. Its leader is named node1, too, so its standby has no reason to
/// refuse a caller of that name.
async fn other_cluster(scene: &Fixture) -> Result<Cluster> {
    let (ours, theirs) = (scene.cluster.ports(), Ports::block(PORTS + 100));
    for port in [theirs.etcd, theirs.etcd_peer] {
        ports::place(port, ports::host(ours.etcd));
    }
    for index in 0..2 {
        for first in [theirs.rest, theirs.postgres] {
            ports::place(first + index, ports::host(ours.rest + index));
        }
    }
    let builder = Builder::from_environment()?.quick().members(2).etcds(1);
    let builder = builder.ports(theirs).networks(scene.network.namespaces());
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = json!(false);
        settings.local = json!({ "scope": "another", "postgresql": { "pg_hba": pg_hba() } });
    });
    let cluster = builder.prepare()?;
    cluster.start_etcd().await?;
    for member in cluster.members() {
        member.start()?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
    }
    Ok(cluster)
}
