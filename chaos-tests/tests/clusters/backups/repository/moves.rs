//! The operator changes the place of the repository.

use super::{archives, builder, keeps_wal, names, put, set, writes};
use anyhow::{Context, ensure};
use chaos_tests::backups::{backed_up, files, new_directory, repository, state_until};
use chaos_tests::cluster_test;
use chaos_tests::procedures::whole;
use serde_json::{Value, json};
use std::os::unix::fs::symlink;

#[test]
fn a_standby_without_the_new_mount_is_named_and_claims_nothing() {
    cluster_test("repository_new_path", async {
        let cluster = backed_up(builder(2)?).await?;
        let first = whole(&cluster).await?;
        let second = cluster.member(usize::from(first.name == "node1"))?;
        writes(second).await?;
        // One link stands for the mount point of the leader, and then for that of the standby.
        let path = cluster.dir().join("mount");
        symlink(repository(&cluster), &path)?;
        second.stop_agent()?;
        set(&cluster, json!({"repository": path})).await?;
        let has_it =
            |state: &Value| state["repository"] == json!(path) && state["access"] == "writes";
        state_until(first, "the new path", has_it).await?;
        let empty = new_directory(&cluster, "empty")?;
        std::fs::remove_file(&path)?;
        symlink(&empty, &path)?;
        second.start()?;
        whole(&cluster).await?;
        names(second, "shared and mounted").await?;
        first.stop_agent()?;
        second.sql_until("SELECT pg_is_in_recovery()", "f").await?;
        first.start()?;
        whole(&cluster).await?;
        keeps_wal(second).await?;
        ensure!(files(&empty).is_empty());
        Ok(())
    });
}

#[test]
fn a_token_from_before_a_move_does_not_stop_the_archive() {
    cluster_test("repository_old_token", async {
        let cluster = backed_up(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        let old = cluster.key("backup_token").await?.context("no token")?;
        let dir = new_directory(&cluster, "second")?;
        set(&cluster, json!({"repository": dir})).await?;
        let has_it =
            |state: &Value| state["repository"] == json!(dir) && state["access"] == "writes";
        state_until(leader, "the new repository", has_it).await?;
        leader.stop_agent()?;
        put(&cluster, "backup_token", &old).await?;
        leader.start()?;
        let has_tried = |state: &Value| state["error"].is_string() || state["access"] == "writes";
        let state = state_until(whole(&cluster).await?, "a claim", has_tried).await?;
        ensure!(has_it(&state), "{state}");
        archives(leader, &dir).await
    });
}
