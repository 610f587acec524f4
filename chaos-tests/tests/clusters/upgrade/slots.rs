//! An undeclared logical slot in a cluster with members of the released version, which neither copy it nor drop it.

use super::{END_LIMIT, PRESENT, cluster_with, released};
use crate::verdicts::{parameters, start};
use anyhow::ensure;
use chaos_tests::cluster_test;
use chaos_tests::steps::{self, SETTLE_LIMIT};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

#[test]
fn no_switchover_loses_an_undeclared_slot_during_an_upgrade() {
    let released = released();
    cluster_test("slot_across_versions", async {
        let builder = cluster_with(&released, &[0, 1])?.etcds(1);
        let logical = parameters(json!({"wal_level": "logical"}));
        let cluster = builder.configure(|all| all.dynamic = logical).prepare()?;
        start(&cluster).await?;
        let (leader, present) = (cluster.member(0)?, cluster.member(2)?);
        leader
            .sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
            .await?;
        leader.sql("CREATE TABLE t AS SELECT 1").await?;
        let is_refused = async |candidate: &str| {
            cluster.steady(steps::REST, SETTLE_LIMIT).await?;
            let (status, said) = cluster
                .ctl(&["switchover", "--force", "--candidate", candidate])
                .await?;
            ensure!(
                !status.success() && said.contains("--drop-logical-slots"),
                "{said}"
            );
            anyhow::Ok(())
        };
        is_refused("node3").await?;

        leader.signal_agent(Signal::SIGKILL)?;
        ensure!(leader.wait_agent(END_LIMIT), "the agent has not ended");
        leader.exchange(PRESENT)?;
        leader.start()?;
        let lists = |key: &Value| key["garden_logical_slots"] == json!(["cdc"]);
        cluster
            .key_until("members/node3", "the copy", lists)
            .await?;
        is_refused("node2").await?;

        cluster.ctl_ok(&["switchover", "--force"]).await?;
        present.sql_until("SELECT pg_is_in_recovery()", "f").await?;
        let unread = "SELECT count(*) FROM pg_logical_slot_peek_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'";
        present.sql_until(unread, "1").await
    });
}
