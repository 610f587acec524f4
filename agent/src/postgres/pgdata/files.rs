//! Writes and removes small files atomically and durably.

use garden_client::durable::{self, Access};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub(crate) use garden_client::durable::sync_parent;

/// The mode for new files in PGDATA: 0640 if the directory allows group access, otherwise 0600.
pub fn file_mode(dir: &Path) -> u32 {
    match fs::metadata(dir) {
        Ok(meta) if meta.mode() & 0o050 == 0o050 => 0o640,
        Ok(_) | Err(_) => 0o600,
    }
}

/// Writes a file durably, by way of `NAME.new`.
pub fn write_durably(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let name = path
        .file_name()
        .map(|n| n.to_string_lossy())
        .unwrap_or_default();
    let temporary = path.with_file_name(format!("{name}.new"));
    durable::write(path, &temporary, content, Access::mode(mode))
}

/// Removes a file and makes that durable; it is no error when there is none.
pub fn remove_durably(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_parent(path),
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(err) => Err(err),
    }
}

/// Saving WAL leaves 5 % of the file system free, clamped to these bounds in bytes. That is more
/// than the health check requires, so that saved WAL never makes a member ineligible as leader.
const RESERVE: (u64, u64) = (256 << 20, 20 << 30);

/// Whether this many more bytes may be stored in `dir`.
pub(crate) fn has_room(dir: &Path, bytes: u64) -> io::Result<bool> {
    let disk = nix::sys::statvfs::statvfs(dir)?;
    let in_bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    let reserve = (in_bytes(disk.blocks()) / 20).clamp(RESERVE.0, RESERVE.1);
    Ok(in_bytes(disk.blocks_available()) >= reserve.saturating_add(bytes))
}

/// The size of the segments in this `pg_wal`; 0 if there is none.
pub(crate) fn segment_bytes(wal: &Path) -> u64 {
    let mut files = fs::read_dir(wal).into_iter().flatten().flatten();
    let segment = files.find(|file| file.file_name().len() == 24);
    segment
        .and_then(|file| file.metadata().ok())
        .map_or(0, |meta| meta.len())
}

/// Copies a file under a temporary name. The copy gets the name `to` when it is synced and `check` has passed.
pub(in crate::postgres) fn copy_durably(
    from: &Path,
    to: &Path,
    check: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let partial = to.with_file_name("copying");
    durable::write_if(to, &partial, File::open(from)?, Access::mode(0o600), check)
}
