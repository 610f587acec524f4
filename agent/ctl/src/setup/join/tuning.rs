//! The settings of PostgreSQL that depend on the size of the host.
//!
//! Hosts may differ in size, so each has a file of its own. That file has the lowest precedence, so `edit-config` still
//! overrides it for all. Settings that a standby must have at least as high as its primary are never in it.

use crate::error::CtlResult;
use crate::setup::files::{self, failed};
use std::path::Path;

const MB: u64 = 1 << 20;

/// What the host has.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    memory_mb: u64,
    cores: u64,
    /// The whole file system of the data directory.
    disk_mb: u64,
}

impl Size {
    /// Measures this host. In a container, the limits of its control group count.
    pub fn of_host(data_dir: &Path) -> CtlResult<Self> {
        let machine = nix::sys::sysinfo::sysinfo()
            .map_err(|err| failed("measure", Path::new("the memory"))(err.into()))?;
        let limits = [
            "/sys/fs/cgroup/memory.max",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
        ];
        let limits = limits
            .iter()
            .filter_map(|file| files::read(file).ok()?.trim().parse().ok());
        let nearest = data_dir
            .ancestors()
            .find(|dir| dir.exists())
            .unwrap_or(data_dir);
        let disk = nix::sys::statvfs::statvfs(nearest)
            .map_err(|err| failed("measure", nearest)(err.into()))?;
        Ok(Self {
            memory_mb: limits.fold(machine.ram_total(), u64::min) / MB,
            cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
            disk_mb: disk.blocks() * disk.fragment_size() / MB,
        })
    }

    /// The content of the file.
    pub fn settings(self) -> String {
        let Self {
            memory_mb: memory,
            cores,
            disk_mb: disk,
        } = self;
        let megabytes = [
            ("shared_buffers", (memory / 4).max(128)),
            ("effective_cache_size", memory / 3 * 2),
            ("maintenance_work_mem", (memory / 16).clamp(64, 2048)),
            // A quarter of the memory, if each of 200 sessions sorts or hashes twice.
            ("work_mem", (memory / 1600).clamp(4, 64)),
            ("max_wal_size", (disk / 20).clamp(256, 16384)),
            // A consumer that is this far behind loses its slot, instead of filling the disks of all members.
            ("max_slot_wal_keep_size", (disk / 4).max(1024)),
        ];
        // Half of max_worker_processes is left for logical replication and extensions.
        let workers = [
            ("max_parallel_workers", cores.min(8)),
            ("max_parallel_workers_per_gather", (cores / 2).min(4)),
            ("max_parallel_maintenance_workers", (cores / 2).min(4)),
        ];
        let mut lines = vec![
            format!(
                "# Written by gardenctl join for this host: {memory} MB of memory, {cores} cores, {disk} MB of disk."
            ),
            String::from(
                "# You may edit it. `gardenctl edit-config` overrides it for all members.",
            ),
        ];
        lines.extend(megabytes.map(|(name, value)| format!("{name} = {value}MB")));
        lines.extend(workers.map(|(name, value)| format!("{name} = {value}")));
        lines.join("\n") + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_of_any_size_can_follow_each_other() {
        for (memory_mb, cores, disk_mb, expected) in [
            (
                256,
                1,
                2000,
                [
                    "shared_buffers = 128MB",
                    "\nwork_mem = 4MB",
                    "per_gather = 0",
                ],
            ),
            (
                1 << 20,
                128,
                1 << 24,
                [
                    "shared_buffers = 262144MB",
                    "\nwork_mem = 64MB",
                    "per_gather = 4",
                ],
            ),
        ] {
            let text = Size {
                memory_mb,
                cores,
                disk_mb,
            }
            .settings();
            assert!(expected.iter().all(|line| text.contains(line)), "{text}");
            assert!(
                !garden_config::CONTROLLED
                    .iter()
                    .any(|(name, ..)| text.contains(&format!("\n{name} ")))
            );
        }
    }
}
