//! Clusters whose configuration chooses nothing about commits and rewinds.

pub mod adoption;
mod owner;

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, REST, Rejoin, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Settled, Writer, checker, cluster_test};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// How long a test watches for something that must not happen. Without strict mode, commits go on within a second
/// after the last standby's host has refused a connection.
const WATCHED: Duration = Duration::from_secs(6);

/// Waits until three members count for strict mode.
async fn three_have_joined(cluster: &Cluster) -> Result<()> {
    let counts = |member: &&Value| member["served"] == true && member["defaults"] == true;
    let all = |list: &Value| {
        list.as_object()
            .is_some_and(|all| all.values().filter(counts).count() == 3)
    };
    cluster
        .key_until("joined", "three members", all)
        .await
        .map(drop)
}

/// Kills the standbys, and returns whether the leader then acknowledges a row alone.
async fn commits_alone(
    cluster: &Cluster,
    writer: &Writer,
    now: &Settled,
    limit: Duration,
) -> Result<bool> {
    for index in &now.replicas {
        cluster.member(*index)?.lose()?;
    }
    let alone = Instant::now();
    // A commit that was running may still have been confirmed by a standby.
    let has_late_row = || writer.ledger().acks.iter().any(|ack| ack.sent > alone);
    while !has_late_row() && alone.elapsed() < limit {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(has_late_row())
}

async fn nothing_is_lost(cluster: &Cluster, writer: Writer) -> Result<()> {
    let last = cluster.settle(SETTLE_LIMIT).await?;
    writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    let verdict = checker::check(cluster, last.leader, &[writer.stop().await]).await?;
    println!("{verdict}");
    ensure!(verdict.clean(), "{verdict}");
    Ok(())
}

mod quick {
    use super::*;

    #[test]
    fn one_member_works_without_warnings_and_three_acknowledge_nothing_on_one_disk() {
        cluster_test("defaults", async {
            let cluster = Builder::from_environment()?.defaults().etcds(1).prepare()?;
            cluster.start_etcd().await?;
            let first = cluster.member(0)?;
            first.start()?;
            cluster.settle(BOOTSTRAP_LIMIT).await?;
            let written = json!({"synchronous_mode": "quorum", "postgresql": {"use_pg_rewind": true}, "garden": {"auto_reinit": true}});
            ensure!(
                cluster.dynamic().await? == written,
                "{}",
                cluster.dynamic().await?
            );
            let writer = Writer::through_haproxy(&cluster).await?;
            writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
            misses_no_standby(&cluster).await?;

            cluster.member(1)?.start()?;
            cluster.member(2)?.start()?;
            three_have_joined(&cluster).await?;
            chaos_tests::procedures::whole(&cluster).await?;
            let now = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
            let logged = first.log_bytes();
            cluster.patch(json!({"synchronous_mode": null})).await?;
            cluster
                .key_until("config", "quorum again", |config| *config == written)
                .await?;
            let log = first.log_since(logged);
            ensure!(
                !log.contains("Assigning synchronous_standby_names")
                    && !log.contains("commits do not wait"),
                "{log}"
            );

            ensure!(
                !commits_alone(&cluster, &writer, &now, WATCHED).await?,
                "a row is on one disk only"
            );
            ensure!(
                cluster.dynamic().await? == written,
                "strict mode is not written"
            );
            for index in &now.replicas {
                cluster.member(*index)?.start()?;
            }
            nothing_is_lost(&cluster, writer).await
        });
    }

    async fn misses_no_standby(cluster: &Cluster) -> Result<()> {
        // The log warns after `garden.patience`.
        tokio::time::sleep(WATCHED).await;
        let member = cluster.member(0)?;
        let metrics = member.ask("GET", "/metrics", None).await?.body;
        let mut lines = metrics.lines();
        let series = lines.find(|line| line.starts_with("garden_agent_commits_without_standby"));
        ensure!(series.context("the series")?.ends_with(" 0"), "{series:?}");
        let said = cluster.ctl(&["doctor"]).await?.1;
        let said = Vec::from_iter(said.split_whitespace()).join(" ");
        ensure!(said.contains("the cluster has one member"), "{said}");
        for text in [said, member.log_since(0)] {
            ensure!(!text.contains("no synchronous standby"), "{text}");
        }
        Ok(())
    }
}

/// Every second leader has WAL that no standby gets, so it rejoins only by the default of `use_pg_rewind`.
#[test]
fn twenty_failovers_under_load_lose_no_acknowledged_row() {
    let rounds = std::env::var_os("GARDEN_LONG").map_or(2, |_| 20);
    cluster_test("default_failovers", async {
        let cluster = Builder::from_environment()?.defaults().start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        for round in 0..rounds {
            let now = cluster.steady(REST, SETTLE_LIMIT).await?;
            let diverges = round % 2 == 0;
            if diverges {
                steps::diverge(&cluster, now.leader).await?;
                // Asynchronous commits would be acknowledged meanwhile.
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            let measured = steps::lose_leader(&cluster, &writer, &now).await?;
            let (_, how) = steps::return_node(&cluster, &writer, now.leader).await?;
            println!(
                "round {round}: gap {:?}; the old leader {}",
                measured.gap,
                how.describe()
            );
            ensure!(!diverges || how == Rejoin::Rewound, "{how:?}");
        }
        nothing_is_lost(&cluster, writer).await
    });
}

/// With `failsafe_mode` set, `/failsafe` drops the absent members, and strict mode must not end with that.
#[test]
fn commits_wait_for_absent_members_until_one_is_forgotten() {
    cluster_test("default_strict", async {
        let builder = Builder::from_environment()?
            .defaults()
            .etcds(1)
            .configure(|settings| {
                settings.dynamic =
                    json!({"ttl": 20, "loop_wait": 2, "retry_timeout": 5, "failsafe_mode": false});
            });
        let cluster = builder.start().await?;
        let now = cluster.settle(BOOTSTRAP_LIMIT).await?;
        three_have_joined(&cluster).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        ensure!(!commits_alone(&cluster, &writer, &now, Duration::from_secs(25)).await?);
        let gone = &cluster
            .member(*now.replicas.first().context("a standby")?)?
            .name;
        cluster
            .key_until(&format!("members/{gone}"), "gone", Value::is_null)
            .await?;
        let said = cluster.ctl(&["explain"]).await?.1;
        let said = Vec::from_iter(said.split_whitespace()).join(" ");
        ensure!(said.contains("once three members have joined"), "{said}");
        ensure!(said.contains("synchronous_mode_strict=false"), "{said}");
        cluster.ctl_ok(&["forget", gone, "--force"]).await?;
        nothing_is_lost(&cluster, writer).await
    });
}
