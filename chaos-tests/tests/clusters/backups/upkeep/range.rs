//! The printed range can be restored, or a finding says why not.

use super::{Site, scratch};
use anyhow::{Result, ensure};
use chaos_tests::backups::{self, await_backups};
use chaos_tests::procedures::shell;
use chaos_tests::{Builder, cluster_test};
use serde_json::json;
use std::fs;

#[test]
fn a_backup_whose_files_are_removed_is_not_restorable() {
    cluster_test("removed_backups", async {
        let site = Site::new(200, json!({})).await?;
        let (first, second) = (
            site.labels().await?.remove(0),
            site.back_up("--full").await?,
        );
        let third = site.back_up("--full").await?;
        site.back_up("").await?;
        site.order().await?;
        fs::remove_file(site.folder(&first).join("bundle/1"))?;
        site.fails("list --check", "files are missing").await?;
        site.range_is_true().await?;
        fs::remove_file(site.folder(&second).join("backup.manifest"))?;
        fs::remove_dir_all(site.folder(&third))?;
        site.fails("list --check", "nothing is restorable").await?;
        site.back_up("").await?;
        site.range_is_true().await.map(drop)
    });
}

/// Damages a segment before the newest backup in three ways.
async fn finds_damage(site: &Site) -> Result<()> {
    let impatient = json!({"garden": {"backup": {"options": {"job-retry": 0}}}});
    site.leader()?.reconfigure(&impatient).await?;
    let mut from = 0;
    for damage in ["truncated", "changed", "replaced"] {
        let (other, segment) = (site.order().await?, site.order().await?);
        site.back_up("--full").await?;
        let file = site.wal(&segment)?;
        match damage {
            "truncated" => fs::File::options().write(true).open(&file)?.set_len(100)?,
            "changed" => scratch(&file)?,
            _ => fs::write(&file, fs::read(site.wal(&other)?)?)?,
        }
        site.fails("verify", &format!("{segment} is damaged"))
            .await?;
        let before = std::mem::replace(&mut from, site.range_is_true().await?);
        ensure!(from > before, "{damage}");
        fs::remove_file(file)?;
    }
    Ok(())
}

#[test]
fn the_weekly_check_finds_damaged_wal_before_the_newest_backup() {
    cluster_test("damaged_wal", async {
        finds_damage(&Site::new(200, json!({})).await?).await
    });
}

#[test]
fn a_time_just_before_damaged_wal_is_restorable() {
    cluster_test("range_before_damage", async {
        let site = Site::new(200, json!({})).await?;
        let impatient = json!({"garden": {"backup": {"options": {"job-retry": 0}}}});
        site.leader()?.reconfigure(&impatient).await?;
        site.order().await?;
        site.back_up("").await?;
        site.back_up("--full").await?;
        site.order().await?;
        // From the segment right after the second backup to those of the third.
        let state = site.state().await?;
        let last = state["backups"][1]["last_segment"]
            .as_str()
            .unwrap_or_default();
        for file in backups::files(&site.share.0.join("archive")) {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let is_lost = name.get(24..25) == Some("-") && name.get(..24) > Some(last);
            if is_lost && name.get(..24) <= state["backups"][2]["last_segment"].as_str() {
                fs::File::options().write(true).open(&file)?.set_len(100)?;
            }
        }
        let second = state["backups"][1]["stop"].as_i64().unwrap_or_default();
        site.restores_to(second).await?;
        let newest = state["backups"][1]["label"].as_str().unwrap_or_default();
        let copy = ["restore", "--copy", "--to", "latest", "--backup", newest];
        let (status, said) = site.cluster.ctl(&copy).await?;
        ensure!(!status.success() && said.contains("is damaged"), "{said}");
        site.fails("verify", "is damaged").await
    });
}

#[test]
fn a_large_repository_is_verified_in_shares() {
    cluster_test("verified_in_shares", async {
        let site = Site::new(200, json!({})).await?;
        // A sparse file that only the agent counts.
        let stray = site.share.0.join("archive/garden/stray");
        fs::create_dir(&stray)?;
        fs::File::create(stray.join(format!("{:024}-{:040}", 1, 0)))?.set_len(40 << 30)?;
        let segment = site.order().await?;
        site.back_up("--full").await?;
        let said = site.cluster.ctl_ok(&["backup", "verify"]).await?;
        ensure!(said.contains("A share of the repository's files"), "{said}");
        scratch(&site.wal(&segment)?)?;
        site.fails("verify", &format!("{segment} is damaged"))
            .await?;
        site.range_is_true().await.map(drop)
    });
}

#[test]
fn the_weekly_check_finds_a_damaged_older_backup() {
    cluster_test("damaged_older", async {
        let site = Site::new(200, json!({})).await?;
        let first = site.labels().await?.remove(0);
        site.back_up("").await?;
        site.back_up("--full").await?;
        site.order().await?;
        let (file, saved) = (
            site.folder(&first).join("bundle/1"),
            site.share.0.join("saved"),
        );
        fs::copy(&file, &saved)?;
        scratch(&file)?;
        site.fails("verify", &format!("{first} cannot be restored"))
            .await?;
        site.fails("list --check", "Nor can 1 more").await?;
        let short = site.range_is_true().await?;
        fs::write(&file, fs::read(&saved)?)?;
        site.cluster.ctl_ok(&["backup", "verify"]).await?;
        ensure!(site.range_is_true().await? < short, "a repair counts");
        site.cluster
            .ctl_ok(&["backup", "list", "--check"])
            .await
            .map(drop)
    });
}

#[test]
fn a_new_tablespace_gets_a_backup_at_once() {
    cluster_test("tablespace_backup", async {
        let site = Site::new(200, json!({"incremental": "weekly"})).await?;
        let (leader, count) = (site.leader()?, site.labels().await?.len());
        shell(leader, "mkdir space")?;
        site.order().await?;
        let dir = leader.dir.join("space");
        leader
            .sql(&format!(
                "CREATE TABLESPACE space LOCATION '{}'",
                dir.display()
            ))
            .await?;
        site.order().await?;
        tokio::time::sleep(std::time::Duration::from_secs(4)).await;
        site.range_is_true().await?;
        await_backups(&site.cluster, count + 1).await?;
        site.order().await?;
        site.range_is_true().await.map(drop)
    });
}

#[test]
fn a_backup_whose_manifest_cannot_be_read_has_failed() {
    cluster_test("unreadable_manifest", async {
        let site = Site::new(200, json!({})).await?;
        let (leader, before) = (site.leader()?, site.labels().await?);
        leader.sql("CREATE DATABASE \"shop\n\"").await?;
        for words in ["now", "now --full"] {
            site.fails(words, "a line break in the name of a database")
                .await?;
            ensure!(site.labels().await? == before);
        }
        leader
            .sql("ALTER DATABASE \"shop\n\" RENAME TO shop")
            .await?;
        site.back_up("").await?;
        site.range_is_true().await.map(drop)
    });
}

#[test]
fn a_repository_on_the_disk_of_the_data_is_a_finding() {
    cluster_test("same_disk", async {
        let builder = Builder::from_environment()?.quick().members(1).etcds(1);
        let cluster = backups::backed_up_with(builder, &json!({"same_disk": false})).await?;
        let said = cluster.ctl(&["doctor", "-f", "tsv"]).await?.1;
        ensure!(
            said.contains("WARN\tTrue\tthe repository is on the disk of"),
            "{said}"
        );
        Ok(())
    });
}
