//! The pause (maintenance mode).

use anyhow::ensure;
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Fault, Writer, checker, cluster_test, wait};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

#[test]
fn pause_forbids_failover_and_resume_allows_it_again() {
    cluster_test("pause_and_resume", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        cluster.ctl_ok(&["pause", "--wait"]).await?;
        ensure!(cluster.dynamic().await?.get("pause") == Some(&Value::Bool(true)));
        Fault::LoseNode(before.leader).inject(&cluster)?;
        // The lease is 20 s, so without the pause another member would take over soon after that.
        let until = Instant::now() + Duration::from_secs(30);
        while Instant::now() < until {
            for index in &before.replicas {
                let code = cluster.member(*index)?.check("/primary").await;
                ensure!(
                    code != Some(200),
                    "node{} promoted itself in pause",
                    index + 1
                );
            }
            tokio::time::sleep(wait::POLL).await;
        }
        cluster.patch(json!({ "pause": null })).await?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(
            after.leader != before.leader,
            "somebody else leads after resume"
        );
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        let (back, rejoin) = steps::return_node(&cluster, &writer, before.leader).await?;
        println!("node{}: {}", before.leader + 1, rejoin.describe());
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, back.settled.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// In pause a stopping agent leaves its PostgreSQL running, and nothing stops that primary when the pause ends.
#[test]
fn nobody_takes_over_from_a_primary_whose_agent_was_stopped_in_pause() {
    cluster_test("pause_unattended", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        cluster.ctl_ok(&["pause", "--wait"]).await?;
        let old = cluster.member(before.leader)?;
        old.stop_agent()?;
        cluster.patch(json!({ "pause": null })).await?;
        // Long enough for others to have taken over.
        let until = Instant::now() + Duration::from_secs(15);
        while Instant::now() < until {
            for index in &before.replicas {
                let code = cluster.member(*index)?.check("/primary").await;
                ensure!(code != Some(200), "node{} leads beside it", index + 1);
            }
            tokio::time::sleep(wait::POLL).await;
        }
        let (_, told) = cluster.ctl(&["list"]).await?;
        ensure!(told.contains("Start the agent of that member"), "{told}");
        old.start()?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}
