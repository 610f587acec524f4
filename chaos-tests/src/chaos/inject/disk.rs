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

pub(super) fn heal(held: &mut Held) -> Result<()> {
    for disk in held.frozen.drain(..) {
        disks::thaw(&disk)?;
    }
    for file in held.files.drain(..) {
        std::fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))?;
    }
    Ok(())
}
