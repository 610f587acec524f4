//! `DATA_DIR.garden/reserve`: space that is held back, so that a database that has filled its disk can be shrunk. The
//! file is outside the data directory, so no clone, rewind or backup copies it, and anybody may remove it.
//!
//! The worst cases: the disk is full earlier by the size of the reserve. Applications that keep writing use up the
//! released space, and the reserve returns only when the disk has room again.

use crate::postgres::{PgContext, pgdata};
use garden_config::layout::{self, MOVE_FILE, Move};
use garden_report::rest::progress::size;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use proto::core::seen::DataDir;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The pause between two checks.
const EVERY: Duration = Duration::from_secs(10);

/// A smaller reserve would not hold the WAL that a start and a checkpoint write.
const BYTES_MIN: u64 = 64 << 20;

/// The reserve is taken only if a tenth of the disk stays free, clamped to these bounds in bytes. `doctor` does not warn
/// of that much, and an etcd on the same disk has room for its next two WAL files.
const LEFT: (u64, u64) = (256 << 20, 20 << 30);

/// A file system, in bytes.
#[derive(Clone, Copy, Debug)]
struct Disk {
    free: u64,
    total: u64,
}

impl Disk {
    fn of(dir: &Path) -> io::Result<Self> {
        let disk = nix::sys::statvfs::statvfs(dir)?;
        Ok(Self {
            free: disk.blocks_available().saturating_mul(disk.fragment_size()),
            total: disk.blocks().saturating_mul(disk.fragment_size()),
        })
    }

    /// The size of the reserve for this `garden.disk_reserve_mb`; zero if there is none.
    fn reserve(self, megabytes: u64) -> u64 {
        let bytes = megabytes.min((self.total / 10) >> 20) << 20;
        if bytes < BYTES_MIN { 0 } else { bytes }
    }

    /// Whether the disk has room after this many more bytes are taken.
    fn can_spare(self, bytes: u64) -> bool {
        self.free >= bytes.saturating_add((self.total / 10).clamp(LEFT.0, LEFT.1))
    }
}

fn path(data_dir: &Path) -> PathBuf {
    layout::beside(data_dir, "reserve")
}

/// The size of the reserve that exists.
fn held(data_dir: &Path) -> io::Result<u64> {
    match fs::metadata(path(data_dir)) {
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(0),
        found => Ok(found?.len()),
    }
}

fn remove(data_dir: &Path) -> io::Result<()> {
    match path(data_dir).try_exists()? {
        true => pgdata::remove_durably(&path(data_dir)),
        false => Ok(()),
    }
}

/// Keeps the reserve at its size for as long as the agent runs.
pub(crate) async fn keep(ctx: PgContext) {
    let mut known = None;
    loop {
        let (dir, megabytes) = (ctx.data_dir(), ctx.config().garden.disk_reserve_mb);
        // There is no timeout, so that a hung disk blocks only one thread.
        let round = tokio::task::spawn_blocking(move || adjust(&dir, megabytes)).await;
        let problem = round.map_or(None, Result::err).map(|err| err.to_string());
        if let Some(why) = problem.as_ref().filter(|_| problem != known) {
            tracing::info!("this member has no reserve for a full disk: {why}");
        }
        known = problem;
        tokio::time::sleep(EVERY).await;
    }
}

fn adjust(data_dir: &Path, megabytes: u64) -> io::Result<()> {
    // A clone may need the whole disk.
    if pgdata::look(data_dir) != DataDir::Initialised {
        return Ok(());
    }
    // An upgrade, or its way back, has changed the data directory.
    if let Ok(Some(moved)) = layout::read::<Move>(data_dir, MOVE_FILE)
        && moved.to.data_dir == data_dir
        && moved.from.data_dir != data_dir
    {
        remove(&moved.from.data_dir)?;
    }
    let disk = Disk::of(data_dir)?;
    let (wanted, present) = (disk.reserve(megabytes), held(data_dir)?);
    if wanted == 0 || statfs(data_dir)?.filesystem_type() == TMPFS_MAGIC {
        return remove(data_dir);
    }
    if wanted == present || wanted > present && !disk.can_spare(wanted - present) {
        return Ok(());
    }
    allocate(data_dir, wanted)?;
    tracing::info!("keeping a reserve of {} for a full disk", size(wanted));
    Ok(())
}

fn allocate(data_dir: &Path, bytes: u64) -> io::Result<()> {
    let home = layout::with_suffix(data_dir, "garden");
    if fs::metadata(home)?.dev() != fs::metadata(data_dir)?.dev() {
        return Err(io::Error::other(
            "DATA_DIR.garden is on another file system than the data",
        ));
    }
    let mut options = OpenOptions::new();
    let options = options.write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(path(data_dir))?;
    let filled = || {
        let length = i64::try_from(bytes).map_err(io::Error::other)?;
        fallocate(&file, FallocateFlags::empty(), 0, length)?;
        file.set_len(bytes)?;
        // ZFS accepts the request, and allocates nothing.
        match file.metadata()?.blocks().saturating_mul(512) >= bytes {
            true => file.sync_all(),
            false => Err(io::Error::other("its file system cannot hold space back")),
        }
    };
    filled().or_else(|err| remove(data_dir).and(Err(err)))
}

/// Removes the reserve if the disk is short of space, and says what was done. Does blocking I/O.
pub(crate) fn release(data_dir: &Path) -> io::Result<String> {
    // A failed clone leaves no data directory.
    let home = layout::with_suffix(data_dir, "garden");
    let (present, disk) = (held(data_dir)?, Disk::of(&home)?);
    let done = if present == 0 {
        String::from("has no reserve to release")
    } else if disk.can_spare(0) {
        format!("keeps its reserve of {}", size(present))
    } else {
        remove(data_dir)?;
        format!("has released {}", size(present))
    };
    let free = Disk::of(data_dir).or_else(|_| Disk::of(&home))?.free;
    Ok(format!("{done}, and has {} free", size(free)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(free: u64, total: u64) -> Disk {
        Disk {
            free: free << 20,
            total: total << 20,
        }
    }

    #[test]
    fn a_small_disk_gets_a_small_reserve_or_none() {
        let sizes = [0, 600, 2_000, 6_000, 1 << 30].map(|total| disk(0, total).reserve(512) >> 20);
        assert_eq!(sizes, [0, 0, 200, 512, 512]);
        assert_eq!(disk(0, 6_000).reserve(0), 0);
        assert_eq!(disk(0, 6_000).reserve(u64::MAX) >> 20, 600);
    }

    #[test]
    fn released_space_is_not_taken_back_until_the_disk_has_room() {
        for total in [640, 2_000, 6_000, 1 << 30] {
            let reserve = disk(0, total).reserve(u64::MAX);
            // The most that can be free after a release.
            let short = (total / 10).clamp(LEFT.0 >> 20, LEFT.1 >> 20) - 1;
            assert!(!disk(short, total).can_spare(0));
            assert!(!disk(short + (reserve >> 20), total).can_spare(reserve));
            assert!(disk(total * 3 / 4, total).can_spare(reserve));
        }
    }
}
