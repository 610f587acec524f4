//! Repositories that the operator's own pgBackRest commands have written.

use super::{builder, keeps_wal, reads, set};
use anyhow::ensure;
use chaos_tests::backups::{self, age, archive_all, await_backups, has_wal, state_until};
use chaos_tests::procedures::{restorable, shell, whole};
use chaos_tests::{Cluster, cluster_test};
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;

fn repository(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("backups/repo")
}

fn settings(cluster: &Cluster) -> Value {
    json!({"repository": repository(cluster), "stanza": "garden", "verify": "off"})
}

#[test]
fn old_backups_are_not_expired_unless_the_operator_sets_keep() {
    cluster_test("repository_inherited", async {
        let cluster = restorable(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        let command = leader.sql("SHOW archive_command").await?;
        let program = command.split(" --pg1-path").next().unwrap_or_default();
        let (data, port) = (leader.data_dir(), leader.postgres_port);
        let server = format!(
            "--pg1-path={} --pg1-socket-path=$PWD --pg1-port={port}",
            data.display()
        );
        shell(
            leader,
            &format!(
                "{program} {server} --pg1-user=postgres --type=full --start-fast --compress-type=lz4 backup"
            ),
        )?;
        age(
            leader,
            &repository(&cluster).join("backup/garden/backup.info"),
            &[60, 30],
        )?;
        let count = |state: &Value| state["backups"].as_array().map_or(0, Vec::len);

        set(&cluster, settings(&cluster)).await?;
        let has_ended = |state: &Value| state["last_backup_attempt"]["backup"].is_string();
        let state = state_until(leader, "a backup", has_ended).await?;
        ensure!(count(&state) == 3, "a backup was removed: {state}");

        set(&cluster, json!({"keep": 2})).await?;
        cluster.ctl_ok(&["backup", "now"]).await?;
        let oldest = &state["backups"][0]["label"];
        state_until(leader, "an expiry", |now| {
            now["backups"][0]["label"] != *oldest
        })
        .await
        .map(drop)
    });
}

#[test]
fn a_cluster_that_archives_during_the_claim_becomes_the_writer() {
    cluster_test("repository_busy", async {
        let cluster = restorable(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        // The pipe holds the agent's first reading of the repository.
        let info = repository(&cluster).join("backup/garden/backup.info");
        let (content, path) = (std::fs::read(&info)?, info.display().to_string());
        shell(leader, &format!("mv {path} {path}.kept && mkfifo {path}"))?;
        set(&cluster, settings(&cluster)).await?;
        let open = move || std::fs::File::options().write(true).open(info);
        let mut pipe = tokio::task::spawn_blocking(open).await??;
        archive_all(leader).await?;
        shell(leader, &format!("mv {path}.kept {path}"))?;
        pipe.write_all(&content)?;
        drop(pipe);
        let state = state_until(leader, "a claim", |state| state["access"] != "unknown").await?;
        ensure!(state["access"] == "writes", "{state}");
        await_backups(&cluster, 1).await.map(drop)
    });
}

#[test]
fn a_copy_stays_a_reader_after_a_switchover_and_while_the_directory_is_not_mounted() {
    cluster_test("repository_reader", async {
        let original = restorable(builder(1)?).await?;
        archive_all(whole(&original).await?).await?;
        let (copy, dir) = (builder(2)?.prepare()?, repository(&original));
        for member in copy.members() {
            member.edit(&json!({"bootstrap": {"method": "backup"}, "garden": {"backup": settings(&original)}}))?;
        }
        backups::start_with(&copy, &json!({"verify": "off"})).await?;
        for member in copy.members() {
            reads(member).await?;
        }
        let switch = async || {
            copy.ctl_ok(&["switchover", "--force"]).await?;
            let is_settled = |state: &Value| {
                state["leads"] == true
                    && (state["read_at"].is_number() || state["error"].is_string())
            };
            state_until(whole(&copy).await?, "a claim", is_settled).await
        };
        let state = switch().await?;
        ensure!(state["access"]["reads"].is_object(), "{state}");
        ensure!(!has_wal(&dir, &keeps_wal(whole(&copy).await?).await?));

        let (member, path) = (original.member(0)?, dir.display());
        shell(
            member,
            &format!("mv {path} {path}.unmounted && mkdir {path}"),
        )?;
        let state = switch().await?;
        ensure!(
            state["error"].is_string() && backups::files(&dir).is_empty(),
            "{state}"
        );
        Ok(())
    });
}
