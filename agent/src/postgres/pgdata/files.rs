//! Writes and removes small files atomically and durably.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The mode for new files in PGDATA: 0640 if the directory allows group access, otherwise 0600.
pub fn file_mode(dir: &Path) -> u32 {
    match fs::metadata(dir) {
        Ok(meta) if meta.mode() & 0o050 == 0o050 => 0o640,
        Ok(_) | Err(_) => 0o600,
    }
}

/// Writes a file durably: temporary file beside it, fsync, rename, fsync of the directory. After a
/// crash at any moment there is the old file or the new one, never a torn one.
pub fn write_durably(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let name = path
        .file_name()
        .map(|n| n.to_string_lossy())
        .unwrap_or_default();
    let temporary = path.with_file_name(format!("{name}.new"));
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&temporary)?;
    // `mode` above is reduced by the umask, and ignored if the file already exists.
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.write_all(content)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temporary, path)?;
    sync_parent(path)
}

/// Removes a file and makes that durable; it is no error when there is none.
pub fn remove_durably(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_parent(path),
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(err) => Err(err),
    }
}

pub(in crate::postgres) fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
        Some(dir) => File::open(dir)?.sync_all(),
        None => Ok(()),
    }
}
