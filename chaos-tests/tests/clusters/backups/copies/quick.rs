//! The usual way to get a table back.

use super::{builder, copy, digest, has_no_copy, load, refused, run_in, written};
use anyhow::ensure;
use chaos_tests::backups::backed_up;
use chaos_tests::cluster_test;
use chaos_tests::procedures::whole;
use std::os::unix::fs::PermissionsExt;

const DATABASE: &str = "the shop=1";
const TABLE: &str = r#""My.Shop"."Größe ""x"" *""#;

/// Nothing of the table is in the backup: not its database, its name or any of its files.
#[test]
fn a_dropped_table_comes_back_with_every_row() {
    cluster_test("copy_before_drop", async {
        let cluster = backed_up(builder(2)?).await?;
        let leader = whole(&cluster).await?;
        leader
            .sql(&format!("CREATE DATABASE \"{DATABASE}\""))
            .await?;
        let fill = |rows: u32| {
            format!(
                "INSERT INTO {TABLE} (text) SELECT md5(n::text) FROM generate_series(1, {rows}) n;"
            )
        };
        let create = format!("CREATE TABLE {TABLE} (id serial PRIMARY KEY, text text);");
        let past = format!(
            r#"CREATE SCHEMA "My.Shop"; {create} {first} DROP TABLE {TABLE};
            {create} {first} TRUNCATE {TABLE}; {many} VACUUM FULL {TABLE}; ALTER TABLE {TABLE} ALTER id TYPE bigint;
            CREATE TABLE "My.Shop"."Größe ""x"" too" (n int); {first} {digest};
            BEGIN; DELETE FROM {TABLE}; DROP TABLE {TABLE}; COMMIT;
            {create} {first} TRUNCATE {TABLE}; DROP TABLE "My.Shop"."Größe ""x"" too"; ALTER TABLE {TABLE} SET SCHEMA public"#,
            first = fill(7),
            many = fill(120_000),
            digest = digest(TABLE),
        );
        let rows = run_in(&cluster, leader, DATABASE, past)?;
        ensure!(rows.starts_with("120007 "), "{rows}");

        let options = ["--before-drop", TABLE, "--dump", "table.sql", "--force"];
        let printed = copy(&cluster, &options).await?;
        ensure!(
            printed.contains("120007 rows")
                && printed.contains("An earlier table")
                && !printed.contains(&leader.name),
            "{printed}"
        );
        let file = written(&cluster, "table.sql").metadata()?;
        ensure!(file.permissions().mode() & 0o777 == 0o600 && file.len() > 4 << 20);
        ensure!(has_no_copy(&cluster));
        ensure!(load(&cluster, DATABASE, "table.sql", TABLE).await? == rows);
        refused(&cluster, &options, "exists already").await
    });
}
