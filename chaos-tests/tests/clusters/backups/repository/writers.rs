//! One cluster writes to a repository, whatever else has the same settings.

use super::{archives, builder, keeps_wal, reads, restores, set, writes};
use anyhow::{Result, ensure};
use chaos_tests::backups::{
    self, archive_all, await_backups, backed_up, has_wal, new_directory, repository,
};
use chaos_tests::procedures::{Layout, restorable, shell, upgradable_between, whole};
use chaos_tests::sites::Sites;
use chaos_tests::{Cluster, cluster_test};
use serde_json::{Value, json};

const ORDERS: &str = "CREATE TABLE orders AS SELECT 1 AS n";

/// A cluster from the end of the archive, with the same name and the same `garden.backup`.
async fn copy_of(backup: &Value) -> Result<Cluster> {
    let copy = builder(1)?.prepare()?;
    let method = json!({"bootstrap": {"method": "backup"}, "garden": {"backup": backup}});
    copy.member(0)?.edit(&method)?;
    backups::start_with(&copy, &json!({"verify": "off"})).await?;
    reads(whole(&copy).await?).await?;
    Ok(copy)
}

async fn back_up(cluster: &Cluster) -> Result<()> {
    cluster.ctl_ok(&["backup", "now"]).await?;
    await_backups(cluster, 1).await.map(drop)
}

#[test]
fn a_copy_reads_until_it_takes_over_and_then_the_original_reads() {
    cluster_test("repository_copy", async {
        let original = backed_up(builder(1)?).await?;
        let (first, dir) = (whole(&original).await?, repository(&original));
        first.sql(ORDERS).await?;
        archives(first, &dir).await?;
        let copy = copy_of(&json!({"repository": dir})).await?;
        let second = whole(&copy).await?;
        second.sql("INSERT INTO orders VALUES (99)").await?;
        let segment = keeps_wal(second).await?;
        let history = format!("{}.history", &segment[..8]);
        ensure!(!has_wal(&dir, &segment) && !has_wal(&dir, &history));
        first.sql("INSERT INTO orders VALUES (2)").await?;
        restores(&original, &dir, "1,2").await?;

        copy.ctl_ok(&["backup", "take-over", "--force"]).await?;
        archives(second, &dir).await?;
        ensure!(has_wal(&dir, &history) && has_wal(&dir, &segment));
        let late = archive_all(first).await?;
        ensure!(
            !has_wal(&dir, &late),
            "the former writer has archived {late}"
        );
        reads(first).await?;
        await_backups(&copy, 2).await?;
        restores(&copy, &dir, "1,99").await
    });
}

#[test]
fn a_take_over_with_the_number_of_another_timeline_is_refused() {
    cluster_test("repository_collision", async {
        let original = backed_up(builder(2)?).await?;
        let dir = repository(&original);
        whole(&original).await?.sql(ORDERS).await?;
        archives(whole(&original).await?, &dir).await?;
        let copy = copy_of(&json!({"repository": dir})).await?;
        // The agent claims again when it notices the waiting WAL, which replaces the error of a take-over.
        let has_noticed = |state: &Value| state["archiving_fails_since"].is_number();
        backups::state_until(whole(&copy).await?, "waiting WAL", has_noticed).await?;
        original.ctl_ok(&["switchover", "--force"]).await?;
        archives(whole(&original).await?, &dir).await?;
        let (status, printed) = copy.ctl(&["backup", "take-over", "--force"]).await?;
        ensure!(
            !status.success() && printed.contains("another timeline 2"),
            "{printed}"
        );
        whole(&original)
            .await?
            .sql("INSERT INTO orders VALUES (2)")
            .await?;
        restores(&original, &dir, "1,2").await
    });
}

#[test]
fn a_repository_without_a_record_goes_to_its_cluster_and_not_to_a_copy() {
    cluster_test("repository_adoption", async {
        let original = restorable(builder(2)?).await?;
        let dir = original.dir().join("backups/repo");
        let backup = json!({"repository": dir, "stanza": "garden", "verify": "off"});
        whole(&original).await?.sql(ORDERS).await?;
        archives(whole(&original).await?, &dir).await?;
        let copy = copy_of(&backup).await?;
        ensure!(!has_wal(&dir, &keeps_wal(whole(&copy).await?).await?));

        // The standby changes first, and is promoted before any leader has claimed the repository.
        let settings = json!({
            "garden": {"backup": backup, "restore_method": ""},
            "postgresql": {"parameters": {"archive_command": ""}, "recovery_conf": {"restore_command": ""}},
        });
        let first = whole(&original).await?;
        let second = original.member(usize::from(first.name == "node1"))?;
        second.reconfigure(&settings).await?;
        let gated = "SELECT current_setting('archive_command') LIKE '%--scope%'";
        second.sql_until(gated, "t").await?;
        backups::state_until(second, "a first check", |state| !state["read_at"].is_null()).await?;
        original.ctl_ok(&["switchover", "--force"]).await?;
        writes(second).await?;
        first.reconfigure(&settings).await?;
        writes(first).await?;
        whole(&original)
            .await?
            .sql("INSERT INTO orders VALUES (2)")
            .await?;
        restores(&original, &dir, "1,2").await
    });
}

#[test]
fn the_writer_stays_after_a_restore() {
    cluster_test("repository_restore", async {
        let cluster = backed_up(builder(2)?).await?;
        let (leader, dir) = (whole(&cluster).await?, repository(&cluster));
        leader.sql(ORDERS).await?;
        let time = leader.sql("SELECT now()").await?;
        leader.sql("INSERT INTO orders VALUES (2)").await?;
        cluster
            .ctl_ok(&["restore", "--to", &time, "--force"])
            .await?;
        let leader = whole(&cluster).await?;
        writes(leader).await?;
        leader.sql("INSERT INTO orders VALUES (3)").await?;
        restores(&cluster, &dir, "1,3").await
    });
}

/// Debian 12's pgBackRest knows no version after 15.
#[test]
fn the_writer_stays_after_an_upgrade_and_the_way_back() {
    cluster_test("repository_upgrade", async {
        let builder = builder(2)?.configure(|settings| {
            settings.local = json!({"postgresql": {"parameters": {"archive_mode": "on"}}});
        });
        let cluster = upgradable_between(14, 15, builder, Layout::Packaged).await?;
        let dir = new_directory(&cluster, "repository")?;
        set(&cluster, json!({"repository": dir, "verify": "off"})).await?;
        await_backups(&cluster, 1).await?;
        whole(&cluster).await?.sql(ORDERS).await?;
        cluster
            .ctl_ok(&["upgrade", "--to", "15", "--force", "--wait-for-standby"])
            .await?;
        await_backups(&cluster, 2).await?;
        whole(&cluster)
            .await?
            .sql("INSERT INTO orders VALUES (2)")
            .await?;
        restores(&cluster, &dir, "1,2").await?;
        cluster.ctl_ok(&["upgrade", "--back", "--force"]).await?;
        writes(whole(&cluster).await?).await?;
        back_up(&cluster).await?;
        whole(&cluster)
            .await?
            .sql("INSERT INTO orders VALUES (3)")
            .await?;
        restores(&cluster, &dir, "1,3").await
    });
}

#[test]
fn an_upgrade_that_pgbackrest_cannot_follow_is_refused_beforehand() {
    cluster_test("repository_too_old", async {
        let cluster = upgradable_between(15, 18, builder(1)?, Layout::Plain).await?;
        set(
            &cluster,
            json!({"repository": new_directory(&cluster, "repository")?}),
        )
        .await?;
        let leader = whole(&cluster).await?;
        writes(leader).await?;
        let knows_18 = shell(leader, "pgbackrest version")?.as_str() >= "pgBackRest 2.55";
        let (status, printed) = cluster.ctl(&["upgrade", "--to", "18", "--check"]).await?;
        let is_refused = !status.success() && printed.contains("install a pgBackRest");
        ensure!(is_refused != knows_18, "{printed}");
        Ok(())
    });
}

#[test]
fn a_promoted_site_fails_doctor_until_it_takes_over() {
    cluster_test("repository_promoted", async {
        let builder = builder(2)?.configure(|settings| {
            settings.local = json!({"postgresql": {"parameters": {"archive_mode": "on"}}});
        });
        let sites = Sites::start(builder).await?;
        let swap = sites.settle().await?;
        let (first, second) = (&swap.from.cluster, &swap.to.cluster);
        let dir = new_directory(first, "repository")?;
        let backup = json!({"repository": dir, "verify": "off"});
        set(first, backup.clone()).await?;
        await_backups(first, 1).await?;
        set(second, backup).await?;
        reads(swap.standby_leader).await?;
        for member in first.members() {
            member.lose()?;
        }
        let said = second.ctl_ok(&["promote-cluster", "--force"]).await?;
        crate::doctor::reports(second, 1, &[("FAIL", "belongs to another cluster")]).await?;
        ensure!(said.contains("take-over"), "{said}");
        let series = "finding=\"reader\"} 1";
        let leader = whole(second).await?;
        ensure!(
            leader
                .ask("GET", "/metrics", None)
                .await?
                .body
                .contains(series)
        );
        second.ctl_ok(&["backup", "take-over", "--force"]).await?;
        archives(leader, &dir).await
    });
}

#[test]
fn the_second_site_reads_until_a_swap_makes_it_the_writer() {
    cluster_test("repository_sites", async {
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
        swap.primary.sql(ORDERS).await?;
        reads(swap.standby_leader).await?;
        for (n, rows) in [(2, "1,2"), (3, "1,2,3")] {
            let (is_done, printed) = sites.settle().await?.run(&[]).await?;
            ensure!(is_done, "{printed}");
            let swap = sites.settle().await?;
            writes(swap.primary).await?;
            swap.primary
                .sql(&format!("INSERT INTO orders VALUES ({n})"))
                .await?;
            archives(swap.primary, &dir).await?;
            restores(&swap.from.cluster, &dir, rows).await?;
        }
        Ok(())
    });
}
