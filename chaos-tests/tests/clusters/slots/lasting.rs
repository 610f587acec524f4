//! A logical slot survives a change of leader without being declared, and a lost one is never created silently.

use super::is_everywhere;
use crate::verdicts::{parameters, prepared, prints, start};
use anyhow::{Result, ensure};
use chaos_tests::steps::{self, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Member, cluster_test};
use serde_json::{Value, json};

const CREATE: &str = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')";
const COUNT: &str = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'";
const UNREAD: &str = "SELECT count(*) FROM pg_logical_slot_peek_changes('cdc', NULL, NULL) WHERE data LIKE 'table public.t:%'";
const IS_STANDBY: &str = "SELECT pg_is_in_recovery()";
const GAP: &str = "the logical slot cdc (database postgres, plugin test_decoding) is lost";

/// node1 leads, and has the slot `cdc` with one unread row.
async fn with_a_slot(members: u16, mode: Value) -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().members(members);
    let builder = builder.etcds(1).configure(|settings| {
        settings.synchronous_mode = mode;
        settings.dynamic = parameters(json!({"wal_level": "logical"}));
    });
    let cluster = builder.prepare()?;
    start(&cluster).await?;
    cluster.member(0)?.sql(CREATE).await?;
    cluster.member(0)?.sql("CREATE TABLE t AS SELECT 1").await?;
    Ok(cluster)
}

/// Waits until this standby's key lists its copy, and the cluster is at rest.
async fn has_published_its_copy(cluster: &Cluster, standby: &Member) -> Result<()> {
    let key = format!("members/{}", standby.name);
    let lists = |key: &Value| key["garden_logical_slots"] == json!(["cdc"]);
    cluster.key_until(&key, "the copy", lists).await?;
    cluster.steady(steps::REST, SETTLE_LIMIT).await.map(drop)
}

mod quick {
    use super::*;

    #[test]
    fn the_only_synchronous_standby_takes_its_copy_with_a_restart_and_no_switchover_precedes_that()
    {
        cluster_test("slot_of_a_pair", async {
            let cluster = with_a_slot(2, json!("quorum")).await?;
            let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
            let postmaster = standby.postmaster();
            let (_, said) = cluster.ctl(&["switchover", "--force"]).await?;
            ensure!(said.contains("--drop-logical-slots"), "{said}");
            let request = json!({"leader": "node1"});
            let answer = standby.ask("POST", "/switchover", Some(&request)).await?;
            ensure!(answer.status == 503, "{answer:?}");
            standby.logs("while commits need it").await?;
            prints(&cluster, &["doctor"], "gardenctl restart CLUSTER node2").await?;
            ensure!(standby.postmaster() == postmaster && leader.sql(IS_STANDBY).await? == "f");

            let answer = standby.ask("POST", "/restart", Some(&json!({}))).await?;
            ensure!(answer.status == 200, "{answer:?}");
            has_published_its_copy(&cluster, standby).await?;
            standby.sql_until("SHOW hot_standby_feedback", "on").await?;
            cluster.ctl_ok(&["switchover", "--force"]).await?;
            standby.sql_until(IS_STANDBY, "f").await?;
            standby.sql_until(UNREAD, "1").await?;

            has_published_its_copy(&cluster, leader).await?;
            standby
                .sql("SELECT pg_drop_replication_slot('cdc')")
                .await?;
            leader.sql_until(COUNT, "0").await?;
            let is_empty = |status: &Value| status["garden_logical_slots"] == json!({});
            cluster
                .key_until("status", "no slot", is_empty)
                .await
                .map(drop)
        });
    }
}

fn survives_a_failover(mode: Value) {
    cluster_test("slot_failover", async {
        let cluster = with_a_slot(3, mode).await?;
        is_everywhere(&cluster, "cdc").await?;
        cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        cluster.member(0)?.lose()?;
        let has_passed = |key: &Value| key["garden_logical_slots"]["cdc"]["holder"][1] == 2;
        let status = cluster
            .key_until("status", "a new holder", has_passed)
            .await?;
        let is_second = status["garden_logical_slots"]["cdc"]["holder"][0] == "node2";
        let leader = cluster.member(if is_second { 1 } else { 2 })?;
        leader.sql_until(UNREAD, "1").await
    });
}

#[test]
fn an_undeclared_slot_survives_a_failover_with_quorum_commits() {
    survives_a_failover(json!("quorum"));
}

#[test]
fn an_undeclared_slot_survives_a_failover_with_one_synchronous_standby() {
    survives_a_failover(json!(true));
}

#[test]
fn a_switchover_may_be_told_to_lose_a_slot_and_the_doctor_reports_the_gap() {
    cluster_test("slot_given_up", async {
        let cluster = with_a_slot(2, json!("quorum")).await?;
        let is_listed = |status: &Value| status["garden_logical_slots"]["cdc"].is_object();
        cluster.key_until("status", "the slot", is_listed).await?;
        cluster
            .ctl_ok(&["switchover", "--force", "--drop-logical-slots"])
            .await?;
        prints(&cluster, &["doctor"], GAP).await?;
        cluster
            .patch(json!({"ignore_slots": [{"name": "cdc"}]}))
            .await?;
        prints(&cluster, &["doctor"], "no inactive slot retains much WAL")
            .await
            .map(drop)
    });
}

#[test]
fn an_invalidated_slot_is_not_created_again_after_a_failover() {
    cluster_test("slot_invalidated", async {
        let limits = json!({"wal_level": "logical", "max_slot_wal_keep_size": "48MB", "wal_keep_size": "16MB"});
        let cluster = prepared(2, limits)?;
        start(&cluster).await?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        let slot = json!({"type": "logical", "database": "postgres", "plugin": "test_decoding"});
        cluster.patch(json!({"slots": {"cdc": slot}})).await?;
        is_everywhere(&cluster, "cdc").await?;
        cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        leader.sql("CREATE TABLE t ()").await?;
        for _ in 0..12 {
            leader.sql("INSERT INTO t DEFAULT VALUES").await?;
            leader.sql("SELECT pg_switch_wal(); CHECKPOINT").await?;
            let end = leader.sql("SELECT pg_current_wal_flush_lsn()").await?;
            let replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
            standby.sql_until(&replayed, "t").await?;
            standby.sql("CHECKPOINT").await?;
        }
        standby.sql_until(COUNT, "0").await?;
        leader.lose()?;
        prints(&cluster, &["doctor"], GAP).await?;
        standby.logs(GAP).await?;
        let error = standby
            .sql(UNREAD)
            .await
            .err()
            .map(|err| format!("{err:#}"));
        ensure!(
            error
                .as_ref()
                .is_some_and(|text| text.contains("does not exist")),
            "{error:?}"
        );

        standby.sql(CREATE).await?;
        let is_kept = |status: &Value| status["garden_logical_slots"]["cdc"]["fate"] == "kept";
        cluster
            .key_until("status", "the new slot", is_kept)
            .await
            .map(drop)
    });
}

#[test]
fn a_standby_that_could_not_start_with_a_copy_takes_none() {
    cluster_test("slot_without_room", async {
        let cluster = prepared(
            2,
            json!({"wal_level": "logical", "max_replication_slots": 4}),
        )?;
        start(&cluster).await?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        standby
            .sql_until("SELECT count(*) FROM pg_replication_slots", "1")
            .await?;
        let fill =
            "SELECT pg_create_physical_replication_slot('own' || n) FROM generate_series(1, 3) n";
        standby.sql(fill).await?;
        let postmaster = standby.postmaster();
        leader.sql(CREATE).await?;
        standby.logs("no room for another").await?;
        cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        ensure!(standby.postmaster() == postmaster);
        // The copy fails in an operator's restart, too, and the restart succeeds.
        let answer = standby.ask("POST", "/restart", Some(&json!({}))).await?;
        ensure!(
            answer.status == 200 && standby.postmaster() != postmaster,
            "{answer:?}"
        );
        standby.sql_until(COUNT, "0").await
    });
}
