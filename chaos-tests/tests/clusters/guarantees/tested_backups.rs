//! An operator restores a backup on a standby's machine and tries it as a primary. That server has then written WAL of
//! its own on the leader's timeline.

use crate::disks::shell;
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::template::SCOPE;
use chaos_tests::{Member, ports};
use serde_json::json;
use std::time::Duration;

const FORKED: &str = "has run as a primary on older data";

/// Time for a standby to start and connect.
const CONNECTED: Duration = Duration::from_secs(10);

impl Fixture {
    /// Replaces node2's data by a backup of node1, and leaves its agent stopped.
    async fn restore_on_standby(&self) -> Result<&Member> {
        let (standby, port) = (self.member(1)?, self.member(0)?.postgres_port);
        let source = format!(
            "--dbname=host={} port={port} user=replicator password=replicator-secret",
            ports::host(port)
        );
        let backup = standby.dir.join("backup").into_os_string();
        let words = ["-cfast".into(), source.into(), "-D".into(), backup];
        let (status, printed) = self.cluster.postgres_program("pg_basebackup", &words)?;
        ensure!(status.success(), "{printed}");
        self.writes_on(&[0]).await?;
        standby.stop_agent()?;
        shell(standby, "rm -r data; mv backup data")?;
        Ok(standby)
    }

    /// Runs the restored server as a primary, and stops it in this mode.
    async fn try_backup(&self, mode: &str) -> Result<&Member> {
        let standby = self.restore_on_standby().await?;
        let (port, dir) = (standby.postgres_port, standby.dir.display());
        let host = ports::host(port);
        let options = format!("-p {port} -h {host} -k {dir} -c synchronous_commit=local");
        // The clients must not write to this server.
        self.network.cut(1, chaos_tests::netns::Cut::Clients)?;
        self.cluster.pg_ctl(standby, &["start", "-o", &options])?;
        self.cluster.pg_ctl(standby, &["stop", "-m", mode])?;
        self.network.heal()?;
        Ok(standby)
    }

    async fn only_the_standby_is_blamed(&self) -> Result<()> {
        let fault = async {
            self.member(1)?.start()?;
            self.member(1)?.logs(FORKED).await?;
            let words = ["reinit", SCOPE, "node2", "--force"];
            self.cluster.ctl_ok(&words).await.map(drop)
        };
        self.primary_survives(CONNECTED, fault).await
    }
}

#[test]
fn a_backup_that_the_leader_has_overtaken_neither_votes_nor_wins() {
    scene(3, super::quorum(), async |scene| {
        let standby = scene.try_backup("immediate").await?;
        scene.member(0)?.sql("SELECT pg_switch_wal()").await?;
        scene.writes_on(&[0]).await?;
        standby.start()?;
        standby.logs(FORKED).await?;
        scene.lists("node3").await?;
        scene.power_cut(&[0, 2])?;
        standby.sql_until("SELECT pg_is_in_recovery()", "t").await?;
        scene.member(2)?.start()?;
        scene.writes_on(&[2]).await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn an_asynchronous_cluster_does_not_promote_the_backup() {
    scene(2, json!({}), async |scene| {
        let standby = scene.try_backup("fast").await?;
        shell(standby, "touch data/standby.signal")?;
        standby.start()?;
        standby.logs(FORKED).await?;
        scene.member(0)?.lose()?;
        scene.does_not_lead(1, 2 * CONNECTED).await?;
        scene.member(0)?.start()?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_backup_that_was_not_started_becomes_a_standby() {
    scene(2, super::synchronous(), async |scene| {
        scene.restore_on_standby().await?.start()?;
        scene.recovers_without_loss().await
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_backup_that_is_ahead_does_not_depose_the_primary() {
        let strict = json!({ "synchronous_mode": true, "synchronous_mode_strict": true });
        scene(2, strict, async |scene| {
            let standby = scene.try_backup("fast").await?;
            // This writes more WAL than the leader has written since the backup.
            let script = format!(
                "echo 'ANALYZE' | {}/postgres --single -c synchronous_commit=local -D data postgres",
                scene.cluster.binaries().postgres.display()
            );
            shell(standby, &script)?;
            scene.only_the_standby_is_blamed().await?;
            scene.recovers_without_loss().await
        });
    }
}
