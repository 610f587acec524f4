//! Backups that were made under the released version, with the owner's own pgBackRest commands.

use super::{END_LIMIT, PRESENT, cluster_with, released};
use anyhow::{Result, ensure};
use chaos_tests::backups::archive_all;
use chaos_tests::procedures::{restorable, shell, whole};
use chaos_tests::{Cluster, cluster_test};
use nix::sys::signal::Signal;

const ROWS: &str = "SELECT string_agg(n::text, ',' ORDER BY n) FROM orders";

/// Inserts a row, and returns a time after its commit.
async fn order(cluster: &Cluster, n: u32) -> Result<String> {
    let leader = whole(cluster).await?;
    leader
        .sql(&format!("INSERT INTO orders VALUES ({n})"))
        .await?;
    leader.sql("SELECT now()").await
}

/// A cluster of the released version with a backup, and after it the orders 1 and 2 on two timelines.
async fn with_history() -> Result<Cluster> {
    let builder = cluster_with(&released(), &[0, 1])?.members(2).etcds(1);
    let cluster = restorable(builder).await?;
    let leader = whole(&cluster).await?;
    leader.sql("CREATE TABLE orders (n int)").await?;
    order(&cluster, 1).await?;
    archive_all(leader).await?;
    cluster.ctl_ok(&["switchover", "--force"]).await?;
    order(&cluster, 2).await?;
    Ok(cluster)
}

async fn upgrade(cluster: &Cluster) -> Result<()> {
    archive_all(whole(cluster).await?).await?;
    for member in cluster.members() {
        member.signal_agent(Signal::SIGKILL)?;
        ensure!(member.wait_agent(END_LIMIT), "the agent has not ended");
        member.exchange(PRESENT)?;
        member.start()?;
        whole(cluster).await?;
    }
    Ok(())
}

/// Recovers from the repository alone, and then restores the cluster.
async fn restores(cluster: &Cluster, to: &str, rows: &str) -> Result<()> {
    let member = cluster.member(0)?;
    let (agent, config) = (cluster.binaries().agent.display(), member.config.display());
    let from = cluster.dir().join("backups/repo");
    let options = format!("--from {} --stanza garden --to '{to}'", from.display());
    let printed = shell(
        member,
        &format!("TMPDIR=$PWD {agent} recover {config} --into copy {options} --query \"{ROWS}\""),
    )?;
    ensure!(printed.lines().any(|line| line == rows), "{printed}");

    cluster.ctl_ok(&["restore", "--to", to, "--force"]).await?;
    whole(cluster).await?;
    for member in cluster.members() {
        member.sql_until(ROWS, rows).await?;
    }
    Ok(())
}

#[test]
fn a_backup_and_its_archive_restore_whole() {
    cluster_test("backup_across_versions", async {
        let cluster = with_history().await?;
        upgrade(&cluster).await?;
        restores(&cluster, "latest", "1,2").await
    });
}

#[test]
fn what_a_released_restore_has_given_up_can_be_restored() {
    cluster_test("restore_across_versions", async {
        let cluster = with_history().await?;
        let kept = order(&cluster, 3).await?;
        let given_up = order(&cluster, 4).await?;
        order(&cluster, 5).await?;
        let (member, ctl) = (cluster.member(0)?, cluster.dir().join("gardenctl"));
        std::fs::copy(released().join("gardenctl"), &ctl)?;
        let restore = format!(
            "{} -c {} restore --force",
            ctl.display(),
            member.config.display()
        );
        shell(
            member,
            &format!("{restore} --to '{kept}' && {restore} --finish"),
        )?;
        order(&cluster, 6).await?;
        upgrade(&cluster).await?;
        restores(&cluster, &given_up, "1,2,3,4").await
    });
}
