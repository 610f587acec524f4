//! `garden.auto_reinit`: members that repair themselves, and members whose data must stay.

use super::steps::suspend;
use crate::networked::{Fixture, scene, scene_with};
use anyhow::{Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::{Member, steps, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

/// The wait of ten minutes is shortened to this, and the day between two automatic reinits to twelve minutes.
const WAIT: Duration = Duration::from_secs(5);

/// The leader keeps little WAL. The wait is the default until [`Fixture::shorten_wait`].
fn little_wal() -> Value {
    let parameters = json!({ "wal_keep_size": "48MB", "min_wal_size": "32MB" });
    json!({
        "garden": { "auto_reinit": true },
        "postgresql": { "use_slots": false, "parameters": parameters },
    })
}

/// A file that no clone brings back.
fn token(member: &Member) -> PathBuf {
    member.data_dir().join("base/token")
}

async fn says(member: &Member, text: &str) -> Result<Value> {
    let fits = |report: &Value| report["reason"].as_str().is_some_and(|r| r.contains(text));
    member.shows("/garden", text, fits).await
}

/// Checks that the member names this obstacle, and has its data well after the wait.
async fn keeps_its_data(member: &Member, obstacle: &str) -> Result<()> {
    let report = says(member, &format!("no automatic reinit: {obstacle}")).await?;
    ensure!(report["cause"] != "reinit-pending", "{report}");
    tokio::time::sleep(2 * WAIT + Duration::from_secs(2)).await;
    ensure!(token(member).exists(), "{} was cloned", member.name);
    Ok(())
}

async fn exists(path: PathBuf, wanted: bool) -> Result<()> {
    wait::until(&path.display().to_string(), 2 * NOTICED, || async {
        (path.exists() == wanted)
            .then_some(())
            .ok_or("unchanged".to_owned())
    })
    .await
}

impl Fixture {
    async fn shorten_wait(&self) -> Result<()> {
        let garden = json!({ "auto_reinit_after": WAIT.as_secs() });
        self.cluster.patch(json!({ "garden": garden })).await
    }

    /// Stops these standbys until node1 has removed the WAL that they need.
    async fn lose_wal(&self, standbys: &[usize]) -> Result<()> {
        let leader = self.member(0)?;
        for standby in standbys {
            self.member(*standby)?.stop_agent()?;
            std::fs::write(token(self.member(*standby)?), "")?;
        }
        let switch = "SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal()";
        for _ in 0..6 {
            leader.sql(switch).await?;
            let end = leader.sql("SELECT pg_current_wal_flush_lsn()").await?;
            let behind =
                format!("SELECT count(*) FROM pg_stat_replication WHERE flush_lsn < '{end}'");
            leader.sql_until(&behind, "0").await?;
        }
        leader.sql("CHECKPOINT").await?;
        for standby in standbys {
            self.member(*standby)?.start()?;
        }
        for standby in standbys {
            says(self.member(*standby)?, "has been removed").await?;
        }
        Ok(())
    }

    /// node1 returns with commits of its own, and its `pg_rewind` hangs when it has begun to copy.
    async fn rewind_hangs(&self) -> Result<()> {
        let old = self.member(0)?;
        let (script, hangs) = (old.dir.join("hanging_rewind"), old.dir.join("hangs"));
        let text = format!(
            "#!/bin/sh\n[ \"$1\" = --help ] && exit\n{}/pg_rewind \"$@\" 2>&1 | while read -r line; do\n\
             echo \"$line\" >&2\ncase $line in *'need to copy'*) touch {}; kill -STOP 0; esac\ndone\n",
            self.cluster.binaries().postgres.display(),
            hangs.display()
        );
        std::fs::write(&script, text)?;
        std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755))?;
        old.edit(&json!({"postgresql": {"bin_name": {"pg_rewind": script}}}))?;
        self.return_diverged().await?;
        exists(hangs, true).await?;
        Ok(std::fs::write(token(old), "")?)
    }

    async fn return_diverged(&self) -> Result<()> {
        let old = self.member(0)?;
        steps::diverge(&self.cluster, 0).await?;
        old.lose()?;
        std::fs::write(token(old), "")?;
        self.writes_on(&[1, 2]).await?;
        old.start()
    }

    async fn is_cloned(&self, index: usize) -> Result<()> {
        let member = self.member(index)?;
        exists(token(member), false).await?;
        let leader = self.member(self.writable().await?)?;
        member.streams_from(leader.postgres_port).await
    }

    /// Waits until `gardenctl` prints this text.
    async fn prints(&self, args: &[&str], text: &str) -> Result<()> {
        wait::until(text, NOTICED, || async {
            let (_, said) = self.cluster.ctl(args).await.map_err(|e| e.to_string())?;
            let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
            said.contains(text).then_some(()).ok_or(said)
        })
        .await
    }
}

#[test]
fn a_standby_whose_wal_is_gone_repairs_itself_once_a_day() {
    scene(3, little_wal(), async |scene| {
        let standby = scene.member(1)?;
        scene.lose_wal(&[1]).await?;
        scene
            .prints(&["explain", "node2"], "automatic reinit in")
            .await?;
        let report = says(standby, "automatic reinit in").await?;
        ensure!(report["cause"] == "reinit-pending", "{report}");
        standby.check_until("/replica", 503).await?;
        scene.shorten_wait().await?;
        scene.is_cloned(1).await?;
        standby.check_until("/replica", 200).await?;
        let why =
            "reinitializing automatically, because WAL that this member needs has been removed";
        scene.prints(&["timeline"], why).await?;

        scene.lose_wal(&[1]).await?;
        keeps_its_data(standby, "this member had one at").await?;
        // The alert `ReplicaNotStreaming` needs these two.
        let is_one = |page: &str, name: &str| {
            page.lines()
                .any(|l| l.starts_with(name) && l.ends_with(" 1"))
        };
        wait::until("the metrics of the alert", NOTICED, || async {
            let page = standby.ask("GET", "/metrics", None).await;
            let page = page.map_err(|e| e.to_string())?.body;
            let fires =
                is_one(&page, "patroni_replica{") && !is_one(&page, "patroni_postgres_streaming{");
            fires.then_some(()).ok_or(page)
        })
        .await
    });
}

#[test]
fn two_members_delete_nothing() {
    scene(2, little_wal(), async |scene| {
        scene.shorten_wait().await?;
        scene.lose_wal(&[1]).await?;
        keeps_its_data(scene.member(1)?, "it needs two other copies").await
    });
}

#[test]
fn two_stuck_standbys_delete_nothing_until_one_is_repaired() {
    scene(3, little_wal(), async |scene| {
        scene.shorten_wait().await?;
        scene.lose_wal(&[1, 2]).await?;
        for standby in [1, 2] {
            keeps_its_data(scene.member(standby)?, "it needs two other copies").await?;
        }
        let reinit = ["reinit", "garden", "node3", "--force"];
        scene.cluster.ctl_ok(&reinit).await?;
        scene.is_cloned(1).await
    });
}

#[test]
fn nothing_is_deleted_in_pause_or_on_a_delayed_standby() {
    scene(3, little_wal(), async |scene| {
        let (cluster, standby) = (&scene.cluster, scene.member(1)?);
        scene.lose_wal(&[1]).await?;
        cluster.patch(json!({ "pause": true })).await?;
        scene.shorten_wait().await?;
        keeps_its_data(standby, "the cluster is paused").await?;

        // Only the job sees this delay.
        let base = standby.data_dir().join("postgresql.base.conf");
        let plain = std::fs::read_to_string(&base)?;
        std::fs::write(&base, format!("{plain}\nrecovery_min_apply_delay = 1\n"))?;
        cluster.patch(json!({ "pause": false })).await?;
        keeps_its_data(
            standby,
            "this standby is delayed by recovery_min_apply_delay (next",
        )
        .await?;

        let delay =
            |delay| json!({"postgresql": {"recovery_conf": {"recovery_min_apply_delay": delay}}});
        standby.reconfigure(&delay("2ms")).await?;
        standby
            .logs("removed; no automatic reinit: this standby is delayed")
            .await?;
        std::fs::write(&base, plain)?;
        keeps_its_data(standby, "this standby is delayed").await?;
        standby.reconfigure(&delay("0")).await?;
        scene.is_cloned(1).await
    });
}

/// node3's key still says that it streams.
#[test]
fn the_job_deletes_nothing_while_the_second_copy_gets_no_wal() {
    scene(3, little_wal(), async |scene| {
        let standby = scene.member(1)?;
        scene.lose_wal(&[1]).await?;
        let receiver = "SELECT pid FROM pg_stat_wal_receiver";
        let receiver = scene.member(2)?.sql(receiver).await?.parse()?;
        suspend(receiver)?;
        scene.shorten_wait().await?;
        standby.logs("reinitializing automatically").await?;
        standby
            .logs("no other standby shows the leader's WAL")
            .await?;
        ensure!(token(standby).exists(), "node2 was cloned");
        kill(Pid::from_raw(receiver), Signal::SIGCONT)?;
        scene.is_cloned(1).await
    });
}

#[test]
fn no_commit_is_lost_if_the_leader_dies_during_the_clone() {
    let mut dynamic = little_wal();
    dynamic["synchronous_mode"] = json!("quorum");
    dynamic["synchronous_mode_strict"] = json!(true);
    scene(3, dynamic, async |scene| {
        let standby = scene.member(1)?;
        let rate = |rate| json!({ "postgresql": { "basebackup": { "max-rate": rate } } });
        standby.edit(&rate("100k"))?;
        scene.shorten_wait().await?;
        scene.lose_wal(&[1]).await?;
        exists(token(standby), false).await?;
        exists(standby.data_dir().join("backup_label"), true).await?;
        standby.reconfigure(&rate("1000M")).await?;
        scene.writes_on(&[0]).await?;
        scene.member(0)?.lose()?;
        scene
            .member(2)?
            .sql_until("SELECT pg_is_in_recovery()", "f")
            .await?;
        standby.logs("pg_basebackup failed").await?;
        standby.streams_from(scene.member(2)?.postgres_port).await?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn a_member_that_loses_power_during_its_rewind_repairs_itself() {
    let dynamic = json!({ "garden": { "auto_reinit": true } });
    scene_with(
        3,
        dynamic,
        |builder| Ok(builder.disks(true)),
        async |scene| {
            let old = scene.member(0)?;
            scene.rewind_hangs().await?;
            old.cut_power()?;
            std::fs::write(token(old), "")?;
            old.start()?;
            says(old, "automatic reinit in").await?;
            scene.shorten_wait().await?;
            scene.is_cloned(0).await?;
            scene
                .prints(&["timeline"], "because a rewind was interrupted")
                .await?;
            scene.prints(&["lost"], "has discarded").await
        },
    );
}

#[test]
fn an_interrupted_rewind_that_has_not_saved_the_wal_is_left_alone() {
    let dynamic = json!({ "garden": { "auto_reinit": true, "lost_wal_max_mb": 8 } });
    scene(3, dynamic, async |scene| {
        let old = scene.member(0)?;
        scene.shorten_wait().await?;
        scene.rewind_hangs().await?;
        old.lose()?;
        old.start()?;
        keeps_its_data(old, "the diverged WAL is not saved").await
    });
}

#[test]
fn a_diverged_member_is_cloned_only_when_its_wal_is_saved_and_that_is_approved() {
    let dynamic = json!({
        "garden": { "auto_reinit": true, "lost_wal_max_mb": 8 },
        "postgresql": { "use_pg_rewind": false },
    });
    scene(3, dynamic, async |scene| {
        let old = scene.member(0)?;
        scene.shorten_wait().await?;
        scene.return_diverged().await?;
        let why = "the diverged WAL is not saved, because it is larger than garden.lost_wal_max_mb";
        old.logs(why).await?;
        keeps_its_data(old, why).await?;
        let garden = json!({ "lost_wal_max_mb": 1024, "rewind_needs_approval": true });
        scene.cluster.patch(json!({ "garden": garden })).await?;
        says(old, "waiting for approval").await?;
        ensure!(token(old).exists(), "node1 was cloned");
        scene
            .cluster
            .ctl_ok(&["lost", "--approve", "node1"])
            .await?;
        scene.is_cloned(0).await
    });
}

#[test]
fn an_agent_that_is_stopped_during_a_rewind_needs_no_operator() {
    scene(
        2,
        json!({ "garden": { "auto_reinit": false } }),
        async |scene| {
            let old = scene.member(0)?;
            scene.rewind_hangs().await?;
            old.stop_agent()?;
            old.start()?;
            scene.is_cloned(0).await
        },
    );
}
