//! A transaction reaches the consumer of a logical slot but no standby, and the leader is lost. The consumer must get
//! every commit of the next leader.

use super::is_everywhere;
use crate::verdicts::{prints, start};
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{self, SETTLE_LIMIT};
use chaos_tests::template::{SUPERUSER, SUPERUSER_PASSWORD};
use chaos_tests::{Builder, Cluster, Member, cluster_test, ports, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};

const TABLE: &str = "CREATE TABLE t (id int)";
const DOOMED: &str =
    "SET synchronous_commit = local; INSERT INTO t SELECT -n FROM generate_series(1, 5001) n";
const AHEAD: &str = "the consumer of the logical slot cdc was ahead of the cluster";
const ADVANCED: &str = "advanced the WAL to";

/// The rows that are written after the failover, one in each transaction.
const ROWS: u32 = 20;

/// node1 leads, and has the table `t`.
pub(super) async fn publisher(members: u16, mode: Value, parameters: Value) -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().members(members);
    let builder = builder.etcds(1).without_backups().configure(|settings| {
        settings.synchronous_mode = mode;
        settings.dynamic =
            json!({"maximum_lag_on_failover": 1 << 30, "postgresql": {"parameters": parameters}});
        settings.dynamic["postgresql"]["parameters"]["wal_level"] = json!("logical");
    });
    let cluster = builder.prepare()?;
    start(&cluster).await?;
    cluster.member(0)?.sql(TABLE).await?;
    Ok(cluster)
}

/// A connection string that reaches the primary among these members, without HAProxy.
fn conninfo(members: &[Member]) -> String {
    let list = |of: fn(u16) -> String| {
        Vec::from_iter(members.iter().map(|member| of(member.postgres_port))).join(",")
    };
    format!(
        "host={} port={} dbname=postgres user={SUPERUSER} password={SUPERUSER_PASSWORD} target_session_attrs=primary",
        list(|port| ports::host(port).to_string()),
        list(|port| port.to_string())
    )
}

/// Waits until every standby has all WAL and its copy of the slot, and then keeps further WAL from them.
async fn stall_the_standbys(cluster: &Cluster) -> Result<()> {
    is_everywhere(cluster, "cdc").await?;
    cluster.steady(steps::REST, SETTLE_LIMIT).await?;
    let pids = "SELECT string_agg(active_pid::text, ' ') FROM pg_replication_slots WHERE slot_type = 'physical'";
    for pid in cluster.member(0)?.sql(pids).await?.split(' ') {
        kill(Pid::from_raw(pid.parse()?), Signal::SIGSTOP)?;
    }
    Ok(())
}

/// Writes [`ROWS`] rows directly to the first of the former standbys that takes them, as early as it does.
async fn write_at_once(cluster: &Cluster) -> Result<&Member> {
    let until = Instant::now() + SETTLE_LIMIT;
    let insert = |id: u32| format!("INSERT INTO t VALUES ({id})");
    for member in cluster.members()[1..].iter().cycle() {
        let outcome = member.sql(&insert(1)).await;
        if outcome.is_ok() {
            for id in 2..=ROWS {
                member.sql(&insert(id)).await?;
            }
            return Ok(member);
        }
        ensure!(Instant::now() < until, "{outcome:?}");
    }
    anyhow::bail!("there is no standby")
}

fn a_subscription_skips_nothing(members: u16, mode: Value, options: &str) {
    cluster_test("subscriber_ahead", async {
        let cluster = publisher(members, mode, json!({})).await?;
        let retry = json!({"wal_retrieve_retry_interval": "500ms"});
        let other = publisher(1, json!(false), retry).await?;
        let (old, subscriber) = (cluster.member(0)?, other.member(0)?);
        old.sql("CREATE PUBLICATION cdc FOR TABLE t").await?;
        let source = conninfo(cluster.members());
        subscriber
            .sql(&format!("CREATE SUBSCRIPTION cdc CONNECTION '{source}' PUBLICATION cdc WITH (copy_data = false{options})"))
            .await?;
        if !options.is_empty() {
            super::failover::is_synchronized(&cluster, 0).await?;
        }
        stall_the_standbys(&cluster).await?;
        old.sql(DOOMED).await?;
        subscriber
            .sql_until("SELECT count(*) FROM t", "5001")
            .await?;
        old.lose()?;

        let new = write_at_once(&cluster).await?;
        let arrived = "SELECT count(*) FROM t WHERE id > 0";
        subscriber.sql_until(arrived, &ROWS.to_string()).await?;
        ensure!(new.sql("SELECT count(*) FROM t WHERE id < 0").await? == "0");
        prints(&cluster, &["doctor"], AHEAD).await?;
        prints(&cluster, &["events"], AHEAD).await.map(drop)
    });
}

#[test]
fn a_subscription_that_is_ahead_skips_no_synchronous_commit_and_is_reported() {
    a_subscription_skips_nothing(3, json!("quorum"), "");
}

#[test]
#[ignore = "needs PostgreSQL 17 or later"]
fn from_version_17_a_subscription_with_a_failover_slot_that_is_ahead_skips_nothing() {
    a_subscription_skips_nothing(2, json!(false), ", failover = true");
}

/// A pair with the declared slot `cdc`.
async fn with_a_declared_slot(parameters: Value) -> Result<Cluster> {
    let cluster = publisher(2, json!(false), parameters).await?;
    let slot = json!({"type": "logical", "database": "postgres", "plugin": "test_decoding"});
    cluster.patch(json!({"slots": {"cdc": slot}})).await?;
    Ok(cluster)
}

/// Consumes all changes of the old leader, and returns the consumer's position.
async fn consume(old: &Member) -> Result<String> {
    old.sql("SELECT max(lsn) FROM pg_logical_slot_get_changes('cdc', NULL, NULL)")
        .await
}

/// Starts `pg_recvlogical` at this position, and waits until it has the rows from after the failover.
async fn receives_all(cluster: &Cluster, position: &str) -> Result<Child> {
    let file = cluster.dir().join("changes");
    let mut command = Command::new(cluster.binaries().postgres.join("pg_recvlogical"));
    command.args(["--start", "--slot=cdc", "--startpos", position]);
    command
        .arg("--dbname")
        .arg(conninfo(&cluster.members()[1..]));
    let child = command
        .arg("--file")
        .arg(&file)
        .kill_on_drop(true)
        .spawn()?;
    wait::until("the new leader's rows", SETTLE_LIMIT, || async {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let lacks = |id: &u32| !text.contains(&format!("id[integer]:{id}\n"));
        let missing = Vec::from_iter((1..=ROWS).filter(lacks));
        missing
            .is_empty()
            .then_some(())
            .ok_or(format!("{missing:?} are missing"))
    })
    .await?;
    Ok(child)
}

#[test]
fn pg_recvlogical_skips_nothing_although_it_is_several_segments_ahead() {
    cluster_test("consumer_far_ahead", async {
        let cluster = with_a_declared_slot(json!({})).await?;
        let old = cluster.member(0)?;
        stall_the_standbys(&cluster).await?;
        for _ in 0..4 {
            old.sql(&format!("{DOOMED}; SELECT pg_switch_wal()"))
                .await?;
        }
        let end = old.sql("SELECT pg_current_wal_flush_lsn() - '0/0'").await?;
        let end: u64 = end.parse()?;
        let has_end = |status: &Value| status["optime"].as_u64() >= Some(end);
        cluster.key_until("status", "the position", has_end).await?;
        old.sql(DOOMED).await?;
        let position = consume(old).await?;
        old.lose()?;

        write_at_once(&cluster).await?;
        let _consumer = receives_all(&cluster, &position).await?;
        prints(&cluster, &["doctor"], AHEAD).await.map(drop)
    });
}

async fn exists(file: &Path) -> Result<()> {
    let look = || async {
        file.exists()
            .then_some(())
            .ok_or("it is missing".to_owned())
    };
    wait::until(&file.display().to_string(), SETTLE_LIMIT, look).await
}

#[test]
fn an_agent_that_is_killed_during_the_promotion_leaves_the_advance_to_the_next() {
    cluster_test("advance_interrupted", async {
        let cluster = with_a_declared_slot(json!({})).await?;
        let (old, new) = (cluster.member(0)?, cluster.member(1)?);
        stall_the_standbys(&cluster).await?;
        old.sql(DOOMED).await?;
        let position = consume(old).await?;
        // The promotion cannot proceed until the agent is gone.
        let startup = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
        let startup = Pid::from_raw(new.sql(startup).await?.parse()?);
        kill(startup, Signal::SIGSTOP)?;
        old.lose()?;
        exists(&new.data_dir().join("promote")).await?;
        new.signal_agent(Signal::SIGKILL)?;
        ensure!(new.wait_agent(Duration::from_secs(5)));
        kill(startup, Signal::SIGCONT)?;
        new.sql_until("SELECT pg_is_in_recovery()", "f").await?;
        let refusal = new.sql("INSERT INTO t VALUES (0)").await.err();
        let refusal = format!("{:#}", refusal.context("a write precedes the advance")?);
        ensure!(refusal.contains("read-only"), "{refusal}");

        new.start()?;
        write_at_once(&cluster).await?;
        receives_all(&cluster, &position).await.map(drop)
    });
}

#[test]
fn a_switchover_advances_nothing_and_a_failover_invalidates_no_slot() {
    cluster_test("advance_limited", async {
        let limits = json!({"max_slot_wal_keep_size": "32MB", "wal_keep_size": "16MB"});
        let cluster = with_a_declared_slot(limits).await?;
        let (first, second) = (cluster.member(0)?, cluster.member(1)?);
        is_everywhere(&cluster, "cdc").await?;
        cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        let segment = "SELECT floor((pg_current_wal_lsn() - '0/0') / 2 ^ 24)";
        let before = first.sql(segment).await?;
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        second.sql_until(segment, &before).await?;
        is_everywhere(&cluster, "cdc").await?;
        cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        ensure!(!second.log_since(0).contains("advanced the WAL"));
        let (_, said) = cluster.ctl(&["doctor"]).await?;
        ensure!(!said.contains("the consumer of"), "{said}");

        second.lose()?;
        first.logs("would invalidate a logical slot").await?;
        first.check_until("/primary", 200).await?;
        first.sql("INSERT INTO t VALUES (1); CHECKPOINT").await?;
        ensure!(!consume(first).await?.is_empty() && !first.log_since(0).contains(ADVANCED));
        Ok(())
    });
}

#[test]
fn a_consumer_without_a_position_is_reported_when_the_old_leader_discards_commits() {
    cluster_test("consumer_suspected", async {
        let cluster = with_a_declared_slot(json!({})).await?;
        let old = cluster.member(0)?;
        stall_the_standbys(&cluster).await?;
        old.sql(DOOMED).await?;
        old.lose()?;
        write_at_once(&cluster).await?;
        let _consumer = receives_all(&cluster, "0/0").await?;
        old.start()?;
        let text = "slot cdc may have received commits that node1 has discarded";
        prints(&cluster, &["doctor"], text).await?;
        prints(&cluster, &["events"], text).await.map(drop)
    });
}
