//! What is said, and called, while a member or a site starts.

use super::{prepared, prints, shell, start};
use crate::doctor::reports;
use anyhow::ensure;
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Member, cluster_test};
use nix::sys::signal::Signal;
use serde_json::json;
use std::time::Duration;

#[test]
fn a_slow_member_in_its_bootstrap_is_not_reported_as_silent() {
    cluster_test("verdict_initdb", async {
        let cluster = prepared(2, json!({}))?;
        let first = cluster.member(0)?;
        first.edit(&json!({"bootstrap": {"post_bootstrap": "sh -c 'sleep 300'"}}))?;
        cluster.start_etcd().await?;
        first.start()?;
        prints(&cluster, &["list"], "initializing new cluster").await?;
        cluster.member(1)?.start()?;
        prints(&cluster, &["list"], "node2").await?;
        first.signal_agent(Signal::SIGSTOP)?;
        let (said, continued) = tokio::join!(cluster.ctl_ok(&["list"]), async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            first.signal_agent(Signal::SIGCONT)
        });
        let said = continued.and(said)?;
        ensure!(said.contains("initializing new cluster"), "{said}");
        Ok(())
    });
}

#[test]
fn the_first_callback_finds_the_leader() {
    cluster_test("verdict_callback", async {
        let cluster = prepared(1, json!({}))?;
        let member = cluster.member(0)?;
        let script = format!(
            "bash -c 'exec 3<>/dev/tcp/127.0.0.1/{}; printf \"GET /cluster HTTP/1.0\\r\\n\\r\\n\" >&3; cat <&3; echo; echo asked-$0'",
            member.rest_port
        );
        member.edit(&json!({"postgresql": {"callbacks": {"on_start": script}}}))?;
        start(&cluster).await?;
        member.logs("asked-on_start").await?;
        let log = member.log_since(0);
        ensure!(
            log.contains(r#""role": "leader", "state": "running""#),
            "{log}"
        );
        Ok(())
    });
}

#[test]
fn the_log_names_the_unlogged_tables_that_a_recovery_has_emptied() {
    cluster_test("verdict_unlogged", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        member
            .sql("CREATE UNLOGGED TABLE cache AS SELECT 1")
            .await?;
        cluster.ctl_ok(&["restart", "garden", "--force"]).await?;
        member.sql_until("SELECT count(*) FROM cache", "1").await?;
        member.stop_agent()?;
        ensure!(!member.log_since(0).contains("unlogged tables"));
        shell(&member.data_dir(), "touch standby.signal")?;
        member.start()?;
        member.logs("unlogged tables are empty, because this primary has started in recovery: postgres.public.cache").await?;
        member.sql_until("SELECT count(*) FROM cache", "0").await
    });
}

/// The archive has the history file of a promoted copy. The site follows its source, also to a later timeline.
#[test]
fn a_second_site_ignores_the_timeline_of_a_copy() {
    cluster_test("verdict_site_timeline", async {
        let source = prepared(1, json!({}))?;
        let primary = source.member(0)?;
        let archive = primary.dir.join("archive");
        let restore = format!("cp {}/%f %p", archive.display());
        primary.edit(&json!({"postgresql": {"recovery_conf": {"restore_command": restore}}}))?;
        start(&source).await?;
        shell(
            &primary.dir,
            r"mkdir archive; printf '1\t0/1000100\tcopy\n' >archive/00000002.history",
        )?;
        let site = prepared(2, json!({"wal_retrieve_retry_interval": "500ms"}))?;
        let follows =
            json!({"host": "127.0.0.1", "port": primary.postgres_port, "restore_command": restore});
        for member in site.members() {
            member.edit(&json!({"bootstrap": {"dcs": {"standby_cluster": follows}},
                "postgresql": {"recovery_conf": {"restore_command": restore}}}))?;
        }
        site.start_etcd().await?;
        site.members().iter().try_for_each(Member::start)?;
        let arrives = async |table: &str| {
            primary
                .sql(&format!("CREATE TABLE {table} AS SELECT 1"))
                .await?;
            for member in site.members() {
                member.sql_until(&format!("TABLE {table}"), "1").await?;
            }
            anyhow::Ok(())
        };
        arrives("first").await?;
        reports(
            &site,
            0,
            &[("WARN", "follows timeline 1 instead of the latest")],
        )
        .await?;

        // Without its source, a member cannot know which timeline is right.
        primary.stop_agent()?;
        site.member(1)?.stop_agent()?;
        site.member(1)?.start()?;
        let said = prints(&site, &["explain"], "requested timeline 2 is not a child").await?;
        println!("{said}");
        prints(&site, &["explain"], "Make standby_cluster.host reachable").await?;

        primary.start()?;
        source.settle(BOOTSTRAP_LIMIT).await?;
        primary
            .sql_until(
                "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)",
                "00000003",
            )
            .await?;
        arrives("second").await
    });
}
