//! What would be different if a standby led.

use super::{ROLL, certificate, page_warns, parameters, prepared, prints, start};
use crate::doctor::reports;
use anyhow::ensure;
use chaos_tests::{Member, cluster_test};
use serde_json::json;

#[test]
fn a_standby_that_would_not_archive_is_reported_and_avoided() {
    cluster_test("next_archive", async {
        let cluster = prepared(3, json!({}))?;
        for index in [0, 2] {
            cluster.member(index)?.edit(&parameters(
                json!({"archive_mode": "on", "archive_command": "test -e %p"}),
            ))?;
        }
        cluster
            .member(1)?
            .edit(&json!({"tags": {"failover_priority": 9}}))?;
        start(&cluster).await?;
        let text = "if node2 led, no WAL would be archived";
        reports(&cluster, 1, &[("FAIL", text)]).await?;
        page_warns(cluster.member(2)?, text).await?;
        let said = cluster
            .ctl_ok(&["roll", "--force", "--member", "node1"])
            .await?;
        ensure!(
            said.contains(text) && said.contains("node3 is the leader"),
            "{said}"
        );
        let said = cluster
            .ctl_ok(&["switchover", "--force", "--candidate", "node2"])
            .await?;
        ensure!(said.contains(text), "{said}");
        reports(&cluster, 1, &[("FAIL", "the leader node2 archives no WAL")])
            .await
            .map(drop)
    });
}

#[test]
fn values_in_force_are_compared() {
    cluster_test("next_values", async {
        let cluster = prepared(2, json!({"work_mem": "5MB"}))?;
        start(&cluster).await?;
        prints(&cluster, &["doctor"], "No problems found").await?;
        reports(&cluster, 0, &[("OK", "next leader")]).await?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        standby.sql("ALTER SYSTEM SET work_mem = '9MB'").await?;
        standby
            .sql("ALTER SYSTEM SET statement_timeout = '99s'")
            .await?;
        certificate(&leader.data_dir(), 900, "db.test")?;
        certificate(&standby.data_dir(), 10, "node2")?;
        let rules = [
            "local all all trust",
            "host all,replication all 127.0.0.1/32 scram-sha-256",
        ];
        standby
            .reconfigure(&json!({"postgresql": {"pg_hba": rules, "pre_promote": "/absent/fence"}}))
            .await?;
        cluster.patch(parameters(json!({"ssl": "on"}))).await?;
        let warnings = [
            "work_mem (9MB instead of 5MB)",
            "statement_timeout (99s instead of 0)",
            "node2: ALTER SYSTEM overrides work_mem",
            "pg_hba.conf lacks rules of node1",
            "clients that verify db.test",
            "ssl_cert_file on node2 expires in",
            "node2: pre_promote needs the program /absent/fence",
        ];
        reports(&cluster, 0, &warnings.map(|text| ("WARN", text)))
            .await
            .map(drop)
    });
}

#[test]
fn missing_libraries_and_changed_collations_are_reported() {
    cluster_test("next_databases", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        cluster.member(0)?.sql("CREATE EXTENSION pg_prewarm; UPDATE pg_proc SET probin = '$libdir/absent' WHERE proname = 'pg_prewarm'; \
             CREATE COLLATION old (locale = 'C'); CREATE TABLE t (x text COLLATE old PRIMARY KEY); \
             UPDATE pg_collation SET collversion = '1' WHERE collname = 'old'").await?;
        reports(
            &cluster,
            1,
            &[
                ("FAIL", "absent, which an extension"),
                ("FAIL", "the collation old has another version"),
            ],
        )
        .await
        .map(drop)
    });
}

#[test]
fn roll_keeps_the_changes_of_a_slot_that_no_standby_has() {
    cluster_test("next_slot", async {
        let cluster = prepared(2, json!({"wal_level": "logical"}))?;
        start(&cluster).await?;
        let leader = cluster.member(0)?;
        cluster
            .patch(json!({"ignore_slots": [{"name": "cdc"}]}))
            .await?;
        leader
            .logs("the dynamic configuration has changed: ignore_slots")
            .await?;
        leader
            .sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
            .await?;
        leader
            .sql("CREATE TABLE t AS SELECT 1; CREATE UNLOGGED TABLE cache ()")
            .await?;
        let said = cluster.ctl_ok(&ROLL).await?;
        ensure!(
            said.contains("the logical slot cdc would be gone")
                && said.contains("node1 is the leader"),
            "{said}"
        );
        let rows = leader.sql("SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'").await?;
        ensure!(rows == "1", "{rows}");
        leader.sql("SELECT pg_drop_replication_slot('cdc')").await?;
        prints(
            &cluster,
            &["roll", "--all", "--dry-run"],
            "empty on the new leader: postgres.public.cache",
        )
        .await
        .map(drop)
    });
}

#[test]
fn roll_stops_if_the_installed_release_forbids_a_plugin_in_use() {
    cluster_test("next_plugin", async {
        let cluster = prepared(1, json!({"wal_level": "logical"}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        member
            .sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
            .await?;
        // 15.20 has this parameter. Releases without it allow every plugin.
        let restricts = member
            .sql("SELECT count(*) FROM pg_settings WHERE name = 'output_plugin_libraries'")
            .await?
            == "1";
        if restricts {
            member
                .sql("ALTER SYSTEM SET output_plugin_libraries = pgoutput")
                .await?;
        }
        let (status, said) = cluster.ctl(&ROLL).await?;
        ensure!(
            status.success() != restricts && said.contains("would not decode") == restricts,
            "{said}"
        );
        Ok(())
    });
}

#[test]
fn roll_passes_a_delayed_standby() {
    cluster_test("roll_delayed", async {
        let cluster = prepared(2, json!({}))?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        standby.edit(&json!({"tags": {"nofailover": true}, "postgresql": {"recovery_conf": {"recovery_min_apply_delay": "1h"}}}))?;
        start(&cluster).await?;
        leader.sql("CREATE TABLE t ()").await?;
        standby
            .sql_until(
                "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'RecoveryApplyDelay'",
                "1",
            )
            .await?;
        let before = leader.postmaster();
        cluster.ctl_ok(&ROLL).await?;
        ensure!(leader.postmaster() != before);
        Ok(())
    });
}

/// As when a container is recreated with a new secret, and nobody has run `ALTER ROLE`.
#[test]
fn explain_names_the_password_that_keeps_all_members_from_leading() {
    cluster_test("changed_password", async {
        let cluster = prepared(2, json!({}))?;
        start(&cluster).await?;
        let login = json!({"superuser": {"password": "of-the-new-secret"}});
        for member in cluster.members().iter().rev() {
            member.stop_agent()?;
            member.edit(&json!({"postgresql": {"authentication": login}}))?;
        }
        cluster.members().iter().try_for_each(Member::start)?;
        let advice = prints(&cluster, &["explain"], "PATRONI_SUPERUSER_PASSWORD").await?;
        ensure!(!advice.contains("gardenctl failover"), "{advice}");
        // The manual recommends the socket for containers, because it needs no password.
        for member in cluster.members() {
            member.stop_agent()?;
            member.edit(&json!({"postgresql": {"use_unix_socket": true}}))?;
        }
        cluster.members().iter().try_for_each(Member::start)?;
        prints(&cluster, &["list"], "| Leader").await.map(drop)
    });
}
