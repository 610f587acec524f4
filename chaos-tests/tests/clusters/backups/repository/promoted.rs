//! A cluster that may replace the writer gives up no WAL before its `take-over`.

use super::{archives, builder, reads, set};
use anyhow::{Result, ensure};
use chaos_tests::backups::{
    self, await_backups, backed_up, files, has_wal, new_directory, repository, state_until,
};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::sites::Sites;
use chaos_tests::{Cluster, Member, cluster_test};
use serde_json::json;
use std::path::{Path, PathBuf};

const ORDERS: &str = "CREATE TABLE orders AS SELECT 1 AS n";

const SWITCH: &str = "SELECT pg_create_restore_point('test'), pg_switch_wal()";

/// Two sites with one repository, which has a backup and the first order.
async fn sites() -> Result<(Sites, PathBuf)> {
    let builder = builder(2)?.configure(|settings| {
        let parameters = json!({"archive_mode": "on", "wal_keep_size": "32MB"});
        settings.local = json!({"postgresql": {"parameters": parameters}});
    });
    let sites = Sites::start(builder).await?;
    let swap = sites.settle().await?;
    let dir = new_directory(&swap.from.cluster, "repository")?;
    let backup = json!({"repository": dir, "verify": "off"});
    set(&swap.from.cluster, backup.clone()).await?;
    await_backups(&swap.from.cluster, 1).await?;
    set(&swap.to.cluster, backup).await?;
    reads(swap.standby_leader).await?;
    swap.primary.sql(ORDERS).await?;
    archives(swap.primary, &dir).await?;
    has_orders(&swap.to.cluster, 1).await?;
    Ok((sites, dir))
}

async fn has_orders(cluster: &Cluster, count: u32) -> Result<()> {
    for member in cluster.members() {
        let orders = "SELECT count(*) FROM orders";
        member.sql_until(orders, &count.to_string()).await?;
    }
    Ok(())
}

/// Adds the orders 8 and 9 on a reader, and waits until the gate has judged their WAL. Returns a time between the two.
async fn order_while_reading(cluster: &Cluster) -> Result<String> {
    let leader = whole(cluster).await?;
    let is_settled =
        |state: &serde_json::Value| state["leads"] == true && state["access"]["reads"].is_object();
    state_until(leader, "a claim", is_settled).await?;
    leader.sql("INSERT INTO orders VALUES (8)").await?;
    let time = leader.sql("SELECT now()").await?;
    leader.sql("INSERT INTO orders VALUES (9)").await?;
    let segment = leader
        .sql("SELECT pg_walfile_name(pg_switch_wal())")
        .await?;
    let is_judged = format!(
        "SELECT last_archived_wal >= '{segment}' OR last_failed_time > '{time}' FROM pg_stat_archiver"
    );
    leader.sql_until(&is_judged, "t").await?;
    Ok(time)
}

/// Makes each member recycle all WAL that nothing keeps.
async fn recycle(cluster: &Cluster) -> Result<()> {
    let leader = whole(cluster).await?;
    for _ in 0..4 {
        leader.sql(SWITCH).await?;
        for member in cluster.members() {
            member.sql("CHECKPOINT").await?;
        }
    }
    Ok(())
}

async fn takes_over_and_restores(
    cluster: &Cluster,
    dir: &Path,
    time: &str,
    rows: &str,
) -> Result<()> {
    cluster.ctl_ok(&["backup", "take-over", "--force"]).await?;
    let leader = whole(cluster).await?;
    archives(leader, dir).await?;
    let query = "SELECT 'rows=' || string_agg(n::text, ',' ORDER BY n) || '.' FROM orders";
    let (agent, from) = (cluster.binaries().agent.display(), dir.display());
    // The backup that follows the take-over is too late for this time.
    let is_whole = |state: &serde_json::Value| {
        state["backups"].as_array().is_some_and(|all| all.len() > 1) && state["gap"].is_null()
    };
    let waited = state_until(leader, "an archive without a gap", is_whole).await;
    let recover = format!(
        "{agent} recover patroni.yml --from {from} --to '{time}' --into $PWD/copy --query \"{query}\""
    );
    let printed = shell(leader, &recover)?;
    ensure!(
        printed.contains(&format!("rows={rows}.")),
        "expected {rows}: {printed}"
    );
    waited.map(drop)
}

fn lose(cluster: &Cluster) -> Result<()> {
    cluster.members().iter().try_for_each(Member::lose)
}

#[test]
fn a_time_before_the_take_over_restores_although_the_lost_site_was_behind_with_its_archive() {
    cluster_test("promoted_behind", async {
        let (sites, dir) = sites().await?;
        let swap = sites.settle().await?;
        let (first, second) = (&swap.from.cluster, &swap.to.cluster);
        let failing = "ALTER SYSTEM SET archive_command = 'false'";
        swap.primary.sql(failing).await?;
        swap.primary.sql("SELECT pg_reload_conf()").await?;
        swap.primary
            .sql_until("SHOW archive_command", "false")
            .await?;
        swap.primary.sql("INSERT INTO orders VALUES (2)").await?;
        let owed = "SELECT pg_walfile_name(pg_switch_wal())";
        let owed = swap.primary.sql(owed).await?;
        swap.primary.sql("INSERT INTO orders VALUES (3)").await?;
        has_orders(second, 3).await?;
        lose(first)?;
        ensure!(!has_wal(&dir, &owed));

        let said = second.ctl_ok(&["promote-cluster", "--force"]).await?;
        let time = order_while_reading(second).await?;
        let is_copied = format!("test -f data.garden/unarchived/{owed}");
        let leader = whole(second).await?;
        chaos_tests::wait::until("a copy of the owed segment", backups::LIMIT, || async {
            shell(leader, &is_copied).map_err(|error| error.to_string())
        })
        .await?;
        recycle(second).await?;
        takes_over_and_restores(second, &dir, &time, "1,2,3,8").await?;
        ensure!(said.contains("keeps its WAL"), "{said}");
        Ok(())
    });
}

#[test]
fn a_time_before_the_take_over_restores_after_a_promotion_by_the_configuration_and_a_switchover() {
    cluster_test("promoted_edited", async {
        let (sites, dir) = sites().await?;
        let swap = sites.settle().await?;
        let second = &swap.to.cluster;
        lose(&swap.from.cluster)?;
        second.patch(json!({"standby_cluster": null})).await?;
        let time = order_while_reading(second).await?;
        second.ctl_ok(&["switchover", "--force"]).await?;
        reads(whole(second).await?).await?;
        takes_over_and_restores(second, &dir, &time, "1,8").await
    });
}

#[test]
fn a_time_before_the_take_over_restores_in_a_cluster_from_a_backup() {
    cluster_test("promoted_restored", async {
        let original = backed_up(builder(1)?).await?;
        let (first, dir) = (whole(&original).await?, repository(&original));
        first.sql(ORDERS).await?;
        archives(first, &dir).await?;
        lose(&original)?;
        let copy = builder(1)?.prepare()?;
        let method = json!({"bootstrap": {"method": "backup"}});
        copy.member(0)?.edit(&method)?;
        backups::start_with(&copy, &json!({"repository": dir, "verify": "off"})).await?;
        let time = order_while_reading(&copy).await?;
        recycle(&copy).await?;
        takes_over_and_restores(&copy, &dir, &time, "1,8").await
    });
}

#[test]
fn a_rehearsal_is_warned_of_and_leaves_the_repository_alone() {
    cluster_test("promoted_rehearsal", async {
        let (sites, dir) = sites().await?;
        let swap = sites.settle().await?;
        let second = &swap.to.cluster;
        let pg_rewind = json!({"postgresql": {"use_pg_rewind": true}});
        second.patch(pg_rewind).await?;
        second.ctl_ok(&["promote-cluster", "--force"]).await?;
        order_while_reading(second).await?;
        let is_warned = |state: &serde_json::Value| state["archiving_fails_since"].is_number();
        state_until(whole(second).await?, "a warning", is_warned).await?;
        let demote = ["demote-cluster", "--force"].into_iter();
        let demote = Vec::from_iter(demote.chain(swap.from.address.split(' ')));
        second.ctl_ok(&demote).await?;
        swap.primary.sql("INSERT INTO orders VALUES (2)").await?;
        has_orders(second, 2).await?;
        archives(swap.primary, &dir).await?;
        let timeline = swap
            .primary
            .sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)");
        let later = format!("{:08X}", u32::from_str_radix(&timeline.await?, 16)? + 1);
        let is_foreign = |file: &PathBuf| {
            let name = file.file_name().unwrap_or_default();
            name.to_string_lossy().starts_with(&later)
        };
        ensure!(!files(&dir.join("archive")).iter().any(is_foreign));
        Ok(())
    });
}
