//! Addresses of etcd that are, or only seem to be, one etcd cluster.

use super::prints;
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, Cluster, cluster_test, wait};
use serde_json::json;

const SPLIT: &str = "are not one etcd cluster";

/// Starts each server as a cluster of its own. Equal tokens give equal IDs, like the defaults of a package.
async fn start_singly(cluster: &Cluster, tokens: [&str; 3]) -> Result<()> {
    let peer = "http://127.0.0.1:2380";
    for (etcd, token) in cluster.etcds().iter().zip(tokens) {
        etcd.start_with(&[
            "--name=default",
            &format!("--initial-advertise-peer-urls={peer}"),
            &format!("--initial-cluster=default={peer}"),
            &format!("--initial-cluster-token={token}"),
        ])?;
        wait::until("etcd", BOOTSTRAP_LIMIT, || async {
            let is_healthy = etcd.healthy().await;
            is_healthy.then_some(()).ok_or(etcd.name.clone())
        })
        .await?;
    }
    Ok(())
}

async fn creates_no_database(tokens: [&str; 3]) -> Result<()> {
    let builder = Builder::from_environment()?.quick().etcds(3).members(2);
    let cluster = builder.prepare()?;
    start_singly(&cluster, tokens).await?;
    let ports = cluster.etcds().iter().map(|etcd| etcd.client_port);
    let mut hosts: Vec<String> = ports.map(|port| format!("127.0.0.1:{port}")).collect();
    for member in cluster.members() {
        member.edit(&json!({"etcd3": {"hosts": hosts}}))?;
        member.start()?;
        hosts.rotate_left(1);
    }
    for member in cluster.members() {
        member.logs(SPLIT).await?;
    }
    let said = prints(&cluster, &["doctor", "-f", "tsv"], "its own leader").await?;
    let fails = |line: &str| line.contains(SPLIT) && line.contains("FAIL");
    ensure!(said.lines().any(fails), "{said}");
    for member in cluster.members() {
        ensure!(!member.data_dir().join("PG_VERSION").exists());
    }
    Ok(())
}

#[test]
fn single_etcds_with_equal_ids_create_no_database() {
    cluster_test("equal_etcds", creates_no_database(["a", "a", "a"]));
}

#[test]
fn single_etcds_with_different_ids_create_no_database() {
    cluster_test("different_etcds", creates_no_database(["a", "b", "c"]));
}

#[test]
fn a_second_name_and_a_silent_address_are_no_mismatch() {
    cluster_test("one_etcd", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(1);
        let cluster = builder.prepare()?;
        let port = cluster.etcds().first().context("no etcd")?.client_port;
        let hanging = std::net::TcpListener::bind("127.0.0.1:0")?;
        let closed = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let hosts = [
            format!("127.0.0.1:{port}"),
            format!("localhost:{port}"),
            hanging.local_addr()?.to_string(),
            closed.to_string(),
        ];
        let member = cluster.member(0)?;
        member.edit(&json!({"etcd3": {"hosts": hosts}}))?;
        cluster.start_etcd().await?;
        member.start()?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let said = prints(&cluster, &["doctor", "-f", "tsv"], "have space").await?;
        ensure!(!(said + &member.log_since(0)).contains(SPLIT));
        Ok(())
    });
}
