//! Faults of disks. Each member has a small file system for its data directory ([`crate::disks`]), so that a full or
//! hanging one disturbs nobody else.

use super::{Fixture, Held, Who, operator};
use crate::disks;
use anyhow::{Context, Result};
use std::io::Write;
use std::path::PathBuf;

/// A fault of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The primary's disk is full.
    Full,
    /// Writes to the node's disk hang.
    Stalled(Who),
    /// Writes to the disks of all standbys hang.
    StandbysStalled,
    /// Writes to the primary's disk hang, and an operator orders a failover.
    StalledThenFailover,
    /// All nodes and etcd are killed, and their disks lose what was not synced.
    PowerCut,
}

/// How much is written at a time.
const PIECE: usize = 1 << 20;

impl DiskFault {
    pub(super) async fn inject(self, scene: &mut Fixture<'_>) -> Result<()> {
        match self {
            Self::Full => {
                let disk = scene
                    .member(Who::Primary)?
                    .disk()
                    .context("the member has no separate disk")?;
                let file = disks::fill(&disk, 0)?;
                let mut filler = std::fs::File::options()
                    .append(true)
                    .open(&file)
                    .context("open the file that fills the disk")?;
                scene.held.files.push(file);
                // Also use root's reserve, so that removing a few files frees nothing. A full disk is reported as an error.
                for piece in [PIECE, 4096] {
                    while filler.write_all(&vec![0; piece]).is_ok() {}
                }
                Ok(())
            }
            Self::PowerCut => {
                // A process that waits for a frozen disk cannot be killed.
                thaw(scene.held)?;
                scene.cluster.cut_power()?;
                // The file that fills a disk may be among the lost writes.
                scene.held.files.retain(|file| file.exists());
                Ok(())
            }
            Self::Stalled(who) => stall(scene.member(who)?.disk(), scene.held),
            Self::StandbysStalled => {
                for index in &scene.now.replicas {
                    stall(scene.cluster.member(*index)?.disk(), scene.held)?;
                }
                Ok(())
            }
            Self::StalledThenFailover => {
                stall(scene.member(Who::Primary)?.disk(), scene.held)?;
                operator::order_failover(scene).await
            }
        }
    }
}

fn stall(disk: Option<PathBuf>, held: &mut Held) -> Result<()> {
    let disk = disk.context("the member has no separate disk")?;
    disks::freeze(&disk)?;
    held.frozen.push(disk);
    Ok(())
}

fn thaw(held: &mut Held) -> Result<()> {
    held.frozen
        .drain(..)
        .try_for_each(|disk| disks::thaw(&disk))
}

pub(super) fn heal(held: &mut Held) -> Result<()> {
    thaw(held)?;
    for file in held.files.drain(..) {
        std::fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))?;
    }
    Ok(())
}
