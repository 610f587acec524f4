//! Power cuts that lose unsynced writes, and disks that go back in time. Both need [`crate::Builder::disks`].

use crate::cluster::Cluster;
use crate::member::Member;
use crate::{disks, process};
use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};

impl Member {
    fn own_disk(&self) -> Result<PathBuf> {
        let disk = self.disk();
        disk.with_context(|| format!("{} has no separate disk", self.name))
    }

    fn slow_device(&self) -> Option<&Path> {
        self.device.as_ref().map(|device| device.path.as_path())
    }

    /// Kills all processes of this member, and discards what has not reached its disk. The member is not started.
    ///
    /// # Errors
    /// When the member has no disk of its own, or the disk cannot be mounted again.
    pub fn cut_power(&self) -> Result<()> {
        self.lose()?;
        disks::lose_unsynced(&self.own_disk()?, self.slow_device())
    }

    /// Takes a crash-consistent snapshot of the member's disk. Writes wait until the copy is complete.
    ///
    /// # Errors
    /// When the member has no disk of its own, or there is no space for the copy.
    pub fn snapshot_disk(&self) -> Result<()> {
        disks::snapshot(&self.own_disk()?)
    }

    /// Kills all processes of this member, and reverts its disk to the last snapshot. The member is not started.
    ///
    /// # Errors
    /// When there is no snapshot, or the disk cannot be mounted again.
    pub fn revert_disk(&self) -> Result<()> {
        self.lose()?;
        disks::revert(&self.own_disk()?, self.slow_device())
    }
}

impl Cluster {
    /// Kills all members and etcd at the same moment. Writes in the kernel's cache survive.
    ///
    /// # Errors
    /// When a process does not exit.
    pub fn kill_everything(&self) -> Result<()> {
        let members = self.members();
        let pids: Vec<i32> = members
            .iter()
            .flat_map(|member| process::below(&member.dir))
            .collect();
        for etcd in self.etcds() {
            etcd.signal(Signal::SIGKILL)?;
        }
        // A process may need seconds to exit on a slow disk, and no other process may continue meanwhile.
        for pid in pids {
            // A backend may have exited already.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        self.etcds().iter().try_for_each(|etcd| etcd.stop())?;
        members.iter().try_for_each(Member::lose)
    }

    /// Kills all members and etcd, and discards what has not reached their disks. Nothing is started.
    ///
    /// # Errors
    /// As [`Member::cut_power`].
    pub fn cut_power(&self) -> Result<()> {
        self.kill_everything()?;
        self.members().iter().try_for_each(Member::cut_power)?;
        for disk in &self.etcd_disks {
            disks::lose_unsynced(disk, None)?;
        }
        Ok(())
    }
}
