//! No copy uses the reserve of a disk, which is 256 MB here.

use super::{ROWS, Setup, back_up, order, refused};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{LIMIT, backed_up};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Builder, Cluster, cluster_test, disks, wait};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

const MB: u64 = 1 << 20;

async fn start() -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().etcds(1).members(1);
    let builder = builder.disks(true).configure(|settings| {
        settings.local = json!({"bootstrap": {"initdb": ["data-checksums"]}});
    });
    backed_up(builder).await
}

/// Runs `work`, and returns the least free megabytes of that time, too.
async fn least_free<T>(disk: &Path, work: impl Future<Output = Result<T>>) -> Result<(T, u64)> {
    let (mut work, mut least) = (std::pin::pin!(work), u64::MAX);
    loop {
        let space = nix::sys::statvfs::statvfs(disk)?;
        least = least.min(space.blocks_available() * space.fragment_size() / MB);
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(10), &mut work).await {
            return Ok((result?, least));
        }
    }
}

/// Nobody has read the table, so the trial sets the hint bits of each page.
#[test]
fn a_trial_needs_no_room_for_the_pages_that_it_reads() {
    disks::enter().expect("a mount namespace");
    cluster_test("trial_unread_table", async {
        let cluster = start().await?;
        let leader = whole(&cluster).await?;
        let table = "CREATE TABLE unread WITH (autovacuum_enabled = off) AS \
            SELECT repeat('x', 1900) FROM generate_series(1, 70000)";
        leader.sql(table).await?;
        back_up(&cluster, Setup::Agents).await?;
        let size = "SELECT sum(pg_database_size(oid)) FROM pg_database";
        let size: u64 = leader.sql(size).await?.parse()?;
        let disk = leader.disk().context("no disk")?;
        disks::fill(&disk, size + (256 + 100) * MB)?;
        let (_, least) = least_free(&disk, cluster.ctl_ok(&["backup", "verify"])).await?;
        ensure!(least >= 256, "only {least} MB were free");
        Ok(())
    });
}

#[test]
fn a_copy_that_waits_for_its_acceptance_gives_way() {
    disks::enter().expect("a mount namespace");
    cluster_test("staged_crowded", async {
        let cluster = start().await?;
        let leader = whole(&cluster).await?;
        leader.sql("CREATE TABLE orders (n int)").await?;
        let time = order(leader, 1).await?;
        order(leader, 2).await?;
        let restore = ["restore", "--to", &time];
        refused(&cluster, &restore, "was not accepted").await?;
        let disk = leader.disk().context("no disk")?;
        let tables = leader.data_dir().with_extension("staged").join("base");
        ensure!(tables.exists());
        let filler = disks::fill(&disk, 200 * MB)?;
        wait::until("the removal of the copy", LIMIT / 4, || async {
            (!tables.exists()).then_some(()).ok_or("no".to_owned())
        })
        .await?;
        std::fs::remove_file(filler)?;
        cluster
            .ctl_ok(&[&restore[..], &["--force"]].concat())
            .await?;
        ensure!(whole(&cluster).await?.sql(ROWS).await? == "1");
        Ok(())
    });
}

/// The query writes more than 1 GB to a temporary file.
#[test]
fn a_query_or_the_script_of_a_clone_does_not_fill_the_disk() {
    disks::enter().expect("a mount namespace");
    cluster_test("recover_crowded", async {
        let cluster = start().await?;
        let leader = whole(&cluster).await?;
        disks::fill(&leader.disk().context("no disk")?, 420 * MB)?;
        let query = "SELECT count(*) FROM generate_series(1, 100000000)";
        std::fs::write(leader.dir.join("after.sql"), query)?;
        let (agent, config) = (cluster.binaries().agent.display(), leader.config.display());
        let recover = format!("TMPDIR=$PWD {agent} recover {config} --into disk/copy");
        let of_clone = "--bootstrap --staging --after $PWD/after.sql";
        for options in [&format!("--query '{query}'"), of_clone] {
            let said = shell(leader, &format!("! {recover} {options}"))?;
            ensure!(said.contains("would fill the disk"), "{said}");
            ensure!(!leader.dir.join("disk/copy/base").exists());
        }
        Ok(())
    });
}
