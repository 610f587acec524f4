//! The page on copies.

use super::host::Host;
use super::{commands, lose_a_table};
use anyhow::{bail, ensure};
use chaos_tests::backups::{LIMIT, backed_up, repository};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Builder, cluster_test, wait};
use serde_json::{Value, json};

pub(super) const PAGE: &str = "docs/how-to/copies.md";

const ORDERS: &str = "SELECT count(*) FROM orders";

/// The staging cluster has the default ports, and an etcd that the test starts there.
#[test]
fn the_commands_of_the_page_on_copies_work() {
    cluster_test("copies_page", async {
        let cluster = backed_up(Builder::from_environment()?.quick().etcds(1).members(2)).await?;
        let mut host = Host::new(&cluster)?;
        let Ok([mut table, mut time, mut staging]) = <[_; 3]>::try_from(commands(PAGE)?) else {
            bail!("the page has other blocks");
        };
        let moment = lose_a_table(&cluster).await?;
        let (leader, node) = (whole(&cluster).await?, cluster.member(0)?);
        let database = format!(
            "postgres -U postgres -h 127.0.0.1 -p {}",
            leader.postgres_port
        );
        table.text = table.text.replace("DATABASE", &database);
        host.run(&table).await?;
        ensure!(leader.sql(ORDERS).await? == "1000");
        time.text = time.text.replace("2026-11-25 04:05:06+00", &moment);
        host.run(&time).await?;

        // On the other host, production's data directory is empty.
        let mut file: Value = serde_norway::from_str(&std::fs::read_to_string(&node.config)?)?;
        file["postgresql"]["data_dir"] = json!(node.dir.join("other"));
        std::fs::write(node.dir.join("production.yml"), file.to_string())?;
        std::fs::write(node.dir.join("mask.sql"), "DELETE FROM orders WHERE n > 7")?;
        let etcd = cluster.binaries().etcd.display();
        shell(node, &format!("({etcd} >etcd.log 2>&1 &)"))?;
        let has_logged = async |file: &str, text: &str| {
            wait::until(text, LIMIT, || async {
                let log = std::fs::read_to_string(node.dir.join(file)).unwrap_or_default();
                log.contains(text).then_some(()).ok_or(log)
            })
            .await
        };
        has_logged("etcd.log", "ready to serve").await?;
        let from = repository(&cluster).display().to_string();
        let command = staging.text.replace("/mnt/backups", &from);
        staging.text = format!("({command} >staging.log 2>&1 &)");
        host.run(&staging).await?;
        has_logged("staging.log", "the leader with the lock").await?;
        let (bin, dir) = (cluster.binaries().postgres.display(), node.dir.display());
        let query = format!("{bin}/psql -h {dir} -p 5432 -U postgres -Atc '{ORDERS}'");
        let rows = shell(node, &query)?;
        ensure!(rows.lines().any(|line| line == "7"), "{rows}");
        Ok(())
    });
}
