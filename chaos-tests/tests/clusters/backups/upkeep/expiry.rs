//! Nothing expires that is still needed, and a full repository can be thinned.

use super::{Site, scratch};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{self, state_until};
use chaos_tests::cluster_test;
use serde_json::json;
use std::time::Duration;

/// Makes a backup and tries it, with any result, and then lets the expiry follow.
async fn week_passes(site: &Site) -> Result<()> {
    site.cluster.ctl(&["backup", "now", "--full"]).await?;
    site.cluster.ctl(&["backup", "verify"]).await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    Ok(())
}

#[test]
fn the_last_sound_backup_outlasts_damaged_ones() {
    cluster_test("last_sound", async {
        let site = Site::new(200, json!({"keep": 1})).await?;
        let (leader, sound) = (site.leader()?, site.labels().await?.remove(0));
        leader
            .sql("CREATE TABLE bad AS SELECT generate_series(1, 1000)")
            .await?;
        // Otherwise PostgreSQL may write the page again from its cache.
        leader.sql("VACUUM (FREEZE, ANALYZE) bad").await?;
        leader.sql("CHECKPOINT").await?;
        scratch(
            &leader
                .data_dir()
                .join(leader.sql("SELECT pg_relation_filepath('bad')").await?),
        )?;
        for _ in 0..2 {
            week_passes(&site).await?;
            let labels = site.labels().await?;
            ensure!(
                labels.len() == 2 && labels[0] == sound,
                "{sound}: {labels:?}"
            );
        }
        site.range_is_true().await?;
        leader.sql("DROP TABLE bad").await?;
        let new = site.back_up("--full").await?;
        site.until_labels(&[&new]).await
    });
}

#[test]
fn a_backup_expires_only_when_its_successor_is_proved() {
    cluster_test("proved_successor", async {
        let site = Site::new(200, json!({"keep": 5, "verify": "weekly"})).await?;
        site.cluster.ctl_ok(&["backup", "verify"]).await?;
        let (first, segment) = (site.labels().await?.remove(0), site.order().await?);
        let second = site.back_up("--full").await?;
        scratch(&site.folder(&second).join("bundle/1"))?;
        site.set(json!({"keep": 1})).await?;
        state_until(site.leader()?, "a verdict", |it| {
            it["backups"][1]["flaw"] == "corrupt"
        })
        .await?;
        ensure!(site.labels().await? == [first, second]);
        let third = site.back_up("").await?;
        site.until_labels(&[&third]).await?;
        ensure!(site.wal(&segment).is_err(), "the old WAL is removed");
        site.range_is_true().await.map(drop)
    });
}

#[test]
fn only_a_change_of_keep_shortens_the_retention() {
    cluster_test("recorded_retention", async {
        let site = Site::new(200, json!({"keep": "90d"})).await?;
        for _ in 0..3 {
            site.back_up("--full").await?;
        }
        site.age(&[60, 50, 40, 30])?;
        site.set(json!({"keep": null})).await?;
        week_passes(&site).await?;
        let labels = site.labels().await?;
        ensure!(labels.len() == 5, "{labels:?}");
        let said = site.cluster.ctl_ok(&["backup", "list"]).await?;
        ensure!(said.contains("The repository keeps 90 days."), "{said}");
        // The interval of 30 days does not count, because a step of the clock would look the same.
        site.set(json!({"keep": "15d"})).await?;
        site.until_labels(&Vec::from_iter(&labels[1..])).await
    });
}

#[test]
fn a_damaged_logbook_stops_the_expiry_but_not_the_backups() {
    cluster_test("damaged_logbook", async {
        let site = Site::new(200, json!({"keep": 20})).await?;
        site.set(json!({"keep": null})).await?;
        week_passes(&site).await?;
        let files = backups::files(&site.share.0);
        let logbook = files.iter().find(|it| it.ends_with("garden-backups.json"));
        std::fs::File::options()
            .write(true)
            .open(logbook.context("a logbook")?)?
            .set_len(100)?;
        site.fails("list --check", "the intended retention is unknown")
            .await?;
        let new = site.back_up("--full").await?;
        site.set(json!({"keep": 1})).await?;
        site.until_labels(&[&new]).await
    });
}

#[test]
fn a_clock_that_is_a_year_ahead_removes_nothing() {
    cluster_test("clock_ahead", async {
        let site = Site::new(200, json!({})).await?;
        for _ in 0..2 {
            site.back_up("--full").await?;
        }
        site.age(&[375, 370, 366])?;
        week_passes(&site).await?;
        let labels = site.labels().await?;
        ensure!(labels.len() == 4, "{labels:?}");
        Ok(())
    });
}

#[test]
fn a_full_repository_is_named_keeps_no_remains_and_can_be_thinned() {
    cluster_test("full_repository", async {
        let site = Site::new(20, json!({"keep": 20})).await?;
        let said = loop {
            let (status, said) = site.cluster.ctl(&["backup", "now", "--full"]).await?;
            if !status.success() {
                break said;
            }
        };
        ensure!(said.contains("the repository is full"), "{said}");
        let labels = site.labels().await?;
        let files = backups::files(&site.folder(""));
        let mut bundles = files
            .iter()
            .filter(|it| it.ends_with("bundle/1") && !it.starts_with(site.folder("latest")));
        ensure!(
            bundles.all(|it| labels
                .iter()
                .any(|label| it.starts_with(site.folder(label)))),
            "{files:?}"
        );
        site.order().await?;
        site.fails("list --check", "is nearly full").await?;
        // Something else takes the rest.
        let _ = std::fs::write(site.share.0.join("other"), vec![1; 20 << 20]);
        site.fails("list --check", "is full").await?;
        site.set(json!({"keep": 1})).await?;
        site.until_labels(&Vec::from_iter(labels.last())).await?;
        site.order().await?;
        site.range_is_true().await.map(drop)
    });
}
