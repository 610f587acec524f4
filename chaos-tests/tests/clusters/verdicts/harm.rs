//! Harm that has happened, or is happening, is not shown as health.

use super::{page_warns, prepared, prints, start};
use crate::doctor::reports;
use anyhow::ensure;
use chaos_tests::{Fault, cluster_test};
use serde_json::json;

#[test]
fn a_failover_is_explained_and_its_lost_commits_are_a_warning() {
    cluster_test("verdict_lost", async {
        let cluster = prepared(2, json!({}))?;
        start(&cluster).await?;
        cluster
            .member(0)?
            .sql("CREATE TABLE writes (n bigint)")
            .await?;
        crate::lost::lose_under_load(&cluster, 0, false).await?;
        prints(&cluster, &["doctor", "-f", "json"], r#""checked": false"#).await?;
        cluster.led_by(1).await?;
        cluster
            .member(1)?
            .logs("WARNING: leader node1 is given up: ")
            .await?;
        Fault::ReturnNode(0).inject(&cluster)?;
        reports(&cluster, 0, &[("WARN", "commits were lost")]).await?;
        page_warns(cluster.member(1)?, "This warning ends after a day").await
    });
}

#[test]
fn a_second_site_that_receives_nothing_fails() {
    cluster_test("verdict_site", async {
        let source = prepared(1, json!({}))?;
        start(&source).await?;
        let site = prepared(1, json!({}))?;
        let follows = json!({"host": "127.0.0.1", "port": source.member(0)?.postgres_port});
        site.member(0)?
            .edit(&json!({"bootstrap": {"dcs": {"standby_cluster": follows}}}))?;
        site.start_etcd().await?;
        site.member(0)?.start()?;
        reports(&site, 0, &[("OK", "all running standbys stream")]).await?;
        source.member(0)?.lose()?;
        reports(
            &site,
            1,
            &[("FAIL", "does not stream from the source cluster")],
        )
        .await
        .map(drop)
    });
}

#[test]
fn a_full_tablespace_is_a_warning() {
    cluster_test("verdict_tablespace", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        let (member, dir) = (cluster.member(0)?, std::env::temp_dir().join("small"));
        std::fs::create_dir_all(&dir)?;
        ensure!(
            std::process::Command::new("mount")
                .args(["-t", "tmpfs", "-o", "size=8m", "tmpfs"])
                .arg(&dir)
                .status()?
                .success()
        );
        super::shell(&dir, "mkdir space")?;
        member
            .sql(&format!(
                "CREATE TABLESPACE small LOCATION '{}/space'",
                dir.display()
            ))
            .await?;
        reports(&cluster, 0, &[("WARN", "each tablespace")])
            .await
            .map(drop)
    });
}

#[test]
fn monitoring_does_not_fill_the_statement_log() {
    cluster_test("statement_log", async {
        let cluster = prepared(1, json!({"log_statement": "all"}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        let before = member.log_bytes();
        // Each of these requests waits for a new sample.
        for _ in 0..3 {
            member.document("/garden/restart").await?;
        }
        member.sql("SELECT 'the end'").await?;
        member.logs("the end").await?;
        let log = member.log_since(before);
        // Only the monitoring query calls this function.
        ensure!(!log.contains("pg_postmaster_start_time"), "{log}");
        Ok(())
    });
}

#[test]
fn mistakes_that_all_members_share_are_reported() {
    cluster_test("verdict_shared", async {
        let cluster = prepared(
            1,
            json!({"archive_mode": "on", "archive_command": "test -e %p", "restore_command": "false"}),
        )?;
        start(&cluster).await?;
        cluster.patch(json!({"synchronous_mode": true})).await?;
        let member = cluster.member(0)?;
        member.sql("CREATE ROLE app; ALTER ROLE app SET synchronous_commit = local; ALTER ROLE rewind_user VALID UNTIL 'tomorrow'").await?;
        member.sql("SELECT pg_switch_wal()").await?;
        member.edit(&json!({"postgresql": {"listen": "a:b:c:d"}}))?;
        let warnings = [
            "synchronous_commit is local for role app",
            "the password of rewind_user is valid only until",
            "restore_command cannot fetch",
            "the agent would not start again",
        ];
        reports(&cluster, 0, &warnings.map(|text| ("WARN", text))).await?;
        cluster
            .patch(super::parameters(json!({"archive_command": "/bin/true"})))
            .await?;
        reports(&cluster, 0, &[("WARN", "archive_command discards the WAL")])
            .await
            .map(drop)
    });
}
