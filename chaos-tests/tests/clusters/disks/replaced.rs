//! Another directory appears at the path `data_dir` while the first one is in use. PostgreSQL keeps working in the
//! first, but writes its control file into the second.

use super::{COUNT, ROWS, builder, shell, start_leader, until};
use anyhow::{Context, Result, ensure};
use chaos_tests::template::SCOPE;
use chaos_tests::{Cluster, Member, cluster_test, disks, process};
use serde_json::json;

/// Checks that the directory is neither used nor removed, also by the next agent, and that `reinit` repairs the member.
async fn is_kept_until_reinit(cluster: &Cluster, member: &Member) -> Result<()> {
    let reported = |from| {
        member
            .log_since(from)
            .contains("is kept: changed after an interrupted use")
    };
    until("the report of the replaced directory", || reported(0)).await?;
    member.lose()?;
    let from = member.log_bytes();
    member.start()?;
    until("the next agent's report", || reported(from)).await?;
    ensure!(member.postmaster().is_none(), "the directory was started");
    cluster
        .ctl_ok(&["reinit", SCOPE, &member.name, "--force"])
        .await?;
    member.sql_until(COUNT, ROWS).await
}

async fn is_stopped(postmaster: i32) -> Result<()> {
    until("the stop of the server in the hidden directory", || {
        !process::alive(postmaster)
    })
    .await
}

mod quick {
    use super::*;

    #[test]
    fn a_leader_whose_link_is_pointed_to_an_old_copy_is_replaced() {
        cluster_test("link_to_old_copy", async {
            let cluster = builder(2)?.prepare()?;
            shell(
                cluster.member(0)?,
                "mkdir -m 700 current; ln -s current data",
            )?;
            let leader = start_leader(&cluster).await?;
            leader.stop_agent()?;
            shell(leader, "cp -a current old")?;
            cluster.members().iter().try_for_each(Member::start)?;
            cluster.led_by(0).await?;
            leader.sql("CREATE TABLE later AS SELECT 1").await?;
            let postmaster = leader
                .sql("SELECT split_part(pg_read_file('postmaster.pid'), E'\\n', 1)")
                .await?;
            shell(leader, "ln -s old link; mv -T link data")?;
            is_stopped(postmaster.parse()?).await?;
            cluster.member(1)?.check_until("/primary", 200).await?;
            is_kept_until_reinit(&cluster, leader).await?;
            leader.sql_until("TABLE later", "1").await
        });
    }
}

mod long {
    use super::*;

    /// A cluster whose node2 is stopped, and has its data on a volume that is not mounted.
    async fn without_volume() -> Result<Cluster> {
        let cluster = builder(2)?.disks(true).prepare()?;
        start_leader(&cluster).await?;
        let standby = cluster.member(1)?;
        standby.start()?;
        cluster.led_by(0).await?;
        standby.stop_agent()?;
        disks::unmount(&standby.disk().context("a disk")?)?;
        Ok(cluster)
    }

    #[test]
    fn a_volume_that_is_mounted_over_a_running_standby_is_not_started() {
        cluster_test("late_volume", async {
            let cluster = without_volume().await?;
            let standby = cluster.member(1)?;
            standby.start()?;
            cluster.led_by(0).await?;
            let postmaster = standby.postmaster().context("a postmaster")?;
            disks::mount(&standby.disk().context("a disk")?, None)?;
            is_stopped(postmaster).await?;
            is_kept_until_reinit(&cluster, standby).await
        });
    }

    #[test]
    fn a_volume_that_is_mounted_during_a_clone_is_neither_started_nor_removed() {
        cluster_test("volume_during_clone", async {
            let cluster = without_volume().await?;
            let standby = cluster.member(1)?;
            let rate = |rate| json!({"postgresql": {"basebackup": {"max-rate": rate}}});
            standby.edit(&rate("1M"))?;
            standby.start()?;
            until("the clone", || standby.data_dir().join("base").exists()).await?;
            disks::mount(&standby.disk().context("a disk")?, None)?;
            standby.edit(&rate("1000M"))?;
            is_kept_until_reinit(&cluster, standby).await
        });
    }

    #[test]
    fn a_directory_that_is_exchanged_while_the_agent_is_down_is_not_started() {
        cluster_test("exchanged_directory", async {
            let cluster = builder(2)?.prepare()?;
            start_leader(&cluster).await?;
            let standby = cluster.member(1)?;
            standby.start()?;
            cluster.led_by(0).await?;
            standby.stop_agent()?;
            shell(standby, "cp -a data old")?;
            standby.start()?;
            cluster.led_by(0).await?;
            let postmaster = standby.postmaster().context("a postmaster")?;
            chaos_tests::Fault::KillAgent(1).inject(&cluster)?;
            shell(standby, "mv data current; mv old data")?;
            standby.start()?;
            is_stopped(postmaster).await?;
            is_kept_until_reinit(&cluster, standby).await
        });
    }
}
