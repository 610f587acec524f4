//! Disks that go back in time, as when virtual machines are reverted to their snapshots.

use super::{Fixture, Held, Who, operator};
use crate::cluster::Cluster;
use crate::member::Member;
use crate::steps::SETTLE_LIMIT;
use crate::template::SCOPE;
use crate::wait;
use anyhow::{Result, ensure};
use serde_json::Value;
use std::time::Duration;

/// The minimum age of a snapshot: a whole `loop_wait`, in which the leader publishes a later confirmed position.
const SNAPSHOT_AGE: Duration = Duration::from_secs(10);

/// For how long a cluster is left alone after all its disks were reverted. That outlasts the longest takeover wait.
const UNATTENDED: Duration = Duration::from_secs(30);

/// What a member does when its disk is reverted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum While {
    /// The member runs, and its machine is reset.
    Running,
    /// The member was shut down cleanly.
    Stopped,
    /// The cluster is paused, and the member's machine is reset.
    Paused,
}

/// The two steps that make a disk older.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OlderDisk {
    /// Takes a snapshot of one member's disk.
    Snapshot(Who),
    /// Takes a snapshot of each member's disk.
    SnapshotAll,
    /// Reverts the disks that have a snapshot.
    Revert(While),
}

impl OlderDisk {
    pub(super) async fn inject(self, scene: &mut Fixture<'_>) -> Result<()> {
        scene.held.snapshots = match self {
            Self::Snapshot(who) => vec![scene.index(who)?],
            // The leader is the last, so that no standby takes over when the members are stopped in this order.
            Self::SnapshotAll => [scene.now.replicas.as_slice(), &[scene.now.leader]].concat(),
            Self::Revert(state) => return revert(scene, state).await,
        };
        for index in &scene.held.snapshots {
            scene.cluster.member(*index)?.snapshot_disk()?;
        }
        tokio::time::sleep(SNAPSHOT_AGE).await;
        Ok(())
    }
}

async fn revert(scene: &mut Fixture<'_>, state: While) -> Result<()> {
    let cluster = scene.cluster;
    let indexes = std::mem::take(&mut scene.held.snapshots);
    let members = indexes.iter().map(|index| cluster.member(*index));
    let members = members.collect::<Result<Vec<_>>>()?;
    ensure!(!members.is_empty(), "no disk has a snapshot");
    if state == While::Paused {
        operator::pause(scene).await?;
    }
    for member in &members {
        match state {
            While::Stopped => member.stop_agent()?,
            While::Running | While::Paused => member.lose()?,
        }
    }
    members.iter().copied().try_for_each(Member::revert_disk)?;
    scene.held.all_reverted = members.len() == cluster.members().len();
    members.into_iter().try_for_each(Member::start)
}

/// After all disks were reverted, no member has the confirmed commits, so an operator must accept their loss.
///
/// # Errors
/// When a member of a synchronous cluster leads without that command, or none leads after it.
pub(super) async fn accept_loss(cluster: &Cluster, held: &mut Held) -> Result<()> {
    if !std::mem::take(&mut held.all_reverted) {
        return Ok(());
    }
    let must_wait =
        *cluster.synchronous() != Value::Bool(false) && !cluster.binaries().is_patroni();
    if let Ok(name) = wait::until("a primary", UNATTENDED, || primary(cluster)).await {
        ensure!(
            !must_wait,
            "{name} became the primary without confirmed commits"
        );
        return Ok(());
    }
    let best = wait::until("a candidate", SETTLE_LIMIT, || async {
        let best = operator::most_wal(cluster).await;
        best.ok_or("no member reports its WAL position".to_owned())
    })
    .await?;
    println!("    all disks were reverted: manual failover to {best}");
    cluster
        .ctl_asks(&["failover", SCOPE, "--candidate", &best, "--force"])
        .await?;
    Ok(())
}

async fn primary(cluster: &Cluster) -> Result<&str, String> {
    for member in cluster.members() {
        if member.check("/primary").await == Some(200) {
            return Ok(&member.name);
        }
    }
    Err("there is none".to_owned())
}
