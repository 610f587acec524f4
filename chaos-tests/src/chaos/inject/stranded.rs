//! Faults after which a member cannot rejoin without a new clone. Each leaves that member down.

use super::{Fixture, Who};
use crate::steps::{self, SETTLE_LIMIT};
use crate::wait;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

/// The file that the agent keeps in the data directory during a rewind.
const MARKER: &str = "garden.rewinding";
/// How often that file is looked for. A rewind of a small database is short.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// Time limit for a rewind to begin, and for the leader to remove WAL.
const LIMIT: Duration = Duration::from_secs(60);

/// Why a member cannot rejoin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stranded {
    /// A standby is down until the leader has removed the WAL that it needs.
    WalRemoved,
    /// The leader is lost with diverged WAL, and is lost again during its rewind.
    RewindInterrupted,
}

impl Stranded {
    pub(super) async fn inject(self, scene: &Fixture<'_>) -> Result<()> {
        match self {
            Self::WalRemoved => remove_wal(scene).await,
            Self::RewindInterrupted => interrupt_rewind(scene).await,
        }
    }
}

async fn remove_wal(scene: &Fixture<'_>) -> Result<()> {
    let (leader, standby) = (scene.member(Who::Primary)?, scene.member(Who::Standby)?);
    standby.lose()?;
    let current = "SELECT pg_walfile_name(pg_current_wal_insert_lsn())";
    let needed = leader.sql(current).await?;
    // Advancing the slot has the effect of `max_slot_wal_keep_size`, but spares the other standby.
    let round = [
        "SELECT pg_switch_wal()".to_owned(),
        format!(
            "SELECT pg_replication_slot_advance('{}', pg_current_wal_lsn())",
            standby.name
        ),
        "CHECKPOINT".to_owned(),
        format!("SELECT count(*) FROM pg_ls_waldir() WHERE name = '{needed}'"),
    ];
    wait::until("the leader to remove WAL", LIMIT, || async {
        let mut left = String::new();
        for statement in &round {
            let result = leader.sql(statement).await;
            left = result.map_err(|error| format!("{error:#}"))?;
        }
        (left == "0")
            .then_some(())
            .ok_or(format!("it has {needed}"))
    })
    .await
}

async fn interrupt_rewind(scene: &Fixture<'_>) -> Result<()> {
    let old = scene.member(Who::Primary)?;
    steps::diverge(scene.cluster, scene.now.leader).await?;
    old.lose()?;
    scene.cluster.settle(SETTLE_LIMIT).await?;
    old.start()?;
    let (marker, end) = (old.data_dir().join(MARKER), Instant::now() + LIMIT);
    while !marker.exists() {
        ensure!(Instant::now() < end, "no rewind has begun");
        tokio::time::sleep(LOOK_EVERY).await;
    }
    old.lose()?;
    ensure!(marker.exists(), "the rewind has ended too soon");
    Ok(())
}
