//! What a restore finds out about its copy, and what it leaves alone.

use super::lived_in::{
    ORDERS, SUBSCRIBED, back_up, change_password, delay, order, roles, start, subscribe,
};
use super::refused;
use crate::verdicts::prints;
use anyhow::{Context, Result, ensure};
use chaos_tests::procedures::{Layout, shell, whole};
use chaos_tests::{Cluster, Member, cluster_test};
use serde_json::json;

/// Runs a test on a cluster with a backup. It gets the leader, and a time at which `orders` has its first row.
fn with_backup(members: u16, test: impl AsyncFnOnce(&Cluster, &Member, &str) -> Result<()>) {
    cluster_test("copy", async {
        let cluster = start(members, Layout::Plain).await?;
        let leader = whole(&cluster).await?;
        back_up(leader)?;
        test(&cluster, leader, &order(leader).await?).await
    });
}

fn to(time: &str) -> [&str; 6] {
    ["restore", "--to", time, "--force", "--timeout", "30"]
}

#[test]
fn a_backup_from_after_the_target_is_refused() {
    with_backup(1, async |cluster, leader, time| {
        leader.sql("DELETE FROM orders").await?;
        back_up(leader)?;
        refused(cluster, &to(time), "must choose an earlier one")
            .await
            .map(drop)
    });
}

#[test]
fn the_abbreviation_of_another_zone_is_not_dropped() {
    with_backup(1, async |cluster, _, _| {
        let plan = [
            "restore",
            "--to",
            "2026-01-15 10:00:00.123 CHADT",
            "--dry-run",
        ];
        refused(cluster, &plan, "CHADT").await.map(drop)
    });
}

#[test]
fn a_second_restore_follows_the_timeline_that_was_in_use_at_its_target() {
    with_backup(1, async |cluster, leader, early| {
        let later = order(leader).await?;
        leader.sql("DELETE FROM orders").await?;
        for (time, rows) in [(early, "1"), (&later, "2")] {
            cluster.ctl_ok(&to(time)).await?;
            ensure!(leader.sql(ORDERS).await? == rows, "rows are missing");
            cluster.ctl_ok(&["restore", "--finish", "--force"]).await?;
        }
        Ok(())
    });
}

#[test]
fn a_half_dropped_database_is_refused_with_a_time_that_works() {
    with_backup(1, async |cluster, leader, _| {
        leader
            .sql("CREATE DATABASE shop STRATEGY file_copy")
            .await?;
        let time = order(leader).await?;
        leader.sql("DROP DATABASE shop").await?;
        let printed = refused(cluster, &to(&time), "database shop is invalid").await?;
        let earlier = printed
            .split_whitespace()
            .skip_while(|word| *word != "--to")
            .nth(1);
        cluster
            .ctl_ok(&to(earlier.context("no time is advised")?))
            .await?;
        leader
            .sql_until(
                "SELECT datconnlimit FROM pg_database WHERE datname = 'shop'",
                "-1",
            )
            .await
    });
}

#[test]
fn subscriptions_are_disabled_and_prepared_transactions_are_named() {
    with_backup(1, async |cluster, leader, _| {
        subscribe(leader).await?;
        leader
            .sql("BEGIN; INSERT INTO orders VALUES (2); PREPARE TRANSACTION 'payment'")
            .await?;
        let time = order(leader).await?;
        leader.sql("COMMIT PREPARED 'payment'").await?;
        let printed = cluster.ctl_ok(&to(&time)).await?;
        ensure!(
            leader.sql(SUBSCRIBED).await? == "0",
            "the subscription continues"
        );
        ensure!(
            printed.contains("'payment'") && printed.contains("subscription feed"),
            "{printed}"
        );
        Ok(())
    });
}

#[test]
fn the_standbys_can_log_in_to_data_from_before_a_new_password() {
    with_backup(2, async |cluster, leader, time| {
        change_password(cluster, leader).await?;
        cluster.ctl_ok(&to(time)).await?;
        roles(cluster).await?.1.sql_until(ORDERS, "1").await
    });
}

#[test]
fn after_the_loss_of_all_data_the_last_archived_commit_is_restored() {
    with_backup(1, async |cluster, leader, time| {
        let last = leader
            .sql("SELECT pg_walfile_name(pg_switch_wal())")
            .await?;
        leader
            .sql_until("SELECT last_archived_wal FROM pg_stat_archiver", &last)
            .await?;
        leader.stop_agent()?;
        std::fs::remove_dir_all(leader.data_dir())?;
        leader.start()?;
        cluster
            .key_until("members/node1", "its key", |key| !key.is_null())
            .await?;
        refused(cluster, &to(time), "the archive has no commit after 2").await?;
        let printed = cluster.ctl_ok(&to("latest")).await?;
        ensure!(printed.contains("no member has data"), "{printed}");
        leader.sql_until(ORDERS, "1").await
    });
}

#[test]
fn a_copy_that_outgrows_the_disk_is_removed() {
    with_backup(1, async |cluster, leader, time| {
        // The test has this file system to itself.
        ensure!(
            leader.dir.starts_with("/dev/shm"),
            "the cluster is not in memory"
        );
        let shrunk = std::process::Command::new("mount")
            .args(["-o", "remount,size=1500m", "/dev/shm"])
            .status()?;
        ensure!(shrunk.success());
        let method = "while head -c 20M /dev/zero >>$DATA_DIR/table; do sleep 0.05; done";
        leader
            .reconfigure(&json!({"garden": {"restore_method": method}}))
            .await?;
        refused(cluster, &to(time), "would fill the disk").await?;
        ensure!(!leader.dir.join("data.staged").exists());
        order(leader).await.map(drop)
    });
}

#[test]
fn a_restore_command_that_writes_elsewhere_is_named() {
    with_backup(1, async |cluster, leader, time| {
        let daemon = "cp $HOME/archive/17/%f $HOME/data/%p";
        leader
            .reconfigure(&json!({"postgresql": {"recovery_conf": {"restore_command": daemon}}}))
            .await?;
        refused(cluster, &to(time), "does not write to %p")
            .await
            .map(drop)
    });
}

#[test]
fn an_obstacle_on_a_standby_is_reported_early_and_prevents_only_the_replacement() {
    with_backup(2, async |cluster, leader, time| {
        shell(roles(cluster).await?.1, "mkdir data.before")?;
        refused(cluster, &to(time), "nothing was changed").await?;
        let printed = refused(cluster, &["restore", "--to", time], "the copy is open").await?;
        ensure!(
            printed.contains("restore-by-hand")
                && leader.dir.join("data.staged/postmaster.pid").exists()
        );
        cluster.ctl_ok(&["restore", "--back"]).await?;
        prints(cluster, &["doctor"], "data.before").await.map(drop)
    });
}

#[test]
fn a_delayed_standby_does_not_keep_the_way_back_open() {
    with_backup(2, async |cluster, leader, time| {
        delay(roles(cluster).await?.1).await?;
        order(leader).await?;
        cluster.ctl_ok(&to(time)).await?;
        cluster
            .ctl_ok(&["restore", "--back", "--force", "--timeout", "30"])
            .await?;
        cluster.ctl_ok(&["restore", "--finish", "--force"]).await?;
        leader.sql_until(ORDERS, "2").await
    });
}

#[test]
fn a_hole_is_not_taken_for_the_end_of_the_archive() {
    with_backup(1, async |cluster, leader, _| {
        let hole = leader
            .sql("SELECT pg_walfile_name(pg_switch_wal())")
            .await?;
        leader
            .sql_until("SELECT last_archived_wal FROM pg_stat_archiver", &hole)
            .await?;
        std::fs::remove_file(leader.dir.join("archive/17").join(hole))?;
        let position: u64 = leader
            .sql("SELECT pg_current_wal_lsn() - '0/0'")
            .await?
            .parse()?;
        cluster
            .key_until("status", "that position", |status| {
                status["optime"].as_u64() >= Some(position)
            })
            .await?;
        refused(cluster, &to("latest"), "the archive has a gap")
            .await
            .map(drop)
    });
}

#[test]
fn a_target_that_is_left_in_the_backup_is_replaced() {
    with_backup(1, async |cluster, leader, time| {
        shell(
            leader,
            "echo \"recovery_target_name = 'earlier'\" >>backup/postgresql.auto.conf",
        )?;
        order(leader).await?;
        cluster.ctl_ok(&to(time)).await?;
        leader.sql_until(ORDERS, "1").await
    });
}
