//! The operator's own settings of PostgreSQL beside a repository.

use super::{builder, reads, set};
use crate::doctor::reports;
use anyhow::ensure;
use chaos_tests::backups::{
    LIMIT, archive_all, await_backups, backed_up_with, new_directory, state_until,
};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::sites::Sites;
use chaos_tests::{cluster_test, wait};
use serde_json::{Value, json};

const SWITCH: &str = "SELECT pg_create_restore_point('test'), pg_switch_wal()";

#[test]
fn a_limit_that_the_operators_command_ignores_does_not_hide_a_filling_disk() {
    cluster_test("repository_own_limit", async {
        let cluster = backed_up_with(builder(1)?, &json!({"wal_limit": "64MB"})).await?;
        let leader = whole(&cluster).await?;
        shell(
            leader,
            "echo \"archive_command = 'false'\" >>data/postgresql.base.conf",
        )?;
        cluster
            .patch(json!({"postgresql": {"parameters": {"archive_timeout": 5}}}))
            .await?;
        leader.sql_until("SHOW archive_command", "false").await?;
        wait::until("the time until the disk is full", LIMIT, || async {
            let write = leader.sql("SELECT pg_create_restore_point('test')").await;
            write.map_err(|error| error.to_string())?;
            let state = leader
                .document("/backup")
                .await
                .map_err(|error| error.to_string())?;
            state["disk_full_in"]
                .as_u64()
                .map(drop)
                .ok_or(state.to_string())
        })
        .await
    });
}

#[test]
fn doctor_names_the_setting_that_keeps_archiving_off() {
    cluster_test("repository_off", async {
        let cluster = builder(1)?.start().await?;
        let leader = whole(&cluster).await?;
        let mode = |value: Value| json!({"postgresql": {"parameters": {"archive_mode": value}}});
        cluster.patch(mode(json!("off"))).await?;
        set(
            &cluster,
            json!({"repository": new_directory(&cluster, "repository")?}),
        )
        .await?;
        let off = [("FAIL", "because archive_mode is set to off")];
        reports(&cluster, 1, &off).await?;
        cluster.patch(mode(Value::Null)).await?;
        state_until(leader, "only a restart", |state| {
            state["archive_mode_is_off"] == false
        })
        .await?;
        leader.sql("ALTER SYSTEM SET archive_mode = off").await?;
        reports(&cluster, 1, &off).await.map(drop)
    });
}

#[test]
fn a_standby_cluster_that_always_archives_keeps_no_wal() {
    cluster_test("repository_always", async {
        let builder = builder(2)?.configure(|settings| {
            settings.local = json!({"postgresql": {"parameters": {"archive_mode": "on"}}});
        });
        let sites = Sites::start(builder).await?;
        let swap = sites.settle().await?;
        let dir = new_directory(&swap.from.cluster, "repository")?;
        let backup = json!({"repository": dir, "verify": "off"});
        set(&swap.from.cluster, backup.clone()).await?;
        await_backups(&swap.from.cluster, 1).await?;
        set(&swap.to.cluster, backup).await?;
        let far = swap.standby_leader;
        reads(far).await?;
        far.sql("ALTER SYSTEM SET archive_mode = always").await?;
        let restart = [
            "restart",
            chaos_tests::template::SCOPE,
            &far.name,
            "--force",
        ];
        swap.to.cluster.ctl_ok(&restart).await?;
        archive_all(swap.primary).await?;
        swap.primary.sql(SWITCH).await?;
        far.sql_until("SELECT archived_count > 0 FROM pg_stat_archiver", "t")
            .await?;
        ensure!(far.sql("SHOW archive_mode").await? == "always");
        Ok(())
    });
}

#[test]
fn a_backup_waits_for_a_slow_archiver_but_not_for_wal_that_never_arrives() {
    cluster_test("repository_backlog", async {
        let cluster = builder(1)?.prepare()?;
        let leader = cluster.member(0)?;
        leader.edit(&json!({"garden": {"backup": {"options": {"archive-timeout": 10}}}}))?;
        let dir = new_directory(&cluster, "repository")?;
        chaos_tests::backups::start_with(&cluster, &json!({"repository": dir, "verify": "off"}))
            .await?;
        await_backups(&cluster, 1).await?;
        let gate = leader.sql("SHOW archive_command").await?;
        let use_command = async |command: &str| {
            let change = json!({"postgresql": {"parameters": {"archive_command": command}}});
            cluster.patch(change).await?;
            leader.sql_until("SHOW archive_command", command).await
        };
        use_command(&format!("sleep 2; {gate}")).await?;
        for _ in 0..10 {
            leader.sql(SWITCH).await?;
        }
        cluster.ctl_ok(&["backup", "now"]).await?;
        // pgBackRest insists on its name in the command.
        use_command("true pgbackrest %p").await?;
        let (status, said) = cluster.ctl(&["backup", "now"]).await?;
        ensure!(
            !status.success() && said.contains("has not reached"),
            "{said}"
        );
        Ok(())
    });
}
