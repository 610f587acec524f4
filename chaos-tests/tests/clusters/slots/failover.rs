//! A slot with `failover = true` survives a change of leader without any setting, or its loss is reported.

use super::COPIED;
use super::ahead::publisher;
use crate::verdicts::prints;
use anyhow::{Result, ensure};
use chaos_tests::steps::{self, SETTLE_LIMIT};
use chaos_tests::{Cluster, cluster_test, wait};
use serde_json::{Value, json};

const CREATE: &str =
    "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', false, false, true)";
const UNREAD: &str = "SELECT count(*) FROM pg_logical_slot_peek_changes('cdc', NULL, NULL) WHERE data LIKE 'table public.t:%'";
const SETTINGS: &str = "SELECT current_setting('sync_replication_slots') || ' ' || current_setting('hot_standby_feedback')";
const LOST: &str = "the logical slot cdc is lost";

/// Waits until the standbys have published their copies. PostgreSQL completes a copy only after the original has advanced,
/// so this consumes the slot unless it is in use.
pub(super) async fn is_synchronized(cluster: &Cluster, leader: usize) -> Result<()> {
    let leader = cluster.member(leader)?;
    let advance = "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) FROM pg_replication_slots \
        WHERE slot_name = 'cdc' AND NOT active";
    let usable = "SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary";
    for standby in cluster.members().iter().filter(|it| it.name != leader.name) {
        wait::until("a synchronized slot", COPIED, || async {
            let look = async {
                leader.sql("SELECT pg_log_standby_snapshot()").await?;
                leader.sql(advance).await?;
                ensure!(standby.sql(usable).await? == "1", "not on {}", standby.name);
                Ok(())
            };
            look.await.map_err(|error| format!("{error:#}"))
        })
        .await?;
        let lists = |key: &Value| key["garden_logical_slots"] == json!(["cdc"]);
        let key = format!("members/{}", standby.name);
        cluster.key_until(&key, "the copy", lists).await?;
    }
    cluster.steady(steps::REST, SETTLE_LIMIT).await.map(drop)
}

#[test]
#[ignore = "needs PostgreSQL 17 or later"]
fn from_version_17_a_failover_slot_is_synchronized_for_as_long_as_it_exists() {
    cluster_test("failover_slot", async {
        let cluster = publisher(2, json!(false), json!({})).await?;
        let (first, second) = (cluster.member(0)?, cluster.member(1)?);
        ensure!(second.sql(SETTINGS).await? == "off off");
        let postmaster = second.postmaster();
        first.sql(CREATE).await?;
        second.sql_until(SETTINGS, "on on").await?;
        is_synchronized(&cluster, 0).await?;
        ensure!(second.postmaster() == postmaster);
        let (_, said) = cluster.ctl(&["doctor"]).await?;
        ensure!(!said.contains("sync_replication_slots"), "{said}");
        first.sql("INSERT INTO t VALUES (1)").await?;
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        second.sql_until(UNREAD, "1").await?;

        is_synchronized(&cluster, 1).await?;
        second.sql("INSERT INTO t VALUES (2)").await?;
        first.sql_until("SELECT count(*) FROM t", "2").await?;
        second.lose()?;
        first.check_until("/primary", 200).await?;
        first
            .sql_until(&format!("{UNREAD} AND data LIKE '%:2'"), "1")
            .await?;

        second.start()?;
        is_synchronized(&cluster, 0).await?;
        first.sql("SELECT pg_drop_replication_slot('cdc')").await?;
        let copies = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'";
        second.sql_until(copies, "0").await?;
        second.sql_until(SETTINGS, "off off").await?;
        let (_, said) = cluster.ctl(&["events"]).await?;
        ensure!(!said.contains(LOST), "{said}");
        Ok(())
    });
}

fn is_reported_as_lost(parameters: Value, statement: &str) {
    cluster_test("failover_slot_lost", async {
        let cluster = publisher(2, json!(false), parameters).await?;
        let (first, second) = (cluster.member(0)?, cluster.member(1)?);
        second.sql(statement).await?;
        first.sql(CREATE).await?;
        prints(&cluster, &["doctor"], "cdc is not on node2 yet").await?;
        cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        ensure!(second.sql(SETTINGS).await? == "off off");
        first.lose()?;
        let gap = "the logical slot cdc (database postgres, plugin test_decoding) is lost";
        prints(&cluster, &["doctor"], gap).await?;
        prints(&cluster, &["events"], LOST).await.map(drop)
    });
}

#[test]
#[ignore = "needs PostgreSQL 17 or later"]
fn from_version_17_a_failover_slot_is_reported_as_lost_if_its_synchronization_is_switched_off() {
    is_reported_as_lost(json!({"sync_replication_slots": "off"}), "SELECT 1");
}

#[test]
#[ignore = "needs PostgreSQL 17 or later"]
fn from_version_17_a_failover_slot_is_reported_as_lost_if_the_feedback_is_switched_off() {
    is_reported_as_lost(json!({}), "ALTER SYSTEM SET hot_standby_feedback = off");
}
