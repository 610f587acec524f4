//! The members have host names, and the name server stops responding. These tests need root.

use crate::networked::{Fixture, PORTS, scene_with};
use anyhow::Result;
use chaos_tests::netns::HUB;
use chaos_tests::ports::{self, Ports};
use chaos_tests::{Builder, disks, process};
use serde_json::{Value, json};
use std::net::UdpSocket;
use std::process::Command;

/// Replaces a file of `/etc` in this mount namespace.
fn cover(name: &str, text: &str) -> Result<()> {
    let file = std::env::temp_dir().join(format!("garden-{}-{name}", std::process::id()));
    std::fs::write(&file, text)?;
    let mut mount = Command::new("mount");
    mount.arg("--bind").arg(&file).arg(format!("/etc/{name}"));
    process::tool(mount, "")?;
    Ok(std::fs::remove_file(file)?)
}

/// The names are in the hosts file, and every other lookup waits for the name server.
fn with_names(mut builder: Builder) -> Result<Builder> {
    let (block, mut hosts) = (Ports::block(PORTS), String::new());
    for index in 0..3 {
        let (postgres, rest) = (block.postgres + index, block.rest + index);
        let name = format!("db{index}.test");
        hosts += &format!("{} {name}\n", ports::host(postgres));
        let addresses = json!({
            "postgresql": { "connect_address": format!("{name}:{postgres}") },
            "restapi": { "connect_address": format!("{name}:{rest}") },
        });
        builder = builder.node(index, addresses);
    }
    cover("hosts", &hosts)?;
    cover("resolv.conf", &format!("nameserver {HUB}\n"))?;
    Ok(builder)
}

/// Runs `fault` without DNS, in a cluster whose standbys have not queried each other since their start.
fn without_dns(dynamic: Value, fault: impl AsyncFnOnce(&Fixture) -> Result<()>) {
    disks::enter().expect("a mount namespace");
    scene_with(3, dynamic, with_names, async |scene| {
        let _silent_name_server = UdpSocket::bind((HUB, 53))?;
        let mut uncover = Command::new("umount");
        uncover.args(["--lazy", "/etc/hosts"]);
        process::tool(uncover, "")?;
        fault(&scene).await?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn voters_elect_a_leader_after_a_shutdown() {
    without_dns(super::quorum(), async |scene| scene.member(0)?.stop_agent());
}

#[test]
fn the_other_standby_follows_a_new_synchronous_leader() {
    without_dns(super::synchronous(), async |scene| scene.member(0)?.lose());
}

#[test]
fn a_standby_reconnects_to_its_leader() {
    without_dns(super::quorum(), async |scene| {
        let senders = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_replication";
        scene.member(0)?.sql(senders).await.map(drop)
    });
}

#[test]
fn a_standby_that_streams_stays_connected() {
    without_dns(super::quorum(), async |scene| {
        let senders = "SELECT array_agg(pid ORDER BY pid)::text FROM pg_stat_replication";
        let before = scene.member(0)?.sql(senders).await?;
        // Any later reload writes the connection string again, too.
        for standby in [1, 2] {
            scene.member(standby)?.logs("last known address").await?;
        }
        let change = json!({"postgresql": {"parameters": {"work_mem": "5MB"}}});
        scene.cluster.patch(change).await?;
        for standby in [1, 2] {
            let member = scene.member(standby)?;
            member.sql_until("SHOW work_mem", "5MB").await?;
        }
        scene.writes_on(&[0]).await?;
        let after = scene.member(0)?.sql(senders).await?;
        anyhow::ensure!(after == before, "the senders {before} became {after}");
        Ok(())
    });
}
