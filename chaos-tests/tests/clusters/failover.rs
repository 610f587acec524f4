//! Unplanned changes of leadership, and failures that must not cause one.

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, Rejoin, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Fault, Ledger, Writer, checker, cluster_test, wait};
use std::time::{Duration, Instant};

/// A killed agent is started again after this time, as by systemd.
const SUPERVISOR_DELAY: Duration = Duration::from_millis(200);

async fn no_row_lost(cluster: &Cluster, ledgers: &[Ledger]) -> Result<()> {
    let settled = cluster.settle(SETTLE_LIMIT).await?;
    let verdict = checker::check(cluster, settled.leader, ledgers).await?;
    ensure!(verdict.clean(), "{verdict}");
    println!("{verdict}");
    Ok(())
}

#[test]
fn postmaster_killed_costs_no_acknowledged_row() {
    cluster_test("postmaster_killed", async {
        let cluster = Builder::from_environment()?.start().await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let measured = steps::kill_postmaster(&cluster, &writer, &settled).await?;
        let same = measured.settled.leader == settled.leader;
        println!(
            "postmaster killed: write gap {:?}, leader kept: {same}",
            measured.gap
        );
        cluster.routed(&measured.settled).await?;
        no_row_lost(&cluster, &[writer.stop().await]).await
    });
}

#[test]
fn a_recovery_that_outlasts_primary_start_timeout_causes_a_failover() {
    cluster_test("start_timeout", async {
        let builder = Builder::from_environment()?.configure(|settings| {
            settings.dynamic = serde_json::json!({ "primary_start_timeout": 3 });
        });
        let cluster = builder.start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let leader = cluster.member(before.leader)?;
        // Recovery reads this file, and opening a FIFO blocks.
        let file = leader.data_dir().join("pg_logical/replorigin_checkpoint");
        std::fs::remove_file(&file)?;
        nix::unistd::mkfifo(&file, nix::sys::stat::Mode::from_bits_truncate(0o644))?;
        Fault::KillPostmaster(before.leader).inject(&cluster)?;
        wait::until("a promotion of a standby", SETTLE_LIMIT, || async {
            let mut logs = cluster.members().iter().map(|member| member.log_since(0));
            let promoted = logs.any(|log| log.contains("promoted self to leader"));
            promoted
                .then_some(())
                .ok_or_else(|| String::from("none yet"))
        })
        .await?;
        ensure!(
            leader
                .log_since(0)
                .contains("PostgreSQL has been starting for")
        );
        leader.lose()?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(after.leader != before.leader);
        no_row_lost(&cluster, &[writer.stop().await]).await
    });
}

#[test]
fn node_lost_and_returns_by_rewind() {
    // Before the loss, the standbys are disconnected for a moment, so that the lost primary has WAL that no standby
    // has. When it rejoins, it must be rewound.
    cluster_test("node_lost_and_returns", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        steps::diverge(&cluster, settled.leader).await?;
        let lost = settled.leader;
        let measured = steps::lose_leader(&cluster, &writer, &settled).await?;
        println!("node lost: write gap {:?}", measured.gap);
        cluster.routed(&measured.settled).await?;
        let (back, rejoin) = steps::return_node(&cluster, &writer, lost).await?;
        println!("node{}: {}", lost + 1, rejoin.describe());
        ensure!(
            rejoin == Rejoin::Rewound,
            "it had diverged, and was {rejoin:?}"
        );
        cluster.routed(&back.settled).await?;
        no_row_lost(&cluster, &[writer.stop().await]).await
    });
}

#[test]
fn agent_killed_alone_is_not_a_failover() {
    cluster_test("agent_killed_alone", async {
        let cluster = Builder::from_environment()?.start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let member = cluster.member(before.leader)?;
        let postmaster = member.postmaster();
        let from = Instant::now();
        Fault::KillAgent(before.leader).inject(&cluster)?;
        tokio::time::sleep(SUPERVISOR_DELAY).await;
        member.start()?;
        let rest = Duration::from_secs(12);
        let after = cluster.steady(rest, SETTLE_LIMIT).await?;
        println!(
            "agent killed: write gap {:?}",
            writer.ledger().gap(from, Instant::now())
        );
        ensure!(
            after.leader == before.leader,
            "node{} leads now",
            after.leader + 1
        );
        ensure!(
            after.timeline == before.timeline,
            "somebody was promoted: {after:?}"
        );
        ensure!(
            member.postmaster() == postmaster,
            "PostgreSQL was restarted"
        );
        no_row_lost(&cluster, &[writer.stop().await]).await
    });
}

#[test]
fn standby_lost_is_not_a_failover() {
    cluster_test("standby_lost", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let lost = *before.replicas.first().context("a standby")?;
        Fault::LoseNode(lost).inject(&cluster)?;
        let without = cluster.steady(Duration::from_secs(3), SETTLE_LIMIT).await?;
        ensure!(without.leader == before.leader && without.timeline == before.timeline);
        cluster.routed(&without).await?;
        let (back, _) = steps::return_node(&cluster, &writer, lost).await?;
        ensure!(
            back.settled.leader == before.leader,
            "the leader never changed"
        );
        no_row_lost(&cluster, &[writer.stop().await]).await
    });
}

#[test]
fn a_standby_that_was_stopped_by_hand_is_started() {
    cluster_test("standby_stopped", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let standby = cluster.member(*before.replicas.first().context("a standby")?)?;
        let stopped = standby.postmaster().context("a postmaster")?;
        // A waiting `pg_ctl` could mistake the new server for the old one.
        cluster.pg_ctl(standby, &["stop", "--no-wait"])?;
        wait::until("a new postmaster", SETTLE_LIMIT, || async {
            let started = standby.postmaster().filter(|pid| *pid != stopped);
            started.ok_or_else(|| String::from("there is none"))
        })
        .await?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(after.leader == before.leader && after.replicas == before.replicas);
        Ok(())
    });
}

/// The leader's agent is suspended (`SIGSTOP`) until another member leads. One writer uses HAProxy, and a second one
/// always uses the old primary. If both got acknowledgements at the same time, there would be two primaries.
#[test]
fn agent_stopped_beyond_the_lease_leaves_no_two_writable_primaries() {
    cluster_test("agent_stopped", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let old = cluster.member(before.leader)?;
        let routed = Writer::through_haproxy(&cluster).await?;
        let direct = Writer::start(2, old.postgres_port);
        direct
            .wait_ack_after(Instant::now(), Duration::from_secs(10))
            .await?;
        let from = Instant::now();
        Fault::StopAgent(before.leader).inject(&cluster)?;
        wait::until("another primary", SETTLE_LIMIT, || async {
            let replaced = routed.acked_by_other(old.postgres_port, from);
            replaced
                .then_some(())
                .ok_or("only the old one acknowledged".to_owned())
        })
        .await?;
        Fault::ContinueAgent(before.leader).inject(&cluster)?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        let (routed, direct) = (routed.stop().await, direct.stop().await);
        let overlap = overlap(&direct, &routed, old.postgres_port, from);
        println!(
            "agent stopped: node{} led, node{} leads; {}; write gap {:?}",
            before.leader + 1,
            after.leader + 1,
            overlap.describe(from),
            routed.gap(from, Instant::now()),
        );
        if !cluster.binaries().is_patroni() {
            ensure!(
                after.leader != before.leader,
                "the lease ran out and somebody else leads"
            );
            ensure!(
                overlap.length().is_zero(),
                "two primaries acknowledged at the same time"
            );
        }
        no_row_lost(&cluster, &[routed, direct]).await
    });
}

/// When the old primary acknowledged a row for the last time, and the new one for the first time.
struct Overlap {
    last_old: Option<Instant>,
    first_new: Option<Instant>,
}

impl Overlap {
    fn length(&self) -> Duration {
        match (self.last_old, self.first_new) {
            (Some(last), Some(first)) => last.saturating_duration_since(first),
            _ => Duration::ZERO,
        }
    }

    fn describe(&self, from: Instant) -> String {
        let since = |at: Option<Instant>| at.map(|at| at.saturating_duration_since(from));
        let (last, first) = (since(self.last_old), since(self.first_new));
        format!(
            "last acknowledgement of the old primary after {last:?}, first of the new one after \
             {first:?}, overlap {:?}",
            self.length()
        )
    }
}

fn overlap(direct: &Ledger, routed: &Ledger, old: u16, from: Instant) -> Overlap {
    let first_new = routed
        .acks
        .iter()
        .find(|ack| ack.server != old && ack.at > from);
    let last_old = [direct, routed]
        .into_iter()
        .filter_map(|ledger| ledger.last_by(old));
    Overlap {
        last_old: last_old.map(|ack| ack.at).max(),
        first_new: first_new.map(|ack| ack.at),
    }
}
