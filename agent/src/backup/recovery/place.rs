//! The directories of a copy, and the room on their disks.

use super::{Programs, Request, private, tablespaces};
use crate::postgres::pgdata::{self, sync_parent};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often the free space is checked while the copy grows. No disk fills the reserve in that time.
const WATCH: Duration = Duration::from_millis(20);

/// A copy would leave less than the reserve on a disk.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoRoom(String);

/// Fails with [`NoRoom`] unless the disk of `dir`, which need not exist, can take `bytes` more.
pub fn fits(dir: &Path, bytes: u64) -> Result<()> {
    let dir = existing(dir);
    ensure!(
        pgdata::has_room(dir, bytes)?,
        NoRoom(format!(
            "{} lacks room for {} MB of new data beside the old, and a reserve of 5%",
            dir.display(),
            bytes >> 20
        ))
    );
    Ok(())
}

fn existing(path: &Path) -> &Path {
    path.ancestors().find(|dir| dir.exists()).unwrap_or(path)
}

/// Returns when a disk of the copy has only its reserve left. Replay can add any amount to the size of the backup.
pub(super) async fn crowded(request: &Request) -> NoRoom {
    loop {
        tokio::time::sleep(WATCH).await;
        let mut dirs = request.wal_dir.iter().chain([&request.dir]);
        if let Some(dir) = dirs.find(|dir| !pgdata::has_room(dir, 0).unwrap_or(true)) {
            return NoRoom(format!(
                "the copy in {} would fill the disk, so it was removed. Make room, or use another member",
                dir.display()
            ));
        }
    }
}

/// Makes sure that a failure will remove nothing but the copy. Returns whether its directory has existed.
pub(super) fn claim(request: &Request) -> Result<bool> {
    let own = [request.dir.clone(), tablespaces::below(&request.dir)];
    for dir in own.iter().chain(&request.wal_dir) {
        ensure!(
            entries(dir)?.is_empty(),
            "{} is not empty: choose a new directory",
            dir.display()
        );
    }
    let existed = request.dir.exists();
    create_private(&request.work)?;
    create_private(&request.dir)?;
    Ok(existed)
}

/// What a directory contains, apart from what belongs to its file system.
fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let listed = match fs::read_dir(dir) {
        Err(err) if err.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.and_then(|all| all.map(|entry| Ok(entry?.path())).collect()),
    };
    let mut paths: Vec<PathBuf> =
        listed.with_context(|| format!("could not read {}", dir.display()))?;
    paths.retain(|path| !path.ends_with("lost+found"));
    Ok(paths)
}

/// Removes the copy, but not its directory, which may be a mount point.
pub(super) async fn clear(programs: &Programs, request: &Request) -> Result<()> {
    private::abort_in(programs, &request.dir).await;
    tablespaces::remove_all(request)?;
    for path in entries(&request.dir)? {
        match path.symlink_metadata()?.is_dir() {
            true => remove(&path)?,
            false => fs::remove_file(&path)?,
        }
    }
    request.wal_dir.as_deref().map_or(Ok(()), remove)
}

/// Stops the server of a copy at once, and removes the copy with its tablespaces. Neither need exist.
pub async fn discard(programs: &Programs, dir: &Path) -> Result<()> {
    private::abort_in(programs, dir).await;
    remove(&tablespaces::below(dir))?;
    remove(dir)
}

/// Removes a directory with its content, if it exists. Symbolic links are not followed.
pub fn remove(dir: &Path) -> Result<()> {
    tablespaces::unlock(dir);
    match fs::remove_dir_all(dir) {
        Err(err) if err.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("could not remove {}", dir.display())),
    }
}

/// Creates a directory and its missing parents durably. Only this user may enter the directory itself.
pub fn create_private(dir: &Path) -> Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    for path in missing.into_iter().rev() {
        let mode = if path == dir { 0o700 } else { 0o755 };
        let created = fs::DirBuilder::new()
            .mode(mode)
            .create(path)
            .and_then(|()| sync_parent(path));
        created.with_context(|| format!("could not create {}", path.display()))?;
    }
    Ok(())
}
