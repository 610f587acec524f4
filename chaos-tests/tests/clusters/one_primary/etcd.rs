//! An etcd that is restored, slow or full.

use crate::networked::{BEYOND_TTL, scene};
use anyhow::{Context, ensure};
use chaos_tests::etcd::QUOTA;
use chaos_tests::netns::Cut;
use chaos_tests::ports::Ports;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{Builder, Fault, cluster_test, etcd_api, process};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::sleep;

#[test]
fn a_full_etcd_and_a_standby_that_stops_leave_the_primary_running() {
    scene(3, json!({}), async |scene| {
        let (etcd, text) = ([scene.cluster.ports().etcd], vec![b'x'; 1 << 20]);
        let mut number = 0;
        while etcd_api::put(&etcd, &format!("/another/{number}"), &text)
            .await
            .is_ok()
        {
            number += 1;
            ensure!(number < 2 * (QUOTA >> 20), "etcd is never full");
        }
        let postmaster = scene.member(0)?.postmaster();
        scene.member(2)?.lose()?;
        sleep(BEYOND_TTL * 3 / 2).await;
        ensure!(
            scene.member(0)?.postmaster() == postmaster,
            "the primary was stopped"
        );
        scene.writes_on(&[0]).await
    });
}

#[test]
fn a_lost_leader_is_replaced_while_etcd_responds_slowly() {
    one_failover_with_a_delay_of(1200);
}

/// The claim and the first renewal together take longer than the usual lease.
#[test]
fn a_lost_leader_is_replaced_while_etcd_needs_half_of_the_lease() {
    one_failover_with_a_delay_of(3200);
}

fn one_failover_with_a_delay_of(milliseconds: u64) {
    cluster_test("slow_etcd", async {
        let (ports, delay_ms) = (Ports::free_block()?, Arc::new(AtomicU64::new(0)));
        let relay = crate::relay::start(ports.etcd, delay_ms.clone()).await?;
        // Without `use_proxies` the agents would discover the address of the server, and bypass the relay.
        let hosts = json!({ "etcd3": { "hosts": [relay], "use_proxies": true } });
        let builder = Builder::from_environment()?
            .members(3)
            .etcds(1)
            .ports(ports);
        let builder = builder.configure(|settings| {
            settings.synchronous_mode = json!(false);
            settings.local = hosts;
        });
        let cluster = builder.start().await?;
        let before = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        delay_ms.store(milliseconds, Ordering::Relaxed);
        sleep(BEYOND_TTL).await;
        Fault::LoseNode(before.leader).inject(&cluster)?;
        cluster.settle(SETTLE_LIMIT).await?;
        sleep(BEYOND_TTL).await;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        let failovers = after.timeline - before.timeline;
        ensure!(failovers == 1, "{failovers} failovers");
        Ok(())
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn an_etcd_that_is_restored_under_running_agents_loses_no_synchronous_commit() {
        scene(3, json!({ "synchronous_mode": true }), async |scene| {
            let cluster = &scene.cluster;
            let (data, backup) = (
                cluster.dir().join("etcd1/data"),
                cluster.dir().join("backup"),
            );
            Fault::FreezeEtcd.inject(cluster)?;
            let mut copy = std::process::Command::new("cp");
            copy.arg("-a").arg(&data).arg(&backup);
            process::tool(copy, "")?;
            Fault::ThawEtcd.inject(cluster)?;

            let new = scene.synchronous()?;
            let candidate = &scene.member(new)?.name;
            cluster
                .ctl_ok(&["switchover", "--force", "--candidate", candidate])
                .await?;
            cluster.led_by(new).await?;
            scene.network.cut(0, Cut::Members)?;
            let third = json!(scene.member(3 - new)?.name);
            let replaced = |sync: &Value| sync["sync_standby"] == third;
            cluster
                .key_until("sync", "the third member", replaced)
                .await?;
            scene.writes_on(&[new]).await?;

            let etcd = cluster.etcds().first().context("etcd")?;
            etcd.stop()?;
            etcd.wipe(false)?;
            std::fs::rename(&backup, &data)?;
            cluster.start_etcd().await?;
            sleep(BEYOND_TTL).await;
            scene.finish().await
        });
    }
}
