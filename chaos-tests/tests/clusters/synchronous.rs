//! Synchronous replication.

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{
    Builder, Fault, Member, Writer, checker, cluster_test, report, session, store, wait,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use std::time::{Duration, Instant};

#[test]
fn a_lost_synchronous_standby_is_replaced_and_commits_continue_without_the_last_one() {
    cluster_test("sync_mode_standby_lost", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let first = *before
            .synchronous
            .first()
            .context("a synchronous standby")?;
        let from = Instant::now();
        Fault::LoseNode(first).inject(&cluster)?;
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        let second = cluster.steady(Duration::from_secs(2), SETTLE_LIMIT).await?;
        let gap = writer.ledger().gap(from, Instant::now());
        println!("synchronous standby lost: write gap {gap:?}");
        ensure!(
            second.leader == before.leader,
            "the loss of a standby is no failover"
        );
        let other = *second
            .synchronous
            .first()
            .context("another synchronous standby")?;
        ensure!(other != first, "it is the other one");
        let from = Instant::now();
        Fault::LoseNode(other).inject(&cluster)?;
        // The mode is not strict, so the primary continues alone after it has lost all standbys.
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        let gap = writer.ledger().gap(from, Instant::now());
        println!("last standby lost: write gap {gap:?}");
        Fault::ReturnNode(first).inject(&cluster)?;
        Fault::ReturnNode(other).inject(&cluster)?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(
            after.leader == before.leader && after.timeline == before.timeline,
            "{after:?}"
        );
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// Compares the estimate of `doctor` for an asynchronous cluster with the commit times before and after the change to
/// synchronous mode.
#[test]
fn the_doctor_measures_what_synchronous_commits_would_cost() {
    cluster_test("cost_of_commits", async {
        let builder = Builder::from_environment()?.quick();
        let builder = builder.configure(|settings| settings.synchronous_mode = json!(false));
        let cluster = builder.start().await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let leader = cluster.member(settled.leader)?;
        // In a new cluster a failover takes `ttl` until the lease record has been renewed once, and the doctor says so.
        wait::until("a quiet record", SETTLE_LIMIT, || async {
            match store::document(&cluster, "record").await {
                Ok(record) if record["challenge_ms"].is_u64() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await?;
        let before = cluster.dynamic().await?;
        let alone = commit_time(leader).await?;
        let said = cluster.ctl_ok(&["doctor", "--commits"]).await?;
        let (_, cost) = said
            .split_once("synchronous_mode: quorum would cost about ")
            .with_context(|| said.clone())?;
        let (cost, gain) = cost.split_once(" ms a commit").context("milliseconds")?;
        ensure!(cost.parse::<f64>()? > 0.0, "{said}");
        // A leader that has stalled on a busy machine has a longer lease.
        let times = [
            "in about 5 s instead of 18 s",
            "in about 9 s instead of 18 s",
        ];
        ensure!(times.iter().any(|times| gain.contains(times)), "{said}");
        ensure!(cluster.dynamic().await? == before, "nothing is changed");

        cluster
            .patch(json!({ "synchronous_mode": "quorum" }))
            .await?;
        let holds = "SELECT bool_and(sync_state = 'quorum') FROM pg_stat_replication";
        leader.sql_until(holds, "t").await?;
        // The standbys can take over only when `/sync` names them, too.
        for index in &settled.replicas {
            cluster.member(*index)?.check_until("/quorum", 200).await?;
        }
        let (log, told) = (leader.log_since(0), "has changed: synchronous_mode\n");
        ensure!(log.contains(told), "{log}");
        let with_standby = commit_time(leader).await?;
        println!(
            "a commit takes {alone:.2} ms, then {with_standby:.2} ms; the doctor said {cost} ms more"
        );
        let said = cluster.ctl_ok(&["doctor", "--commits"]).await?;
        ensure!(said.contains("commits are synchronous already"), "{said}");
        Ok(())
    });
}

/// The median of some commits, in milliseconds.
async fn commit_time(leader: &Member) -> Result<f64> {
    let client = session::client(leader.postgres_port).await?;
    let mut times = Vec::new();
    for _ in 0..100 {
        let began = Instant::now();
        client
            .batch_execute("SELECT pg_logical_emit_message(true, 'test', '')")
            .await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    report::median(&times).context("times")
}

#[test]
fn strict_mode_stops_writes_rather_than_acknowledge_alone() {
    cluster_test("strict_mode", async {
        let builder = Builder::from_environment()?.quick().configure(|settings| {
            settings.dynamic = json!({ "synchronous_mode_strict": true });
        });
        let cluster = builder.start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        for index in &before.replicas {
            Fault::LoseNode(*index).inject(&cluster)?;
        }
        let alone = Instant::now();
        tokio::time::sleep(Duration::from_secs(10)).await;
        // A commit that was running when the standbys were killed may still have been acknowledged by them.
        let ledger = writer.ledger();
        let late = ledger.acks.iter().filter(|ack| ack.sent > alone).count();
        ensure!(late == 0, "{late} rows acknowledged that no standby has");
        for index in &before.replicas {
            Fault::ReturnNode(*index).inject(&cluster)?;
        }
        let after = cluster.settle(SETTLE_LIMIT).await?;
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// A checkpointer does not reload during an immediate checkpoint, for which a suspended one stands here.
#[test]
fn no_standby_is_listed_while_a_busy_checkpointer_lets_commits_pass() {
    cluster_test("busy_checkpointer", async {
        let builder = Builder::from_environment()?.quick().members(2);
        let builder = builder.configure(|settings| settings.synchronous_mode = json!(false));
        let cluster = builder.start().await?;
        let leader = cluster.member(cluster.settle(BOOTSTRAP_LIMIT).await?.leader)?;
        let pid_of = async |kind: &str| {
            let sql = format!("SELECT pid FROM pg_stat_activity WHERE backend_type = '{kind}'");
            anyhow::Ok(Pid::from_raw(leader.sql(&sql).await?.parse()?))
        };
        let (checkpointer, sender) = (pid_of("checkpointer").await?, pid_of("walsender").await?);
        let lists = |key: &serde_json::Value| key["sync_standby"].is_string();
        kill(checkpointer, Signal::SIGSTOP)?;
        for (mode, state) in [(json!(true), "sync"), (json!("quorum"), "quorum")] {
            cluster.patch(json!({ "synchronous_mode": mode })).await?;
            leader
                .sql_until("SELECT sync_state FROM pg_stat_replication", state)
                .await?;
            tokio::time::sleep(Duration::from_secs(4)).await;
            kill(sender, Signal::SIGSTOP)?;
            leader
                .sql(&format!("CREATE TABLE only_here_{state}()"))
                .await?;
            let key = store::document(&cluster, "sync").await?;
            ensure!(
                !lists(&key),
                "a standby in {key} lacks an acknowledged commit"
            );
            kill(sender, Signal::SIGCONT)?;
        }
        leader.logs("checkpointer is busy").await?;
        let report = leader.document("/garden").await?;
        ensure!(report["commits_without_standby"] == true, "{report}");
        kill(checkpointer, Signal::SIGCONT)?;
        cluster.key_until("sync", "a standby", lists).await?;
        kill(sender, Signal::SIGSTOP)?;
        let commit =
            tokio::time::timeout(Duration::from_secs(1), leader.sql("CREATE TABLE waits()"));
        ensure!(commit.await.is_err(), "a commit has not waited");
        Ok(kill(sender, Signal::SIGCONT)?)
    });
}
