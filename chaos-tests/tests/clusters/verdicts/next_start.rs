//! A restart is refused exactly if PostgreSQL would not start again.

use super::{certificate, parameters, prepared, prints, shell, start};
use crate::doctor::reports;
use anyhow::{Result, ensure};
use chaos_tests::{Cluster, cluster_test};
use serde_json::json;

const RESTART: [&str; 3] = ["restart", "garden", "--force"];

async fn is_refused(cluster: &Cluster, why: &str) -> Result<()> {
    let before = cluster.member(0)?.postmaster();
    reports(cluster, 1, &[("FAIL", why)]).await?;
    let (_, said) = cluster.ctl(&RESTART).await?;
    ensure!(
        said.contains(why) && cluster.member(0)?.postmaster() == before,
        "{said}"
    );
    Ok(())
}

/// PostgreSQL 14 cannot try a start.
async fn has_trial(cluster: &Cluster) -> Result<bool> {
    Ok(!cluster
        .member(0)?
        .sql("SHOW server_version")
        .await?
        .starts_with("14"))
}

#[test]
fn only_a_rule_that_postgres_rejects_is_an_obstacle() {
    cluster_test("start_rules", async {
        let cluster = prepared(1, json!({}))?;
        let with = |rule| json!({"postgresql": {"pg_hba": ["host all,replication all 127.0.0.1/32 scram-sha-256", rule]}});
        cluster
            .member(0)?
            .edit(&with("hostssl all all ::1/128 md5"))?;
        start(&cluster).await?;
        prints(&cluster, &RESTART, "Success").await?;
        cluster
            .member(0)?
            .reconfigure(&with("hostssl all all ::1/128 md5 clientcert=1"))
            .await?;
        is_refused(&cluster, "pg_hba.conf\" line 4").await
    });
}

#[test]
fn an_unusable_key_is_an_obstacle() {
    cluster_test("start_key", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        certificate(&member.data_dir(), 900, "node1")?;
        cluster.patch(parameters(json!({"ssl": "on"}))).await?;
        member.sql_until("SHOW ssl", "on").await?;
        prints(&cluster, &RESTART, "Success").await?;
        shell(&member.data_dir(), "chmod 644 server.key")?;
        if has_trial(&cluster).await? {
            is_refused(&cluster, "has group or world access").await?;
        }
        Ok(())
    });
}

#[test]
fn prepared_transactions_and_slots_limit_the_settings() {
    cluster_test("start_data", async {
        let cluster = prepared(
            1,
            json!({"wal_level": "logical", "max_prepared_transactions": 2}),
        )?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        member
            .sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
            .await?;
        member.sql("BEGIN; PREPARE TRANSACTION 'x'").await?;
        cluster
            .patch(parameters(
                json!({"wal_level": "replica", "max_prepared_transactions": 0}),
            ))
            .await?;
        is_refused(&cluster, "max_prepared_transactions would be 0").await?;
        member.sql("COMMIT PREPARED 'x'").await?;
        if member.sql("SHOW server_version_num").await?.as_str() < "19" {
            is_refused(&cluster, "the logical slot cdc exists").await?;
        }
        Ok(())
    });
}

#[test]
fn huge_pages_from_alter_system_are_an_obstacle() {
    cluster_test("start_huge_pages", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        for setting in ["huge_pages = on", "shared_buffers = '4TB'"] {
            cluster
                .member(0)?
                .sql(&format!("ALTER SYSTEM SET {setting}"))
                .await?;
        }
        is_refused(&cluster, "huge_pages is on").await
    });
}

/// Pages that are changed during the check would otherwise lengthen the shutdown, and poolers would hold clients for it.
#[test]
fn a_restart_is_checked_before_its_checkpoints() {
    cluster_test("start_order", async {
        const LAST: &str = "SELECT checkpoint_lsn FROM pg_control_checkpoint()";
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        shell(
            &member.data_dir(),
            "echo 'work_men = 1' >>postgresql.base.conf",
        )?;
        let before = member.sql(LAST).await?;
        is_refused(&cluster, "work_men").await?;
        ensure!(member.sql(LAST).await? == before, "there was a checkpoint");
        Ok(())
    });
}
