//! Follows the page on moving to etcd, with the released Patroni on Raft and a writing client.

use anyhow::{Context, Result, ensure};
use chaos_tests::mixed::{Lives, Released, Tool};
use chaos_tests::ports::address;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::systemd::Systemd;
use chaos_tests::{Cluster, Member, Settled, Writer, checker, cluster_test, wait};
use serde_json::{Map, Value, json};

const PAGE: &str = include_str!("../../../../docs/how-to/move-to-etcd.md");

/// Raft listens this far above the REST API, within the cluster's block of ports.
const RAFT_OFFSET: u16 = 40;

fn replace_store(member: &Member, old: &str, new: &str, section: Value) -> Result<()> {
    let mut file: Map<String, Value> =
        serde_norway::from_str(&std::fs::read_to_string(&member.config)?)?;
    file.remove(old).context("the old section")?;
    file.insert(new.to_owned(), section);
    Ok(std::fs::write(
        &member.config,
        serde_norway::to_string(&file)?,
    )?)
}

fn start_on_raft(cluster: &Cluster) -> Result<()> {
    let raft = |member: &Member| address(member.rest_port + RAFT_OFFSET);
    for member in cluster.members() {
        let others = cluster
            .members()
            .iter()
            .filter(|other| other.name != member.name);
        let section = json!({"self_addr": raft(member), "partner_addrs": Vec::from_iter(others.map(raft)), "data_dir": member.dir.join("raft")});
        replace_store(member, "etcd3", "raft", section)?;
        member.start()?;
    }
    Ok(())
}

/// Runs the commands of the page's block with this number, from 1.
async fn run_block(released: &Released, cluster: &Cluster, number: usize) -> Result<()> {
    let block = PAGE
        .split("```sh")
        .nth(number)
        .and_then(|rest| rest.split("```").next());
    let mut printed = String::new();
    for line in block.context("the block")?.trim().lines() {
        let args = Vec::from_iter(line.split_whitespace().skip(1));
        printed = released.ctl(cluster, Tool::Patronictl, &args).await?;
    }
    ensure!(printed.contains("Success"), "{printed}");
    Ok(())
}

async fn list_shows(released: &Released, cluster: &Cluster, texts: &[&str]) -> Result<()> {
    wait::until("patronictl list", SETTLE_LIMIT, || async {
        let list = released.ctl(cluster, Tool::Patronictl, &["list"]).await;
        let list = list.map_err(|err| err.to_string())?;
        texts
            .iter()
            .all(|text| list.contains(text))
            .then_some(())
            .ok_or(list)
    })
    .await
}

async fn start_on_etcd(released: &Released, cluster: &Cluster, first: &Settled) -> Result<()> {
    cluster.member(first.leader)?.start()?;
    list_shows(released, cluster, &["Leader", "Maintenance mode: on"]).await?;
    for node in &first.replicas {
        cluster.member(*node)?.start()?;
    }
    list_shows(released, cluster, &["node1", "node2", "node3"]).await?;
    Ok(())
}

#[test]
fn a_cluster_on_raft_moves_to_etcd_without_a_restart_and_can_then_be_migrated() {
    let released = Released::find().expect("the released Patroni");
    cluster_test("move_to_etcd", async {
        let cluster = released.beside_ours(&[0, 1, 2])?.etcds(1).prepare()?;
        start_on_raft(&cluster)?;
        let first = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let (_, refusal) = cluster.ctl(&["list"]).await?;
        ensure!(refusal.contains("move-to-etcd.md"), "{refusal}");
        // This value is not in `bootstrap.dcs`.
        cluster
            .patch(json!({"maximum_lag_on_failover": 7_654_321}))
            .await?;
        cluster.start_etcd().await?;
        let (writer, lives) = (
            Writer::through_haproxy(&cluster).await?,
            Lives::count(&cluster),
        );
        let direct =
            chaos_tests::session::client(cluster.member(first.leader)?.postgres_port).await?;
        let began = std::time::Instant::now();

        run_block(&released, &cluster, 1).await?;
        for node in first.replicas.iter().chain([&first.leader]) {
            let member = cluster.member(*node)?;
            replace_store(
                member,
                "raft",
                "etcd3",
                json!({"hosts": address(cluster.ports().etcd)}),
            )?;
            chaos_tests::mixed::end_agent(member).await?;
        }
        direct
            .batch_execute("CREATE TABLE without_patroni ()")
            .await?;
        start_on_etcd(&released, &cluster, &first).await?;
        run_block(&released, &cluster, 2).await?;

        let now = cluster.settle(SETTLE_LIMIT).await?;
        let gap = writer.ledger().gap(began, std::time::Instant::now());
        println!(
            "the move took {:?}; write gap behind HAProxy: {gap:?}",
            began.elapsed()
        );
        ensure!(
            (now.leader, now.timeline) == (first.leader, first.timeline),
            "{now:?}"
        );
        ensure!(
            cluster
                .members()
                .iter()
                .all(|member| lives.restarts(&member.name) == 0),
            "{}",
            lives.describe()
        );
        ensure!(cluster.dynamic().await?["maximum_lag_on_failover"] == 7_654_321);
        let standby = *now.replicas.first().context("a standby")?;
        Systemd::new(&cluster)?
            .migrate(&cluster, standby, &[])
            .await?;
        let last = cluster.settle(SETTLE_LIMIT).await?;
        let verdict = checker::check(&cluster, last.leader, &[writer.stop().await]).await?;
        println!("{verdict}");
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}
