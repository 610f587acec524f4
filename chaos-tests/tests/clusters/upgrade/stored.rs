//! Each version uses what the other has stored: the key `/hold`, and the records of discarded WAL behind a receipt.

use super::absent::start_in_order;
use super::{END_LIMIT, PRESENT, RELEASED, cluster_with, released};
use crate::{lost, poolers};
use anyhow::{Context, ensure};
use chaos_tests::pgbench::Pgbench;
use chaos_tests::pgbouncer::{self, PgBouncer};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Fault, cluster_test};
use nix::sys::signal::Signal;
use serde_json::json;

#[test]
fn each_version_resumes_a_pooler_that_the_other_has_paused() {
    let released = released();
    cluster_test("hold_across_versions", async {
        let builder = cluster_with(&released, &[0])?.members(2).etcds(1);
        // This script runs between the PAUSE and the stop of PostgreSQL.
        let local = json!({"postgresql": {"before_stop": "sleep 5"}});
        let builder = builder.configure(|settings| settings.local = local);
        let cluster = pgbouncer::configure(builder).start().await?;
        cluster
            .routed(&cluster.settle(BOOTSTRAP_LIMIT).await?)
            .await?;
        let bouncer = PgBouncer::start(&cluster, 0).await?;
        pgbouncer::register(&cluster, &[&bouncer]).await?;
        for _ in cluster.members() {
            let old = cluster.settle(SETTLE_LIMIT).await?.leader;
            let leader = cluster.member(old)?;
            let clients = Pgbench::new(&cluster, bouncer.port).await?;
            // The member that has paused is lost, so only `/hold` can end the pause.
            let lost = async {
                leader.signal_agent(Signal::SIGTERM)?;
                leader.logs("holding the clients of postgres").await?;
                leader.lose()
            };
            // `during` returns only when the clients commit again.
            clients.during(lost).await?;
            poolers::resumed(&cluster).await?;
            leader.start()?;
            cluster.led_by(1 - old).await?;
        }
        Ok(())
    });
}

#[test]
fn a_receipt_stays_the_same_in_an_upgrade_and_a_downgrade() {
    let released = released();
    cluster_test("receipts_across_versions", async {
        let builder = cluster_with(&released, &[0])?.members(2).etcds(1);
        let builder = builder.configure(|settings| {
            settings.synchronous_mode = json!(false);
            settings.dynamic = json!({"maximum_lag_on_failover": 1u64 << 30});
        });
        let cluster = builder.prepare()?;
        start_in_order(&cluster).await?;
        cluster
            .member(0)?
            .sql("CREATE TABLE writes (n bigint)")
            .await?;
        for (old, to) in [(0, PRESENT), (1, RELEASED)] {
            let (member, timeline) = (cluster.member(old)?, cluster.led_by(old).await?.timeline);
            cluster
                .member(1 - old)?
                .sql_until("SELECT count(*) FROM writes WHERE n < 0", "0")
                .await?;
            lost::lose_under_load(&cluster, old, false).await?;
            lost::receipt(&cluster, timeline, |_| true).await?;
            Fault::ReturnNode(old).inject(&cluster)?;
            cluster.led_by(1 - old).await?;
            let written = lost::receipt(&cluster, timeline, lost::has_old_leaders_wal).await?;
            ensure!(written["lost_commits"].as_u64() > Some(0), "{written}");
            let counted = lost::metric(member).await?;

            member.signal_agent(Signal::SIGKILL)?;
            ensure!(member.wait_agent(END_LIMIT), "the agent has not ended");
            member.exchange(to)?;
            member.start()?;
            member.check_until("/replica", 200).await?;
            let read = lost::receipt(&cluster, timeline, lost::has_old_leaders_wal).await?;
            for field in ["state", "exact", "lost_commits", "discarded"] {
                ensure!(read[field] == written[field], "{written} became {read}");
            }
            ensure!(
                lost::metric(member).await? == counted,
                "the metric has changed"
            );
            let (_, printed) = cluster
                .control(&released.join("gardenctl"), &["lost", "--format", "json"])
                .await?;
            let line = printed.lines().find(|line| line.starts_with('['));
            let all: Vec<serde_json::Value> = serde_json::from_str(line.context("no JSON")?)?;
            let same = all
                .last()
                .is_some_and(|last| last["lost_commits"] == read["lost_commits"]);
            ensure!(same, "the released gardenctl prints {printed}");
        }
        Ok(())
    });
}
