//! The search for a dropped table.

use super::{
    back_up_again, builder, copy, digest, has_no_copy, in_copy, load, refused, run_in, written,
};
use anyhow::{Context, ensure};
use chaos_tests::backups::{LIMIT, archive_all, backed_up, files, repository};
use chaos_tests::procedures::{restorable, whole};
use chaos_tests::{cluster_test, wait};
use serde_json::json;

const ORDERS: &str =
    "CREATE TABLE orders AS SELECT n, md5(n::text) FROM generate_series(1, 1000) n";

/// The search passes a raised limit, a change of leader, a backup without the drop, and many other drops.
#[test]
fn a_drop_is_found_in_an_older_backup_and_on_a_later_timeline() {
    cluster_test("copy_far_drop", async {
        let cluster = backed_up(builder(2)?).await?;
        whole(&cluster).await?.sql(ORDERS).await?;
        cluster
            .ctl_ok(&[
                "edit-config",
                "--force",
                "-p",
                "max_prepared_transactions=5",
            ])
            .await?;
        cluster.ctl_ok(&["roll", "--force"]).await?;
        let leader = whole(&cluster).await?;
        leader
            .sql_until("SHOW max_prepared_transactions", "5")
            .await?;
        let others = "CREATE TABLE other (n int); DROP TABLE other;".repeat(50);
        let past = format!(
            "{others} UPDATE orders SET md5 = 'new' WHERE n < 10; {};
            BEGIN; DROP TABLE orders; PREPARE TRANSACTION 'drop'; COMMIT PREPARED 'drop'; {others}",
            digest("orders")
        );
        let rows = run_in(&cluster, leader, "postgres", past)?;
        ensure!(leader.status().await.context("no status")?.timeline > Some(1));
        back_up_again(&cluster).await?;
        let printed = copy(&cluster, &["--before-drop", "ORDERS"]).await?;
        ensure!(
            in_copy(&cluster, &printed, &digest("orders"))? == rows,
            "{printed}"
        );

        refused(
            &cluster,
            &["--table", "none", "--dump", "none.sql"],
            "stays open",
        )
        .await?;
        let mut left = std::fs::read_dir(written(&cluster, ""))?.flatten();
        ensure!(!left.any(|file| file.file_name().to_string_lossy().starts_with("none")));
        copy(&cluster, &["--table", "orders", "--dump", "orders.sql"]).await?;
        ensure!(load(&cluster, "postgres", "orders.sql", "orders").await? == rows);
        ensure!(has_no_copy(&cluster));
        Ok(())
    });
}

#[test]
fn partitions_come_back_through_a_restore_method() {
    cluster_test("copy_method", async {
        let cluster = restorable(builder(2)?).await?;
        let past = format!(
            "CREATE TABLE orders (n int) PARTITION BY RANGE (n);
            CREATE TABLE low PARTITION OF orders FOR VALUES FROM (0) TO (10); CREATE TABLE high PARTITION OF orders DEFAULT;
            INSERT INTO orders SELECT generate_series(1, 100); {}; DROP TABLE orders",
            digest("orders")
        );
        let rows = run_in(&cluster, whole(&cluster).await?, "postgres", past)?;
        copy(
            &cluster,
            &["--before-drop", "public.orders", "--dump", "orders.sql"],
        )
        .await?;
        ensure!(load(&cluster, "postgres", "orders.sql", "orders").await? == rows);
        Ok(())
    });
}

#[test]
fn a_drop_that_cannot_be_undone_exactly_is_an_error() {
    cluster_test("copy_no_drop", async {
        let cluster = backed_up(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        let past = format!(
            "CREATE UNLOGGED TABLE cache AS SELECT 1; DROP TABLE cache; CREATE TABLE kept (n int); TRUNCATE kept;
            CREATE SCHEMA a; CREATE TABLE a.twin (n int); CREATE TABLE twin (n int); DROP TABLE twin; DROP TABLE a.twin;
            {ORDERS}; DROP TABLE orders"
        );
        run_in(&cluster, leader, "postgres", past)?;
        for (name, text) in [
            ("a b", "is not the name of a table"),
            ("cache", "is unlogged"),
            ("kept", "no table kept was dropped"),
            (
                "twin",
                "ambiguous: a.twin in database postgres, public.twin",
            ),
        ] {
            refused(&cluster, &["--before-drop", name, "--dump", "x.sql"], text).await?;
            ensure!(has_no_copy(&cluster) && !written(&cluster, "x.sql").exists());
        }
        // The archive loses the last drop, so the search finds only an earlier one.
        leader.sql(&format!("{ORDERS}; DROP TABLE orders")).await?;
        archive_all(leader).await?;
        leader.sql(ORDERS).await?;
        leader.sql("DROP TABLE orders").await?;
        let lost = archive_all(leader).await?;
        for file in files(&repository(&cluster)) {
            if file.to_string_lossy().contains(&format!("/{lost}-")) {
                std::fs::remove_file(file)?;
            }
        }
        refused(
            &cluster,
            &["--before-drop", "orders"],
            &format!("lacks the WAL file {lost}"),
        )
        .await?;
        let printed = copy(&cluster, &["--before-drop", "orders", "--accept-short"]).await?;
        ensure!(printed.contains("may have a later drop"), "{printed}");

        leader
            .reconfigure(&json!({"restapi": {"authentication": {"password": "CHANGE-ME"}}}))
            .await?;
        wait::until("the reload", LIMIT, || async {
            let options = ["--table", "orders", "--dump", "x.sql"];
            let outcome = refused(&cluster, &options, "only to callers with a password").await;
            outcome.map_err(|err| err.to_string())
        })
        .await
    });
}

#[test]
fn a_search_shows_how_far_it_has_come_and_goes_further_only_on_request() {
    cluster_test("copy_bounded", async {
        let cluster = backed_up(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        leader.sql(ORDERS).await?;
        leader.sql("DROP TABLE orders").await?;
        for _ in 0..3 {
            // The times of backups are whole seconds.
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
            cluster.ctl_ok(&["backup", "now"]).await?;
        }
        let args = ["restore", "--copy", "--before-drop", "orders"];
        let (status, printed) = cluster.ctl(&args).await?;
        ensure!(
            !status.success()
                && printed.contains("backup 3 of at most 3")
                && printed.contains("--backups 6"),
            "{printed}"
        );
        copy(&cluster, &["--before-drop", "orders", "--backups", "6"])
            .await
            .map(drop)
    });
}
