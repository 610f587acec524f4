//! After a power failure, the member with the most WAL must become the leader, even if it has not replayed all of it
//! yet.

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Fault, Writer, checker, cluster_test, process, session, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Rounds when `GARDEN_LONG` is set.
const LONG: usize = 20;

/// How long replay takes after the crash. PostgreSQL accepts connections long before its end.
const REPLAY: &str = "15s";

/// The number of rows that only one standby has acknowledged.
const ALONE: usize = 20;

/// The power fails in the whole site, and the leader's node does not come back. Both standbys need a long time to
/// replay their WAL, and accept connections long before the end. One of them has the last acknowledged rows, and is
/// started last.
#[test]
fn after_a_power_cut_the_standby_with_more_wal_leads_however_long_it_replays() {
    let rounds = std::env::var_os("GARDEN_LONG").map_or(1, |_| LONG);
    for round in 1..=rounds {
        cluster_test("power_cut_with_a_long_replay", async {
            let told = power_cut().await?;
            println!("round {round}: {told}");
            Ok(())
        });
    }
}

/// A member that has given a failsafe grant does not take over for a while. Here no primary has requested a grant, so
/// no member may wait.
#[test]
fn after_a_power_cut_no_member_waits_for_failsafe_grants_that_were_never_given() {
    cluster_test("power_cut_in_failsafe_mode", async {
        let builder = Builder::from_environment()?.quick().configure(|settings| {
            settings.dynamic = json!({ "failsafe_mode": true });
        });
        let cluster = builder.start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        for index in &before.replicas {
            let state = cluster.member(*index)?.data_dir().join("garden.state");
            wait::until("a disk that knows of no promise", SETTLE_LIMIT, || async {
                let text = std::fs::read_to_string(&state).map_err(|error| error.to_string())?;
                let found: Value =
                    serde_json::from_str(&text).map_err(|error| error.to_string())?;
                let kept = found.pointer("/time_promised/at");
                kept.is_some_and(Value::is_null).then_some(()).ok_or(text)
            })
            .await?;
        }
        // Kill the leader first. If it saw the standbys fail, it would continue alone and legitimately have commits
        // that they lack.
        cluster.member(before.leader)?.lose()?;
        for index in &before.replicas {
            cluster.member(*index)?.lose()?;
        }
        let dark = Instant::now();
        let logged: Vec<usize> = cluster.members().iter().map(|m| m.log_bytes()).collect();
        for index in &before.replicas {
            Fault::ReturnNode(*index).inject(&cluster)?;
        }
        let after = cluster.settle(SETTLE_LIMIT).await?;
        println!("node{} leads after {:?}", after.leader + 1, dark.elapsed());
        for index in &before.replicas {
            let member = cluster.member(*index)?;
            let log = member.log_since(logged.get(*index).copied().unwrap_or_default());
            ensure!(
                !log.contains("not to take over yet"),
                "{}: {log}",
                member.name
            );
        }
        Ok(())
    });
}

async fn power_cut() -> Result<String> {
    let builder = Builder::from_environment()?.quick().configure(|settings| {
        settings.synchronous_mode = json!("quorum");
        // This simulates anything that makes replay slow. Each commit is replayed only after this delay, also after a
        // crash.
        let slow = json!({ "recovery_min_apply_delay": REPLAY });
        settings.local = json!({ "postgresql": { "recovery_conf": slow } });
    });
    let cluster = builder.start().await?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    let before = wait::until("two standbys that vote", SETTLE_LIMIT, || async {
        let now = cluster.look().await?;
        let both = now.synchronous.len() == 2;
        both.then_some(now).ok_or("one votes".to_owned())
    })
    .await?;
    let [behind, ahead] = before.replicas[..] else {
        anyhow::bail!("two standbys: {before:?}");
    };
    let writer = Writer::through_haproxy(&cluster).await?;
    writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    stop_receiving(&cluster, behind).await?;
    let frozen = Instant::now();
    // From here on, only one standby has the acknowledged rows. It will soon be the only synchronous one, so there is
    // little time.
    wait::until("rows that one standby has alone", SETTLE_LIMIT, || async {
        let alone = writer.ledger().acked_between(frozen, Instant::now());
        (alone >= ALONE)
            .then_some(())
            .ok_or(format!("{alone} rows"))
    })
    .await?;
    for index in [before.leader, ahead, behind] {
        Fault::LoseNode(index).inject(&cluster)?;
    }
    let dark = Instant::now();
    let ledger = writer.stop().await;
    let alone = ledger.acked_between(frozen, dark);
    Fault::ReturnNode(behind).inject(&cluster)?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    Fault::ReturnNode(ahead).inject(&cluster)?;
    let after = cluster.settle(SETTLE_LIMIT).await?;
    let took = dark.elapsed();
    let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
    let names = |index: usize| format!("node{}", index + 1);
    let told = format!(
        "{} leads {:.1} s after the power cut, {} was behind by {alone} acknowledged rows; {verdict}",
        names(after.leader),
        took.as_secs_f64(),
        names(behind),
    );
    ensure!(verdict.lost.is_empty() && after.leader == ahead, "{told}");
    Ok(told)
}

/// Suspends the WAL receiver of a standby, without closing its connection.
async fn stop_receiving(cluster: &Cluster, standby: usize) -> Result<()> {
    let client = session::client(cluster.member(standby)?.postgres_port).await?;
    let query = "SELECT pid FROM pg_stat_wal_receiver";
    let pid: i32 = client.query_one(query, &[]).await?.get(0);
    kill(Pid::from_raw(pid), Signal::SIGSTOP).context("stop the WAL receiver")
}

/// Cuts the power of all nodes during a transaction with more than 64 subtransactions, after a checkpoint on each. No
/// server that starts as a standby accepts connections then, until it gets WAL from a primary. Returns the cluster and
/// its last leader.
async fn power_cut_during_batch(members: u16, mode: Value) -> Result<(Cluster, usize)> {
    let builder = Builder::from_environment()?.quick().members(members);
    let cluster = builder
        .configure(|settings| settings.synchronous_mode = mode)
        .start()
        .await?;
    let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
    let leader = cluster.member(before.leader)?;
    leader.sql("CREATE TABLE t(n int)").await?;
    let batch = session::client(leader.postgres_port).await?;
    let steps = "SAVEPOINT s; INSERT INTO t VALUES (0);".repeat(100);
    batch.batch_execute(&format!("BEGIN; {steps}")).await?;
    leader.sql("CHECKPOINT").await?;
    leader.sql("INSERT INTO t VALUES (1)").await?;
    for index in &before.replicas {
        let standby = cluster.member(*index)?;
        standby.sql_until("SELECT count(*) FROM t", "1").await?;
        standby.sql("CHECKPOINT").await?;
        if cluster.synchronous() == "quorum" {
            standby.check_until("/quorum", 200).await?;
        }
    }
    if let (Some(behind), true) = (before.replicas.first(), cluster.synchronous() == "quorum") {
        stop_receiving(&cluster, *behind).await?;
    }
    leader.sql("INSERT INTO t VALUES (2)").await?;
    leader.lose()?;
    for index in &before.replicas {
        cluster.member(*index)?.lose()?;
    }
    Ok((cluster, before.leader))
}

/// Waits until all running members have the rows that were acknowledged before the power cut, and a new one.
async fn writes_again(cluster: &Cluster) -> Result<()> {
    let after = cluster.settle(SETTLE_LIMIT).await?;
    cluster
        .member(after.leader)?
        .sql("INSERT INTO t VALUES (3)")
        .await?;
    for index in after.replicas.iter().chain([&after.leader]) {
        let rows = "SELECT array_agg(n ORDER BY n) FROM t";
        cluster.member(*index)?.sql_until(rows, "{1,2,3}").await?;
    }
    Ok(())
}

#[test]
fn a_single_node_starts_after_a_power_cut_during_a_batch_job() {
    cluster_test("batch_one_node", async {
        let (cluster, leader) = power_cut_during_batch(1, json!(false)).await?;
        cluster.member(leader)?.start()?;
        writes_again(&cluster).await
    });
}

/// The last checkpoint is still the one from the batch job, on the previous timeline.
#[test]
fn a_second_power_cut_before_the_first_checkpoint_is_survived() {
    cluster_test("batch_and_two_power_cuts", async {
        let (cluster, leader) = power_cut_during_batch(1, json!(false)).await?;
        let member = cluster.member(leader)?;
        member.edit(&json!({ "tags": { "nofailover": true } }))?;
        member.start()?;
        member.logs("accepts no connection until").await?;
        // These two processes would write a new list of running transactions.
        for pid in process::below(&member.data_dir()) {
            let title = process::arguments(pid).join(" ");
            if title.contains("checkpointer") || title.contains("background writer") {
                kill(Pid::from_raw(pid), Signal::SIGSTOP)?;
            }
        }
        member
            .reconfigure(&json!({ "tags": { "nofailover": false } }))
            .await?;
        cluster.settle(SETTLE_LIMIT).await?;
        member.lose()?;
        member.start()?;
        writes_again(&cluster).await
    });
}

/// The new agent knows neither the upstream nor the synchronous names of the server that it finds.
#[test]
fn a_restarted_agent_promotes_a_standby_that_accepts_no_connection() {
    cluster_test("batch_and_new_agents", async {
        let (cluster, leader) = power_cut_during_batch(3, json!("quorum")).await?;
        let standbys = || (0..3).filter(|index| *index != leader);
        for index in standbys() {
            let member = cluster.member(index)?;
            member.start()?;
            member.logs("accepts no connection until").await?;
            Fault::KillAgent(index).inject(&cluster)?;
        }
        for index in standbys() {
            cluster.member(index)?.start()?;
        }
        writes_again(&cluster).await
    });
}

#[test]
fn three_nodes_start_after_a_power_cut_during_a_batch_job() {
    cluster_test("batch_three_nodes", async {
        let (cluster, _) = power_cut_during_batch(3, json!(true)).await?;
        for member in cluster.members() {
            member.start()?;
        }
        writes_again(&cluster).await
    });
}

#[test]
fn standbys_elect_the_one_with_most_wal_after_a_power_cut_during_a_batch_job() {
    cluster_test("batch_without_primary", async {
        let (cluster, leader) = power_cut_during_batch(3, json!("quorum")).await?;
        let standbys: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
        let [behind, ahead] = standbys[..] else {
            anyhow::bail!("two standbys: {standbys:?}");
        };
        let first = cluster.member(behind)?;
        first.start()?;
        wait::until("a WAL position", SETTLE_LIMIT, || async {
            let status = first.status().await.unwrap_or_default();
            status.position.ok_or(status.state)
        })
        .await?;
        ensure!(
            first.sql("SELECT 1").await.is_err(),
            "it accepts connections"
        );
        for path in ["/replica", "/read-only", "/health", "/readiness"] {
            ensure!(first.check(path).await != Some(200), "{path}");
        }
        cluster.member(ahead)?.start()?;
        writes_again(&cluster).await?;
        cluster.member(leader)?.start()?;
        cluster.led_by(ahead).await.map(drop)
    });
}
