//! Members whose data directory is a base backup without its WAL. They are consistent only after they have streamed.

use super::synchronous;
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::ports;

/// Stops this member, and replaces its data by a backup of node1.
fn fill_from_backup(scene: &Fixture, index: usize) -> Result<()> {
    let (member, port) = (scene.member(index)?, scene.member(0)?.postgres_port);
    member.stop_agent()?;
    std::fs::remove_dir_all(member.data_dir())?;
    let source = format!(
        "host={} port={port} user=replicator password=replicator-secret",
        ports::host(port)
    );
    let options = ["-X", "none", "-R", "-c", "fast", "-d", &source, "-D"].map(Into::into);
    let args = [&options[..], &[member.data_dir().into_os_string()]].concat();
    let (status, printed) = scene.cluster.postgres_program("pg_basebackup", &args)?;
    ensure!(status.success(), "{printed}");
    Ok(())
}

#[test]
fn a_backup_from_before_a_switchover_streams() {
    scene(3, super::quorum(), async |scene| {
        fill_from_backup(&scene, 2)?;
        scene
            .cluster
            .ctl_ok(&["switchover", "--candidate", "node2", "--force"])
            .await?;
        scene.member(2)?.start()?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn a_backup_that_starts_without_a_leader_streams_when_there_is_one() {
    scene(2, synchronous(), async |scene| {
        let (leader, standby) = (scene.member(0)?, scene.member(1)?);
        fill_from_backup(&scene, 1)?;
        leader.stop_agent()?;
        standby.start()?;
        standby.logs("without a leader to follow").await?;
        leader.start()?;
        scene.recovers_without_loss().await
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_backup_without_wal_streams() {
        scene(2, synchronous(), async |scene| {
            fill_from_backup(&scene, 1)?;
            scene.member(1)?.start()?;
            scene.recovers_without_loss().await
        });
    }
}
