//! What the agents and `doctor` do to etcd and to each other, and what they need from each other.

use super::{prepared, prints, start};
use crate::doctor::reports;
use crate::networked::{PORTS, pg_hba};
use anyhow::{Result, ensure};
use chaos_tests::netns::Network;
use chaos_tests::ports::Ports;
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::template::SCOPE;
use chaos_tests::{Builder, Cluster, cluster_test, http, store, wait};
use serde_json::json;

#[test]
fn a_rest_port_that_admits_only_the_operator_is_named() {
    Network::enter().expect("a network namespace");
    cluster_test("unreachable", async {
        let ports = Ports::block(PORTS);
        let network = Network::build(&ports, 2, 1)?;
        let builder = Builder::from_environment()?.quick().members(2).etcds(1);
        let cluster = builder
            .configure(|settings| settings.local["postgresql"]["pg_hba"] = pg_hba())
            .ports(ports)
            .networks(network.namespaces())
            .prepare()?;
        start(&cluster).await?;
        network.block(0, cluster.member(1)?.rest_port)?;
        let (_, said) = cluster.ctl(&["switchover", "--force"]).await?;
        ensure!(
            said.contains("node1 cannot reach node2 at http://"),
            "{said}"
        );
        prints(
            &cluster,
            &["doctor"],
            "node1 cannot reach the agent of node2 at http://",
        )
        .await
        .map(drop)
    });
}

#[test]
fn the_test_logins_need_only_one_free_wal_sender() {
    cluster_test("logins_in_turn", async {
        let cluster = prepared(3, json!({"max_wal_senders": 3}))?;
        start(&cluster).await?;
        reports(&cluster, 0, &[("OK", "can log in to each other")]).await?;
        for _ in 0..5 {
            let (_, said) = cluster.ctl(&["doctor"]).await?;
            ensure!(!said.contains("max_wal_senders"), "{said}");
        }
        Ok(())
    });
}

/// The number of quorum reads of the v2 store in etcd's WAL.
fn quorum_reads(cluster: &Cluster) -> Result<usize> {
    let mut count = 0;
    for file in std::fs::read_dir(cluster.dir().join("etcd1/data/member/wal"))? {
        count += String::from_utf8_lossy(&std::fs::read(file?.path())?)
            .matches("QGET")
            .count();
    }
    Ok(count)
}

#[test]
fn the_v2_store_is_watched_without_entries_in_etcds_log() {
    cluster_test("v2_reads", async {
        let builder = Builder::from_environment()?.quick().members(1).etcds(1);
        let cluster = builder
            .configure(|settings| settings.old_store = true)
            .prepare()?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        member.stop_agent()?;
        let before = quorum_reads(&cluster)?;
        ensure!(before > 0, "the bootstrap has relied on one server's copy");
        let polls = async || {
            store::metric(&cluster, "etcd_http_received_total{method=\"GET\"}")
                .await
                .unwrap_or(0.0)
        };
        let enough = polls().await + 3.0;
        member.start()?;
        wait::until("three polls", SETTLE_LIMIT, || async {
            (polls().await >= enough)
                .then_some(())
                .ok_or_else(String::new)
        })
        .await?;
        ensure!(quorum_reads(&cluster)? == before);
        member.stop_agent()?;
        for entry in ["initialize?value=7", "leader?value=patroni"] {
            let path = format!("/v2/keys/service/{SCOPE}/{entry}");
            http::request(cluster.ports().etcd, "PUT", &path, None, SETTLE_LIMIT).await?;
        }
        member.start()?;
        prints(&cluster, &["explain"], "lives-in-v2")
            .await
            .map(drop)
    });
}
