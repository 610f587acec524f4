//! A cluster whose network can fail, with clients that write to every member.

use anyhow::{Context, Result, ensure};
use chaos_tests::exclusivity::{self, Delivery, Probes, boot_time};
use chaos_tests::netns::{Cut, Network, SUBNET};
use chaos_tests::operate::NOTICED;
use chaos_tests::ports::Ports;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Member, Settled, checker, cluster_test, wait, workload};
use serde_json::{Value, json};
use std::time::Duration;

/// Longer than `ttl` (20 s) and a cycle: every key and every grant of a silent member has expired.
pub const BEYOND_TTL: Duration = Duration::from_secs(26);

/// Not the default block: the addresses of these ports stay registered for other tests of the same process.
pub const PORTS: u16 = 27_000;

/// A healthy cluster whose members each have a network namespace. node1 leads, and clients write to every member.
pub struct Fixture {
    pub cluster: Cluster,
    pub network: Network,
    pub probes: Probes,
    pub before: Settled,
}

/// Runs a test. `dynamic` changes the dynamic configuration, in which commits are asynchronous.
pub fn scene(members: u16, dynamic: Value, body: impl AsyncFnOnce(Fixture) -> Result<()>) {
    scene_with(members, dynamic, Ok, body);
}

pub fn scene_with(
    members: u16,
    dynamic: Value,
    adjust: impl FnOnce(Builder) -> Result<Builder>,
    body: impl AsyncFnOnce(Fixture) -> Result<()>,
) {
    Network::enter().expect("a network namespace");
    cluster_test("one primary", async {
        let ports = Ports::block(PORTS);
        let network = Network::build(&ports, members, 1)?;
        let builder = adjust(Builder::from_environment()?.quick())?;
        let builder = builder.members(members).etcds(1).ports(ports);
        let builder = builder
            .networks(network.namespaces())
            .configure(|settings| {
                let mode = dynamic.get("synchronous_mode").cloned();
                settings.synchronous_mode = mode.unwrap_or(json!(false));
                settings.dynamic = dynamic;
                settings.local["postgresql"]["pg_hba"] = pg_hba();
            });
        let cluster = builder.prepare()?;
        cluster.start_etcd().await?;
        cluster.member(0)?.start()?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        cluster
            .members()
            .iter()
            .skip(1)
            .try_for_each(Member::start)?;
        let before = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        workload::create_table(cluster.member(0)?.postgres_port).await?;
        let probes = Probes::start(&cluster, 1);
        let scene = Fixture {
            cluster,
            network,
            probes,
            before,
        };
        scene.writes_on(&[0]).await?;
        body(scene).await
    });
}

/// Lets clients and standbys log in from every namespace.
pub fn pg_hba() -> Value {
    json!([
        "local all all trust",
        format!("host replication replicator {SUBNET} scram-sha-256"),
        format!("host all all {SUBNET} scram-sha-256"),
    ])
}

impl Fixture {
    pub fn member(&self, index: usize) -> Result<&Member> {
        self.cluster.member(index)
    }

    /// Isolates a member from etcd and the other members. Clients still reach it.
    pub fn cut_off(&self, index: usize) -> Result<()> {
        self.network.cut(index, Cut::Etcd)?;
        self.network.cut(index, Cut::Members)
    }

    /// The standby for which commits wait.
    pub fn synchronous(&self) -> Result<usize> {
        self.before
            .synchronous
            .first()
            .copied()
            .context("a synchronous standby")
    }

    /// Waits until one of these members acknowledges new rows.
    pub async fn writes_on(&self, members: &[usize]) -> Result<()> {
        let from = boot_time();
        wait::until("writes", 2 * NOTICED, || async {
            let writes = |member: &usize| self.probes.acked_since(*member, from) >= 10;
            let missing = format!("none of the members {members:?} acknowledges");
            members.iter().any(writes).then_some(()).ok_or(missing)
        })
        .await
    }

    /// Checks that the clients never saw two primaries.
    pub fn one_primary(&self) -> Result<()> {
        let acks = self.probes.acks();
        let overlap = exclusivity::overlap(&acks, Delivery::Late);
        ensure!(overlap.is_zero(), "two primaries for {overlap:?}");
        let shared = exclusivity::shared_timelines(&acks);
        ensure!(shared.is_empty(), "two primaries on timelines {shared:?}");
        Ok(())
    }

    /// Repairs the network, and checks that the cluster recovers with all synchronous commits.
    pub async fn finish(self) -> Result<()> {
        self.one_primary()?;
        self.network.heal()?;
        let after = self.cluster.steady(REST, SETTLE_LIMIT).await?;
        self.writes_on(&[after.leader]).await?;
        self.one_primary()?;
        let (_, ledgers) = self.probes.stop().await;
        if *self.cluster.synchronous() != json!(false) {
            let verdict = checker::check(&self.cluster, after.leader, &ledgers).await?;
            ensure!(verdict.lost.is_empty(), "{verdict}");
        }
        Ok(())
    }
}
