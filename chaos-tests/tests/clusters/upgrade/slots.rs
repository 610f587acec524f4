//! An undeclared logical slot in a cluster with members of both versions.

use super::{cluster_with, released};
use crate::verdicts::{parameters, start};
use chaos_tests::cluster_test;
use chaos_tests::steps::{self, SETTLE_LIMIT};
use serde_json::{Value, json};

#[test]
fn no_switchover_loses_an_undeclared_slot_during_an_upgrade() {
    let released = released();
    cluster_test("slot_across_versions", async {
        let builder = cluster_with(&released, &[0, 1])?.etcds(1);
        let logical = parameters(json!({"wal_level": "logical"}));
        let cluster = builder.configure(|all| all.dynamic = logical).prepare()?;
        start(&cluster).await?;
        let first = cluster.member(0)?;
        first
            .sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
            .await?;
        first.sql("CREATE TABLE t AS SELECT 1").await?;
        for index in [2, 0] {
            let next = cluster.member(index)?;
            let lists = |key: &Value| key["garden_logical_slots"] == json!(["cdc"]);
            let key = format!("members/{}", next.name);
            cluster.key_until(&key, "the copy", lists).await?;
            cluster.steady(steps::REST, SETTLE_LIMIT).await?;
            cluster
                .ctl_ok(&["switchover", "--force", "--candidate", &next.name])
                .await?;
            cluster.led_by(index).await?;
            let unread = "SELECT count(*) FROM pg_logical_slot_peek_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'";
            next.sql_until(unread, "1").await?;
        }
        Ok(())
    });
}
