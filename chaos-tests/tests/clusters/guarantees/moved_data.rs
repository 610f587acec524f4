//! An operator moves a data directory, and leaves a symbolic link at its path.

use super::quorum;
use crate::disks::{shell, until};
use crate::networked::{Fixture, scene};
use anyhow::{Context, Result, ensure};
use chaos_tests::{Fault, process};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

const MOVE: &str = "mv data larger; ln -s larger data";

/// Asynchronous commits show a second primary, and a silent leader is replaced soon.
fn impatient() -> Value {
    json!({ "garden": { "patience": "3s" } })
}

impl Fixture {
    /// Runs `script` in pause, while these members' servers are stopped with `pg_ctl`.
    async fn move_in_pause(&self, members: &[usize], script: &str) -> Result<()> {
        self.cluster.ctl_ok(&["pause", "--wait"]).await?;
        for index in members {
            let member = self.member(*index)?;
            self.cluster.pg_ctl(member, &["stop"])?;
            shell(member, script)?;
            self.cluster.pg_ctl(member, &["start"])?;
        }
        self.cluster.led_by(0).await?;
        self.cluster.ctl_ok(&["resume", "--wait"]).await?;
        self.cluster.led_by(0).await?;
        self.writes_on(&[0]).await
    }

    async fn isolated_leader_stops(self) -> Result<()> {
        self.cut_off(0)?;
        self.writes_on(&[1]).await?;
        self.one_primary()
    }
}

#[test]
fn moved_standbys_can_be_promoted() {
    scene(3, quorum(), async |scene| {
        scene.move_in_pause(&[1, 2], MOVE).await?;
        scene.lists("node2,node3").await?;
        scene.member(0)?.lose()?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_restarted_agent_finds_its_guardian_after_the_link_was_changed() {
    scene(2, impatient(), async |scene| {
        let leader = scene.member(0)?;
        scene.move_in_pause(&[0], MOVE).await?;
        let again = "mv larger largest; ln -sfn largest data";
        scene.move_in_pause(&[0], again).await?;
        let logged = leader.log_bytes();
        Fault::KillAgent(0).inject(&scene.cluster)?;
        leader.start()?;
        scene.cluster.led_by(0).await?;
        let log = leader.log_since(logged);
        ensure!(
            !log.contains("guardian: guarding /"),
            "a second guardian: {log}"
        );
        scene.isolated_leader_stops().await
    });
}

#[test]
fn a_primary_whose_directory_was_renamed_dies_with_its_guardian() {
    scene(2, impatient(), async |scene| {
        let leader = scene.member(0)?;
        // A server that is not the guardian's child gets no signal from the kernel.
        scene.move_in_pause(&[0], "").await?;
        let postmaster = leader.postmaster().context("a postmaster")?;
        shell(leader, MOVE)?;
        leader.logs("/larger").await?;
        let guardian = leader.guardian().context("a guardian")?;
        Fault::KillAgent(0).inject(&scene.cluster)?;
        kill(Pid::from_raw(guardian), Signal::SIGKILL)?;
        until("the end of PostgreSQL", || !process::alive(postmaster)).await
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_moved_primary_stops_when_it_is_isolated() {
        scene(2, impatient(), async |scene| {
            scene.move_in_pause(&[0], MOVE).await?;
            scene.isolated_leader_stops().await
        });
    }
}
