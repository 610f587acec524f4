//! `gardenctl doctor` finds beforehand what would make the first failover fail, as each agent sees it.

use anyhow::{Context, Result};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, cluster_test, wait};
use serde_json::json;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

/// Waits until `doctor` ends with `code`, and has for each pair a line with that level and that text. Returns its output.
pub async fn reports(cluster: &Cluster, code: i32, lines: &[(&str, &str)]) -> Result<String> {
    wait::until("the findings of doctor", SETTLE_LIMIT, || async {
        let ran = cluster.ctl(&["doctor"]).await;
        let (status, said) = ran.map_err(|err| format!("{err:#}"))?;
        let has = |(level, text): &(&str, &str)| {
            let mut lines = said.lines();
            lines.any(|line| line.starts_with(&format!("| {level}")) && line.contains(text))
        };
        match status.code() == Some(code) && lines.iter().all(has) {
            true => Ok(said),
            false => Err(format!("{status}, expected {lines:?}: {said}")),
        }
    })
    .await
}

const IN_ORDER: (&str, &str) = ("OK", "are correct on node1, node2");

#[test]
fn the_rewind_user_is_checked_and_the_printed_sql_repairs_it() {
    cluster_test("doctor_rewind_user", async {
        let builder = Builder::from_environment()?.quick().members(2).etcds(1);
        let cluster = builder.start().await?;
        let leader = cluster.member(cluster.settle(BOOTSTRAP_LIMIT).await?.leader)?;
        reports(&cluster, 0, &[IN_ORDER]).await?;
        let revoke = "REVOKE ALL ON FUNCTION pg_stat_file(text, boolean) FROM rewind_user";
        let drop = "DO $$ BEGIN DROP OWNED BY rewind_user; DROP ROLE rewind_user; END $$";
        for (damage, text) in [
            (revoke, "node1, node2: the user rewind_user lacks rights"),
            (
                drop,
                "node1, node2: the user rewind_user of postgresql.authentication.rewind does not exist",
            ),
        ] {
            leader.sql(damage).await?;
            let said = reports(&cluster, 1, &[("FAIL", text)]).await?;
            anyhow::ensure!(!said.contains("Write the password"), "{said}");
            let (_, advice) = said.split_once("run: ").context("SQL")?;
            let (sql, _) = advice.split_once('|').context("the end of the row")?;
            let sql = sql.replace("'...'", "'rewind-secret'");
            leader.sql(&format!("DO $$ BEGIN {sql} END $$")).await?;
            reports(&cluster, 0, &[IN_ORDER]).await?;
        }
        Ok(())
    });
}

#[test]
fn files_programs_and_settings_are_checked_on_each_member() {
    cluster_test("doctor_members", async {
        let builder = Builder::from_environment()?.quick().members(2).etcds(1);
        let sockets = json!({"postgresql": {"parameters": {"unix_socket_directories": "."}}});
        let cluster = builder.node(1, sockets).prepare()?;
        cluster.start_etcd().await?;
        for member in cluster.members() {
            member.start()?;
            cluster.settle(BOOTSTRAP_LIMIT).await?;
        }
        let socket = "node2: unix_socket_directories has '.', which is inside data_dir";
        reports(&cluster, 0, &[("WARN", socket)]).await?;

        let member = cluster.member(1)?;
        let journal = member.data_dir().with_extension("garden");
        std::fs::set_permissions(&journal, Permissions::from_mode(0o500))?;
        let shared = json!({"postgresql": {"parameters": {"shared_buffers": "32MB"}}});
        cluster.patch(shared).await?;
        let parameter =
            "shared_buffers of the dynamic configuration is not in force on node1, node2";
        let warnings = [("WARN", "node2: the journal"), ("WARN", parameter)];
        reports(&cluster, 0, &warnings).await?;

        let rules = json!({"postgresql": {"pg_hba": ["hostssl all all all scram-sha-256"]}});
        cluster.patch(rules).await?;
        let file = json!({"postgresql": {
            "pgpass": journal.join("pgpass"),
            "parameters_primary": {"shared_preload_libraries": "pg_stat_statements, absent"},
            "bin_name": {"pg_waldump": "absent"},
            "pg_ident": "a b c",
            "authentication": {"superuser": {"password": "CHANGE-ME-2"}},
        }});
        member.reconfigure(&file).await?;
        let failures = [
            "postgresql.pg_hba of the dynamic configuration is not in force on node1, node2",
            "node2: the agent needs to write the directory of postgresql.pgpass",
            "node2: shared_preload_libraries names absent, which is not installed",
            "postgresql.pg_ident is not in force on node2",
            "node2: pg_waldump, which is needed",
            "node2: the password of postgresql.authentication.superuser is still CHANGE-ME",
            "node2 cannot log in to its own PostgreSQL",
        ];
        reports(&cluster, 1, &failures.map(|text| ("FAIL", text))).await?;
        std::fs::set_permissions(&journal, Permissions::from_mode(0o700))?;
        Ok(())
    });
}

#[test]
fn slow_elections_of_etcd_need_more_patience() {
    cluster_test("slow elections", async {
        let cluster = Builder::from_environment()?.members(1).prepare()?;
        for etcd in cluster.etcds() {
            etcd.start_with(&["--election-timeout=5000", "--heartbeat-interval=1000"])?;
        }
        cluster.member(0)?.start()?;
        cluster.led_by(0).await?;
        cluster
            .key_until("record", "a lease", |key| key.is_object())
            .await?;
        let advice = "garden.patience=10s";
        let (_, printed) = cluster.ctl(&["doctor"]).await?;
        anyhow::ensure!(printed.contains(advice), "{printed}");
        cluster
            .ctl_ok(&["edit-config", "--force", "--set", advice])
            .await?;
        let (_, printed) = cluster.ctl(&["doctor"]).await?;
        anyhow::ensure!(!printed.contains("etcd may need"), "{printed}");
        Ok(())
    });
}
