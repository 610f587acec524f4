//! A mistake in a file, a variable or a restore gets one message, and changes nothing.

use super::{prepared, shell, start};
use crate::doctor::reports;
use anyhow::ensure;
use chaos_tests::cluster_test;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use serde_json::json;
use std::process::Command;

#[test]
fn access_rules_in_a_block_of_text_create_no_cluster() {
    cluster_test("hba_block", async {
        let cluster = prepared(1, json!({}))?;
        let member = cluster.member(0)?;
        member.edit(
            &json!({"postgresql": {"pg_hba": "local all all peer\nhost all all all md5\n"}}),
        )?;
        cluster.start_etcd().await?;
        member.start()?;
        member
            .logs("no cluster was created: postgresql.pg_hba: expected")
            .await?;
        ensure!(member.wait_agent(SETTLE_LIMIT) && !member.data_dir().join("PG_VERSION").exists());
        Ok(())
    });
}

#[test]
fn a_failed_restore_has_its_own_exit_status_on_request() {
    cluster_test("restore_status", async {
        let cluster = prepared(1, json!({}))?;
        let member = cluster.member(0)?;
        member
            .edit(&json!({"bootstrap": {"method": "restore", "restore": {"command": "false"}}}))?;
        cluster.start_etcd().await?;
        let agent = format!(
            "{} {}",
            cluster.binaries().agent.display(),
            member.config.display()
        );
        for (wanted, status) in [(true, 3), (false, 1)] {
            shell(
                &member.dir,
                &format!(
                    "GARDEN_BOOTSTRAP_EXIT_STATUS={wanted} {agent} >>out 2>&1 && exit 9; test $? = {status}"
                ),
            )?;
        }
        Ok(())
    });
}

#[test]
fn a_restore_without_a_target_action_pauses_at_its_target() {
    cluster_test("restore_pauses", async {
        let source = prepared(1, json!({}))?;
        start(&source).await?;
        let cluster = prepared(1, json!({}))?;
        let member = cluster.member(0)?;
        let (bin, data, port) = (
            cluster.binaries().postgres.display(),
            member.data_dir(),
            source.member(0)?.postgres_port,
        );
        let script = format!(
            "PGPASSWORD=replicator-secret {bin}/pg_basebackup -c fast -h 127.0.0.1 -p {port} -U replicator -D {0}; cd {0}; \
             touch recovery.signal; (echo recovery_target = immediate; echo restore_command = false) >>postgresql.auto.conf",
            data.display()
        );
        let method = json!({"command": format!("sh -ec '{script}'"), "no_params": true, "keep_existing_recovery_conf": true});
        member.edit(&json!({"bootstrap": {"method": "restore", "restore": method}}))?;
        cluster.start_etcd().await?;
        member.start()?;
        member
            .sql_until("SELECT pg_is_wal_replay_paused()", "t")
            .await?;
        member.logs("run SELECT pg_wal_replay_resume()").await?;
        member.sql("SELECT pg_wal_replay_resume()").await?;
        cluster.settle(BOOTSTRAP_LIMIT).await.map(drop)
    });
}

#[test]
fn a_variable_that_overrides_a_new_password_is_named() {
    cluster_test("shadowed_password", async {
        let cluster = prepared(1, json!({}))?;
        let member = cluster.member(0)?;
        cluster.start_etcd().await?;
        member.start_with(
            [(
                "PATRONI_REPLICATION_PASSWORD".into(),
                "replicator-secret".into(),
            )]
            .into(),
        )?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        member
            .reconfigure(
                &json!({"postgresql": {"authentication": {"replication": {"password": "new"}}}}),
            )
            .await?;
        let text = "the variable PATRONI_REPLICATION_PASSWORD overrides";
        member.logs(text).await?;
        reports(&cluster, 0, &[("WARN", text)]).await.map(drop)
    });
}

#[test]
fn mistakes_in_the_section_garden_are_validated() {
    cluster_test("validate_garden", async {
        let cluster = prepared(1, json!({}))?;
        let member = cluster.member(0)?;
        cluster.start_etcd().await?;
        for (change, code, text) in [
            (
                json!({"bootstrap": {"dcs": {"garden": {"patiance": "30s"}}}}),
                0,
                "did you mean garden.patience",
            ),
            (
                json!({"garden": {"patience": "30s"}}),
                0,
                "garden.patience is ignored here: it belongs to the dynamic",
            ),
            (
                json!({"bootstrap": {"dcs": {"garden": {"patience": "1 month"}}}}),
                1,
                "bootstrap.dcs.garden.patience: expected",
            ),
        ] {
            member.edit(&change)?;
            let output = Command::new(&cluster.binaries().agent)
                .arg("--validate-config")
                .arg(&member.config)
                .output()?;
            ensure!(
                output.status.code() == Some(code)
                    && String::from_utf8_lossy(&output.stderr).contains(text),
                "{output:?}"
            );
        }
        Ok(())
    });
}

#[test]
fn force_does_not_replace_the_parameters_with_a_text() {
    cluster_test("parameters_as_text", async {
        let cluster = prepared(1, json!({"work_mem": "5MB"}))?;
        start(&cluster).await?;
        let (status, said) = cluster
            .ctl(&[
                "edit-config",
                "--force",
                "-s",
                "postgresql.parameters=work_mem = 8MB",
            ])
            .await?;
        ensure!(
            !status.success() && said.contains("expected a mapping"),
            "{said}"
        );
        let said = cluster
            .ctl_ok(&["edit-config", "--force", "-p", "work_mem=8mb"])
            .await?;
        ensure!(said.contains("did you mean 8MB?"), "{said}");
        Ok(())
    });
}

#[test]
fn members_that_were_all_emptied_are_told_how_to_begin_again() {
    cluster_test("all_empty", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        member.stop_agent()?;
        std::fs::remove_dir_all(member.data_dir())?;
        member.start()?;
        let said = super::prints(
            &cluster,
            &["explain"],
            "an empty database, run `gardenctl remove garden`",
        )
        .await?;
        ensure!(!said.contains("Start node1"), "{said}");
        Ok(())
    });
}
