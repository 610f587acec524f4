//! `gardenctl restore` follows the cluster's own history, to the right end.

use super::{ROWS, Setup, archive, back_up, lose, order, refused, start, stray};
use anyhow::{Context, Result, ensure};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Cluster, cluster_test, wait};

/// Makes a copy without accepting it. Returns its rows, and what the command has printed.
async fn look(cluster: &Cluster, options: &[&str]) -> Result<(String, String)> {
    let args = [&["restore", "--to"], options].concat();
    let printed = refused(cluster, &args, "was not accepted").await?;
    let psql = printed.lines().find_map(|line| line.split_once("user: "));
    let (psql, bin) = (psql.context("no psql")?.1, &cluster.binaries().postgres);
    let command = format!("{}/{psql} -Atc \"{ROWS}\"", bin.display());
    let rows = shell(whole(cluster).await?, &command)?;
    Ok((rows.trim().to_owned(), printed))
}

async fn shows(cluster: &Cluster, options: &[&str], expected: &str) -> Result<String> {
    let (rows, printed) = look(cluster, options).await?;
    ensure!(
        rows == expected,
        "{options:?} gives {rows}, not {expected}: {printed}"
    );
    Ok(printed)
}

async fn restore(cluster: &Cluster, time: &str, expected: &str) -> Result<()> {
    let printed = cluster
        .ctl_ok(&["restore", "--to", time, "--force"])
        .await?;
    let rows = whole(cluster).await?.sql(ROWS).await?;
    ensure!(rows == expected, "{rows} instead of {expected}: {printed}");
    cluster
        .ctl_ok(&["restore", "--finish", "--force"])
        .await
        .map(drop)
}

async fn beside_a_staging_copy(setup: Setup) -> Result<()> {
    let cluster = start(setup, 1).await?;
    let leader = whole(&cluster).await?;
    order(leader, 1).await?;
    stray(&cluster).await?;
    let time = order(leader, 2).await?;
    order(leader, 3).await?;
    let printed = shows(&cluster, &["latest"], "1,2,3").await?;
    ensure!(printed.contains("also has timeline 2"), "{printed}");
    shows(&cluster, &["latest", "--timeline", "2"], "99").await?;
    refused(
        &cluster,
        &["restore", "--to", "latest", "--timeline", "9"],
        "no timeline 9",
    )
    .await?;
    restore(&cluster, &time, "1,2").await?;
    // The number below the restored timeline is now that of the staging copy.
    let later = order(leader, 4).await?;
    shows(&cluster, &[&later], "1,2,4").await.map(drop)
}

#[test]
fn the_agents_backups_are_not_restored_along_a_staging_copy() {
    cluster_test("stray_agents", beside_a_staging_copy(Setup::Agents));
}

/// Each time gives the rows that the cluster had then, although the newest backup is of an abandoned branch.
async fn through_a_failover_and_two_restores(setup: Setup) -> Result<()> {
    let cluster = start(setup, 2).await?;
    let old = whole(&cluster).await?;
    let before_failover = order(old, 1).await?;
    old.lose()?;
    let new = cluster
        .members()
        .iter()
        .find(|member| member.name != old.name);
    let new = new.context("a standby")?;
    wait::until("a new primary", BOOTSTRAP_LIMIT, || async {
        (new.check("/primary").await == Some(200))
            .then_some(())
            .ok_or("none".to_owned())
    })
    .await?;
    old.start()?;
    let after_failover = order(whole(&cluster).await?, 2).await?;
    order(new, 3).await?;
    back_up(&cluster, setup).await?;
    let abandoned = order(new, 4).await?;
    shows(&cluster, &[&before_failover], "1").await?;
    restore(&cluster, &after_failover, "1,2").await?;
    let restored = order(whole(&cluster).await?, 5).await?;
    shows(&cluster, &["latest"], "1,2,5").await?;
    restore(&cluster, &abandoned, "1,2,3,4").await?;
    order(whole(&cluster).await?, 6).await?;
    shows(&cluster, &[&restored], "1,2,5").await?;
    shows(&cluster, &[&before_failover], "1").await?;
    shows(&cluster, &["latest"], "1,2,3,4,6").await.map(drop)
}

#[test]
fn the_owners_backups_give_the_rows_of_each_time() {
    cluster_test(
        "branches_owner",
        through_a_failover_and_two_restores(Setup::Owner),
    );
}

#[test]
fn the_agents_backups_give_the_rows_of_each_time() {
    cluster_test(
        "branches_agents",
        through_a_failover_and_two_restores(Setup::Agents),
    );
}

/// PostgreSQL lists the switchover in the restored timeline's history, although recovery has stopped before it.
#[test]
fn a_restore_to_before_a_switchover_abandons_all_that_lay_between() {
    cluster_test("before_switchover", async {
        let cluster = start(Setup::Agents, 2).await?;
        let leader = whole(&cluster).await?;
        let time = order(leader, 1).await?;
        order(leader, 2).await?;
        back_up(&cluster, Setup::Agents).await?;
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        whole(&cluster).await?;
        restore(&cluster, &time, "1").await?;
        order(whole(&cluster).await?, 3).await?;
        shows(&cluster, &["latest"], "1,3").await.map(drop)
    });
}

#[test]
fn a_gap_is_refused_with_the_last_time_until_it_is_accepted() {
    cluster_test("restore_gap", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        let early = ["restore", "--to", "2001-01-01 00:00Z", "--dry-run"];
        refused(
            &cluster,
            &early,
            "the earliest time that can be restored is 2",
        )
        .await?;
        order(leader, 1).await?;
        archive(leader).await?;
        order(leader, 2).await?;
        lose(&cluster, &archive(leader).await?)?;
        let time = order(leader, 3).await?;
        for target in ["latest", &time] {
            let args = ["restore", "--to", target, "--force"];
            let printed = refused(&cluster, &args, "has a gap").await?;
            ensure!(
                printed.contains("nothing after 2") && printed.contains("--accept-short"),
                "{printed}"
            );
            ensure!(!leader.dir.join("data.staged").exists());
            let printed = shows(&cluster, &[target, "--accept-short"], "1").await?;
            ensure!(
                printed.contains("Warning: the archive has a gap"),
                "{printed}"
            );
        }
        ensure!(leader.sql(ROWS).await? == "1,2,3");
        Ok(())
    });
}

#[test]
fn the_latest_commits_are_given_up_only_on_request() {
    cluster_test("restore_unarchived", async {
        let cluster = start(Setup::Owner, 1).await?;
        let leader = whole(&cluster).await?;
        order(leader, 1).await?;
        archive(leader).await?;
        leader
            .sql("ALTER SYSTEM SET archive_command = 'false'")
            .await?;
        leader.sql("SELECT pg_reload_conf()").await?;
        leader.sql_until("SHOW archive_command", "false").await?;
        order(leader, 2).await?;
        let args = ["restore", "--to", "latest", "--force"];
        refused(&cluster, &args, "add --accept-short").await?;
        ensure!(leader.sql(ROWS).await? == "1,2");
        shows(&cluster, &["latest", "--accept-short"], "1").await?;

        leader.sql("ALTER SYSTEM RESET archive_command").await?;
        leader.sql("SELECT pg_reload_conf()").await?;
        archive(leader).await?;
        restore(&cluster, "latest", "1,2").await
    });
}

mod quick {
    use super::*;

    #[test]
    fn the_owners_backups_are_not_restored_along_a_staging_copy() {
        cluster_test("stray_owner", beside_a_staging_copy(Setup::Owner));
    }
}
