//! Unlogged tables keep their rows across a clean stop, unless the timeline may have been continued before.

use super::{parameters, prepared, shell, start};
use anyhow::{Result, ensure};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Cluster, cluster_test};
use serde_json::json;

/// Fills an unlogged table on node1, and stops the cluster as the manual says. Returns the timeline.
async fn fill_and_stop(cluster: &Cluster) -> Result<u64> {
    let fill = "DROP TABLE IF EXISTS cache; CREATE UNLOGGED TABLE cache AS SELECT 1";
    cluster.member(0)?.sql(fill).await?;
    let timeline = cluster.settle(BOOTSTRAP_LIMIT).await?.timeline;
    for member in cluster.members().iter().rev() {
        member.stop_agent()?;
    }
    cluster.etcds().iter().try_for_each(|etcd| etcd.stop())?;
    Ok(timeline)
}

/// Starts the cluster, and returns the timeline and the number of rows.
async fn start_again(cluster: &Cluster) -> Result<(u64, String)> {
    let leader = cluster.member(0)?;
    leader.start()?;
    cluster.start_etcd().await?;
    leader.sql_until("SELECT pg_is_in_recovery()", "f").await?;
    for standby in cluster.members().iter().skip(1) {
        standby.start()?;
    }
    let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
    ensure!(settled.leader == 0, "{settled:?}");
    let rows = leader.sql("SELECT count(*) FROM cache").await?;
    Ok((settled.timeline, rows))
}

/// Removes what a reboot would.
fn lose_memory() -> Result<()> {
    for entry in std::fs::read_dir("/dev/shm")? {
        let path = entry?.path();
        if path.to_string_lossy().contains("garden-stopped-") {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[test]
fn a_single_member_keeps_them_across_a_reboot() {
    cluster_test("unlogged_single", async {
        let cluster = prepared(1, json!({"archive_mode": "off"}))?;
        start(&cluster).await?;
        let timeline = fill_and_stop(&cluster).await?;
        lose_memory()?;
        ensure!(start_again(&cluster).await? == (timeline, "1".into()));
        Ok(())
    });
}

#[test]
fn three_members_without_an_archive_keep_them_until_a_reboot() {
    cluster_test("unlogged_three", async {
        let cluster = prepared(3, json!({"archive_mode": "off"}))?;
        start(&cluster).await?;
        let quorum = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
        cluster.patch(quorum).await?;
        let timeline = fill_and_stop(&cluster).await?;
        ensure!(start_again(&cluster).await? == (timeline, "1".into()));
        fill_and_stop(&cluster).await?;
        lose_memory()?;
        ensure!(start_again(&cluster).await? == (timeline + 1, "0".into()));
        Ok(())
    });
}

#[test]
fn the_archive_tells_a_reboot_from_a_return_to_snapshots() {
    cluster_test("unlogged_archive", async {
        let cluster = prepared(2, json!({"archive_mode": "on"}))?;
        let leader = cluster.member(0)?;
        shell(&leader.dir, "mkdir archive")?;
        let archive = leader.dir.join("archive").display().to_string();
        let store = format!("test ! -e {archive}/%f && cp %p {archive}/%f");
        let restore = format!("cp {archive}/%f %p");
        start(&cluster).await?;
        let mut dynamic = parameters(json!({"archive_command": store}));
        dynamic["postgresql"]["recovery_conf"] = json!({"restore_command": restore});
        cluster.patch(dynamic).await?;
        leader.sql_until("SHOW archive_command", &store).await?;
        let timeline = fill_and_stop(&cluster).await?;
        lose_memory()?;
        let disks = format!(
            "for d in {} {} {}/etcd*/data; do",
            leader.data_dir().display(),
            cluster.member(1)?.data_dir().display(),
            cluster.dir().display()
        );
        shell(&leader.dir, &format!("{disks} cp -a $d $d.old; done"))?;
        ensure!(start_again(&cluster).await? == (timeline, "1".into()));

        fill_and_stop(&cluster).await?;
        shell(
            &leader.dir,
            &format!("{disks} rm -r $d; mv $d.old $d; done"),
        )?;
        ensure!(start_again(&cluster).await? == (timeline + 1, "0".into()));
        Ok(())
    });
}
