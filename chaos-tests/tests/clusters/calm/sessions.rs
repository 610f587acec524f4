//! PostgreSQL runs, but rejects sessions, does not stop, or has other settings than the agent has written.

use super::in_background;
use anyhow::{Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST};
use chaos_tests::template::{SCOPE, SUPERUSER, SUPERUSER_PASSWORD};
use chaos_tests::{Builder, Cluster, cluster_test, session, wait};
use serde_json::{Value, json};

/// A healthy cluster with these changes to the dynamic configuration, and its leader.
pub(super) async fn healthy(
    members: u16,
    synchronous: bool,
    dynamic: Value,
) -> Result<(Cluster, usize)> {
    let builder = Builder::from_environment()?
        .quick()
        .etcds(1)
        .members(members);
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = json!(synchronous);
        settings.dynamic = dynamic;
    });
    let cluster = builder.start().await?;
    let leader = cluster.steady(REST, BOOTSTRAP_LIMIT).await?.leader;
    Ok((cluster, leader))
}

/// systemd's `RemoveIPC` deletes the shared memory segments. With `mmap` they are in the data directory.
#[test]
fn a_primary_that_fails_every_new_session_is_replaced() {
    cluster_test("lost_segments", async {
        let dynamic = json!({
            "garden": {"primary_stall_timeout": "6s"},
            "postgresql": {"parameters": {"dynamic_shared_memory_type": "mmap"}},
        });
        let (cluster, leader) = healthy(2, true, dynamic).await?;
        let old = cluster.member(leader)?;
        for segment in std::fs::read_dir(old.data_dir().join("pg_dynshmem"))? {
            std::fs::remove_file(segment?.path())?;
        }
        ensure!(old.sql("SELECT 1").await.is_err(), "sessions still work");
        cluster.led_by(1 - leader).await?;
        old.logs("new sessions fail: could not open shared memory segment")
            .await
    });
}

#[test]
fn a_process_that_blocks_a_restart_is_named_and_then_terminated() {
    cluster_test("blocked_restart", async {
        let dynamic = json!({"postgresql": {"pg_ctl_timeout": 10}});
        let (cluster, leader) = healthy(1, false, dynamic).await?;
        let member = cluster.member(leader)?;
        let client = session::client(member.postgres_port).await?;
        let pid: i32 = client
            .query_one("SELECT pg_backend_pid()", &[])
            .await?
            .get(0);
        let blocks = r#"COPY (SELECT) TO PROGRAM 'trap "" TERM; cat; touch blocks; sleep 600'"#;
        let _blocked = in_background(client, blocks);
        member
            .sql_until("SELECT size FROM pg_stat_file('blocks')", "0")
            .await?;
        let words = ["restart", SCOPE, &member.name, "--force"];
        let named = format!("the shutdown of PostgreSQL is waiting for process {pid} (");
        let (said, ()) = tokio::try_join!(cluster.ctl_ok(&words), member.logs(&named))?;
        ensure!(said.contains("Success"), "{said}");
        member.sql_until("SELECT pg_is_in_recovery()", "f").await
    });
}

#[test]
fn overridden_synchronous_standby_names_are_restored() {
    cluster_test("overridden_names", async {
        const SHOW: &str = "SHOW synchronous_standby_names";
        let (cluster, leader) = healthy(2, true, json!({"synchronous_mode_strict": true})).await?;
        let member = cluster.member(leader)?;
        let names = member.sql(SHOW).await?;
        let edit =
            "COPY (SELECT 'synchronous_standby_names = other') TO PROGRAM 'cat >> postgresql.conf'";
        member.sql("ALTER SYSTEM SET work_mem = '5MB'").await?;
        for change in ["ALTER SYSTEM SET synchronous_standby_names = ''", edit] {
            member.sql(change).await?;
            member.sql("SELECT pg_reload_conf()").await?;
            member.sql_until(SHOW, &names).await?;
            cluster.led_by(leader).await?;
        }
        let log = member.log_since(0);
        ensure!(
            log.matches("auto.conf: synchronous_standby_names").count() == 1,
            "{log}"
        );
        member.sql_until("SHOW work_mem", "5MB").await
    });
}

#[test]
fn a_standby_that_has_missed_a_promotion_and_a_new_password_streams_again() {
    cluster_test("missed_password", async {
        let (cluster, leader) = healthy(2, false, Value::Null).await?;
        let (primary, standby) = (cluster.member(leader)?, cluster.member(1 - leader)?);
        let client = session::client(primary.postgres_port).await?;
        let set = |password| format!("ALTER ROLE {SUPERUSER} PASSWORD '{password}'");
        client.batch_execute(&set("outdated")).await?;
        wait::until("the password on the standby", NOTICED, || async {
            let answer = format!("{:?}", standby.sql("SELECT 1").await);
            answer
                .contains("password authentication")
                .then_some(())
                .ok_or(answer)
        })
        .await?;
        standby.lose()?;
        client.batch_execute(&set(SUPERUSER_PASSWORD)).await?;
        primary.stop_agent()?;
        primary.start()?;
        primary
            .sql_until("SELECT timeline_id FROM pg_control_checkpoint()", "2")
            .await?;
        standby.start()?;
        standby.streams_from(primary.postgres_port).await
    });
}
