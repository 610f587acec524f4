//! Data directories that go back in time.

use super::{quorum, synchronous};
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::{Member, process, session, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

/// Longer than the takeover wait of the longest lease.
const ELECTION: Duration = Duration::from_secs(20);

fn strict() -> Value {
    json!({ "synchronous_mode": true, "synchronous_mode_strict": true })
}

/// Copies the data directory while PostgreSQL is suspended, which is as consistent as a snapshot of the disk.
fn snapshot(member: &Member) -> Result<()> {
    let signal_all = |signal| {
        for pid in process::below(&member.data_dir()) {
            // A backend may have exited already.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    };
    signal_all(Signal::SIGSTOP);
    let copy = member.dir.join("snapshot");
    let copied = Command::new("cp")
        .arg("-a")
        .arg(member.data_dir())
        .arg(&copy)
        .status();
    signal_all(Signal::SIGCONT);
    ensure!(copied?.success(), "cannot copy the data of {}", member.name);
    Ok(std::fs::remove_file(copy.join("postmaster.pid"))?)
}

/// PostgreSQL must be down.
fn revert(member: &Member) -> Result<()> {
    std::fs::rename(member.data_dir(), member.dir.join("replaced"))?;
    Ok(std::fs::rename(
        member.dir.join("snapshot"),
        member.data_dir(),
    )?)
}

impl Fixture {
    /// Commits a table with so many rows on node1, and waits until the leader has published a later position.
    async fn migrate(&self, rows: u32) -> Result<()> {
        let leader = self.member(0)?;
        let client = session::client(leader.postgres_port).await?;
        client
            .batch_execute(&format!(
                "CREATE TABLE migrated AS SELECT generate_series(1, {rows})"
            ))
            .await?;
        self.writes_on(&[0]).await?;
        let written: u64 = leader
            .sql("SELECT pg_current_wal_lsn() - '0/0'")
            .await?
            .parse()?;
        let is_later = |status: &Value| status["optime"].as_u64() > Some(written);
        self.cluster
            .key_until("status", "a later position", is_later)
            .await?;
        Ok(())
    }

    /// Checks that an election promotes no member.
    async fn has_no_leader(&self) -> Result<()> {
        tokio::time::sleep(ELECTION).await;
        let reserved = self.cluster.key("timeline").await?;
        ensure!(reserved.is_none(), "a member was promoted: {reserved:?}");
        Ok(())
    }

    /// Waits until `gardenctl explain` prints this text.
    async fn explains(&self, text: &str) -> Result<()> {
        wait::until(text, NOTICED, || async {
            let (_, printed) = self
                .cluster
                .ctl(&["explain"])
                .await
                .map_err(|error| error.to_string())?;
            printed.contains(text).then_some(()).ok_or(printed)
        })
        .await
    }

    /// Pauses the cluster, and reverts node1 to before a migration. Only its agent runs afterwards.
    async fn revert_leader_in_pause(&self) -> Result<()> {
        let leader = self.member(0)?;
        self.cluster.ctl_ok(&["pause", "--wait"]).await?;
        snapshot(leader)?;
        self.migrate(50_000).await?;
        leader.lose()?;
        revert(leader)?;
        leader.start()?;
        leader.logs("PostgreSQL is not running").await
    }

    async fn restart_gives_a_standby(&self) -> Result<()> {
        let (_, printed) = self
            .cluster
            .ctl(&["restart", chaos_tests::template::SCOPE, "node1", "--force"])
            .await?;
        ensure!(printed.contains("its data is older"), "{printed}");
        self.member(0)?
            .sql_until("SELECT pg_is_in_recovery()", "t")
            .await
    }

    /// Fails over to node1 once it reports its older data, and checks that all members end without the migration.
    async fn keep_older_data(&self) -> Result<()> {
        self.explains("Start a member that has all commits").await?;
        self.cluster
            .ctl_ok(&["failover", "--candidate", "node1", "--force"])
            .await?;
        self.writes_on(&[0]).await?;
        for member in self.cluster.members() {
            member
                .sql_until("SELECT to_regclass('migrated') IS NULL", "t")
                .await?;
        }
        Ok(())
    }
}

/// The leader and its synchronous standbys fail together, and the standbys return first, from snapshots.
async fn reverted_standbys_wait(scene: Fixture) -> Result<()> {
    scene
        .cluster
        .members()
        .iter()
        .skip(1)
        .try_for_each(snapshot)?;
    scene.migrate(1).await?;
    // A slow snapshot may have changed the synchronous standby.
    let settled = scene.cluster.settle(NOTICED).await?;
    let standbys = settled.synchronous.as_slice();
    scene.power_cut(&[&[0], standbys].concat())?;
    for standby in standbys {
        revert(scene.member(*standby)?)?;
        scene.member(*standby)?.start()?;
    }
    scene.has_no_leader().await?;
    scene.explains("Acknowledged commits may be lost").await?;
    scene.member(0)?.start()?;
    scene.recovers_without_loss().await
}

#[test]
fn a_reverted_synchronous_standby_is_not_elected_beside_a_complete_one() {
    scene(3, synchronous(), reverted_standbys_wait);
}

#[test]
fn reverted_voters_do_not_elect_each_other() {
    scene(3, quorum(), async |scene| {
        scene.lists("node2,node3").await?;
        reverted_standbys_wait(scene).await
    });
}

#[test]
fn a_reverted_standby_that_is_catching_up_is_not_elected() {
    scene(2, strict(), async |scene| {
        let (leader, standby) = (scene.member(0)?, scene.member(1)?);
        snapshot(standby)?;
        leader.sql("SELECT pg_switch_wal()").await?;
        scene.writes_on(&[0]).await?;
        let name = leader
            .sql("SELECT pg_walfile_name(pg_switch_wal())")
            .await?;
        scene.migrate(1).await?;
        standby.lose()?;
        revert(standby)?;
        // The WAL sender hangs when it opens this segment, as if the link were slow.
        let segment = leader.data_dir().join("pg_wal").join(name);
        let kept = leader.dir.join("segment");
        std::fs::rename(&segment, &kept)?;
        nix::unistd::mkfifo(&segment, nix::sys::stat::Mode::from_bits_truncate(0o644))?;
        standby.start()?;
        leader
            .sql_until(
                "SELECT state FROM pg_stat_replication WHERE flush_lsn IS NOT NULL",
                "catchup",
            )
            .await?;
        // The leader publishes its status meanwhile.
        scene.does_not_lead(1, Duration::from_secs(12)).await?;
        leader.lose()?;
        std::fs::rename(&kept, &segment)?;
        scene.has_no_leader().await?;
        leader.start()?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn after_all_members_were_reverted_one_command_accepts_the_loss() {
    scene(2, synchronous(), async |scene| {
        let members = scene.cluster.members();
        members.iter().rev().try_for_each(snapshot)?;
        scene.migrate(1).await?;
        scene.power_cut(&[0, 1])?;
        members.iter().try_for_each(revert)?;
        members.iter().try_for_each(Member::start)?;
        scene.has_no_leader().await?;
        scene.keep_older_data().await
    });
}

#[test]
fn an_operator_keeps_the_data_of_a_primary_that_was_reverted_in_pause() {
    scene(2, strict(), async |scene| {
        scene.revert_leader_in_pause().await?;
        scene.restart_gives_a_standby().await?;
        scene.keep_older_data().await
    });
}

#[test]
fn a_primary_that_was_reverted_in_pause_does_not_replay_the_archive() {
    scene(2, super::divergence::with_archive(), async |scene| {
        let leader = scene.member(0)?;
        scene.cluster.ctl_ok(&["pause", "--wait"]).await?;
        snapshot(leader)?;
        scene.migrate(1).await?;
        // A clean shutdown archives all WAL.
        scene.cluster.pg_ctl(leader, &["stop"])?;
        leader.logs("PAUSE: PostgreSQL is not running").await?;
        revert(leader)?;
        scene.restart_gives_a_standby().await?;
        scene.keep_older_data().await
    });
}

#[test]
fn an_asynchronous_primary_does_not_restart_on_older_data_either() {
    scene(2, json!({}), async |scene| {
        let leader = scene.member(0)?;
        scene.cluster.ctl_ok(&["pause", "--wait"]).await?;
        snapshot(leader)?;
        scene.writes_on(&[0]).await?;
        scene.cluster.pg_ctl(leader, &["stop"])?;
        scene
            .cluster
            .key_until("leader", "no leader", Value::is_null)
            .await?;
        revert(leader)?;
        scene.restart_gives_a_standby().await?;
        scene.explains("lacks a part of that WAL").await?;
        scene.cluster.ctl_ok(&["resume"]).await?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn a_reverted_primary_that_is_started_by_hand_is_stopped() {
    scene(2, synchronous(), async |scene| {
        let (old, new) = (scene.member(0)?, scene.member(1)?);
        scene.revert_leader_in_pause().await?;
        scene.cluster.pg_ctl(old, &["start", "--no-wait"])?;
        old.logs("lacks a part of that WAL").await?;
        wait::until("the stop", NOTICED, || async {
            old.postmaster()
                .is_none()
                .then_some(())
                .ok_or("it runs".to_owned())
        })
        .await?;
        scene.does_not_lead(0, Duration::from_secs(5)).await?;
        scene
            .cluster
            .ctl_ok(&["resume", "--old-primary-is-down"])
            .await?;
        scene.writes_on(&[1]).await?;
        new.sql_until("SELECT count(*) FROM migrated", "50000")
            .await?;
        scene.explains("has run as a primary on older data").await?;
        scene
            .cluster
            .ctl_ok(&["reinit", chaos_tests::template::SCOPE, "node1", "--force"])
            .await?;
        old.sql_until("SELECT count(*) FROM migrated", "50000")
            .await
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_primary_that_is_reverted_in_pause_does_not_restart_as_a_primary() {
        scene(2, synchronous(), async |scene| {
            scene.revert_leader_in_pause().await?;
            scene.restart_gives_a_standby().await?;
            scene.cluster.ctl_ok(&["resume"]).await?;
            scene.recovers_without_loss().await
        });
    }
}
