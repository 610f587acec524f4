//! Readers get neither rows that the cluster has discarded, nor ever older ones.

use super::divergence::with_archive;
use crate::networked::{Fixture, PORTS, scene};
use anyhow::{Result, ensure};
use chaos_tests::netns::Cut;
use chaos_tests::operate::NOTICED;
use chaos_tests::ports::Ports;
use chaos_tests::{session, steps, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

/// Waits until HAProxy's port for reads leads to a standby, or to the primary.
async fn reads_reach(standby: bool) -> Result<()> {
    let in_recovery = async || {
        let client = session::client(Ports::block(PORTS).reads).await?;
        let row = client.query_one("SELECT pg_is_in_recovery()", &[]).await?;
        anyhow::Ok(row.get::<_, bool>(0))
    };
    wait::until("the port for reads", NOTICED, || async {
        match in_recovery().await {
            Ok(found) if found == standby => Ok(()),
            other => Err(format!("pg_is_in_recovery() is {other:?}")),
        }
    })
    .await
}

impl Fixture {
    /// node1 crashes with commits of its own, and node2 archives the first segment of the next timeline.
    async fn archive_overtakes_node1(&self) -> Result<()> {
        let new = self.member(1)?;
        steps::diverge(&self.cluster, 0).await?;
        self.member(0)?.lose()?;
        self.writes_on(&[1]).await?;
        let segment = new.sql("SELECT pg_walfile_name(pg_switch_wal())").await?;
        new.sql_until("SELECT last_archived_wal FROM pg_stat_archiver", &segment)
            .await
    }

    async fn node1_is_rewound(self) -> Result<()> {
        let old = self.member(0)?;
        old.streams_from(self.member(1)?.postgres_port).await?;
        let discarded = format!("SELECT count(*) FROM {}", steps::DOOMED);
        old.sql_until(&discarded, "0").await?;
        old.check_until("/replica", 200).await?;
        self.recovers_without_loss().await
    }
}

#[test]
fn a_standby_without_wal_leaves_the_reads_to_the_primary() {
    scene(2, json!({}), async |scene| {
        reads_reach(true).await?;
        let sender = "SELECT pid FROM pg_stat_replication WHERE state = 'streaming'";
        let sender = scene.member(0)?.sql(sender).await?.parse()?;
        super::steps::suspend(sender)?;
        scene.member(1)?.check_until("/replica", 503).await?;
        reads_reach(false).await?;
        kill(Pid::from_raw(sender), Signal::SIGCONT)?;
        reads_reach(true).await
    });
}

#[test]
fn a_standby_without_wal_leaves_the_reads_during_an_outage_of_etcd() {
    scene(2, json!({ "failsafe_mode": true }), async |scene| {
        let lists_both = |list: &serde_json::Value| list.get("node2").is_some();
        scene
            .cluster
            .key_until("failsafe", "node2", lists_both)
            .await?;
        let password = "ALTER ROLE replicator PASSWORD 'another'";
        scene.member(0)?.sql(password).await?;
        scene.network.cut(0, Cut::Etcd)?;
        scene.network.cut(1, Cut::Etcd)?;
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_replication";
        scene.member(0)?.sql(end).await?;
        scene.member(1)?.logs("has received no WAL for").await?;
        scene.member(1)?.check_until("/replica", 503).await?;
        reads_reach(false).await
    });
}

#[test]
fn a_diverged_primary_that_boots_before_its_successor_is_rewound() {
    scene(2, with_archive(), async |scene| {
        let (old, new) = (scene.member(0)?, scene.member(1)?);
        scene.archive_overtakes_node1().await?;
        new.stop_agent()?;
        old.start()?;
        old.sql_until("SELECT pg_is_in_recovery()", "t").await?;
        old.check_until("/health", 200).await?;
        old.check_until("/replica", 503).await?;
        new.start()?;
        scene.node1_is_rewound().await
    });
}

#[test]
fn a_diverged_primary_that_may_not_be_rewound_gets_no_readers() {
    let mut dynamic = with_archive();
    dynamic["postgresql"]["use_pg_rewind"] = json!(false);
    scene(2, dynamic, async |scene| {
        let old = scene.member(0)?;
        scene.archive_overtakes_node1().await?;
        old.start()?;
        old.logs("neither pg_rewind nor reinitializing").await?;
        old.check_until("/health", 200).await?;
        for path in [
            "/replica?lag=1GB",
            "/read-only",
            "/async",
            "/read-only-quorum",
        ] {
            ensure!(old.check(path).await == Some(503), "{path} passes");
        }
        reads_reach(false).await
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_diverged_primary_is_rewound_although_the_archive_has_the_next_timeline() {
        scene(2, with_archive(), async |scene| {
            scene.archive_overtakes_node1().await?;
            scene.member(0)?.start()?;
            scene.node1_is_rewound().await
        });
    }
}
