//! The directories of a copy, and the room on their disks.

use super::{Programs, Request, private, tablespaces};
use crate::postgres::pgdata::{self, sync_parent};
use crate::postgres::tool::Tool;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Child;

/// How often the free space is checked while the copy grows. No disk fills the reserve in that time.
const WATCH: Duration = Duration::from_millis(20);

const CONTROL_FILE: &str = "global/pg_control";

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

/// The directories of a copy.
#[derive(Clone, Debug)]
pub struct Place {
    /// Its data directory.
    pub dir: PathBuf,
    /// A separate directory for its WAL.
    pub wal_dir: Option<PathBuf>,
}

impl Place {
    /// The error if a disk of the copy has only its reserve left. A directory that does not exist takes no room.
    pub fn shortage(&self) -> Option<NoRoom> {
        let tablespaces = tablespaces::below(&self.dir);
        let mut dirs = self.wal_dir.iter().chain([&self.dir, &tablespaces]);
        let dir = dirs.find(|dir| !pgdata::has_room(dir, 0).unwrap_or(true))?;
        Some(NoRoom(format!(
            "the copy in {} would fill the disk, so it was removed. Make room, or use another member",
            dir.display()
        )))
    }

    /// Returns at a [`Self::shortage`]. Replay, and even a query, can add any amount to the size of the backup.
    pub async fn crowded(&self) -> NoRoom {
        loop {
            tokio::time::sleep(WATCH).await;
            if let Some(shortage) = self.shortage() {
                return shortage;
            }
        }
    }

    /// Runs `work` on the copy.
    ///
    /// # Errors
    /// Those of `work`, or [`NoRoom`] after the copy was removed to keep the reserve free.
    pub async fn watched<T>(
        &self,
        programs: &Programs,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let shortage = tokio::select! {
            result = work => match result {
                // The disk may have filled between two checks, which is not the backup's fault.
                Err(error) if !error.is::<NoRoom>() => self.shortage().ok_or(error)?,
                result => return result,
            },
            shortage = self.crowded() => shortage,
        };
        self.clear(programs).await?;
        Err(shortage.into())
    }

    /// Whether the copy has not been removed, not even in part.
    pub fn has_copy(&self) -> bool {
        self.dir.join(CONTROL_FILE).exists()
    }

    /// Stops the server at once, and removes the copy, but not its directory, which may be a mount point.
    pub async fn clear(&self, programs: &Programs) -> Result<()> {
        private::abort_in(programs, &self.dir).await;
        // No server can start on what an interruption leaves.
        pgdata::remove_durably(&self.dir.join(CONTROL_FILE))?;
        tablespaces::remove_all(&self.dir)?;
        for path in entries(&self.dir)? {
            match path.symlink_metadata()?.is_dir() {
                true => remove(&path)?,
                false => fs::remove_file(&path)?,
            }
        }
        self.wal_dir.as_deref().map_or(Ok(()), remove)
    }
}

/// Stops the server of a copy when it is dropped or this process ends, so that a copy never grows while nobody watches
/// the disk.
pub struct Leash(Child);

impl Leash {
    /// For the server in `dir`, which need not run yet.
    pub fn on(dir: &Path) -> Result<Self> {
        const SCRIPT: &str = r#"read -r _ || kill -QUIT "$(head -n 1 "$0/postmaster.pid")""#;
        let mut shell = Tool::new("/bin/sh", ["-c", SCRIPT]).arg(dir).command();
        shell.stdin(Stdio::piped()).stdout(Stdio::null());
        Ok(Self(shell.stderr(Stdio::null()).spawn()?))
    }

    /// Lets the server continue.
    pub async fn release(mut self) -> Result<()> {
        let mut pipe = self.0.stdin.take().context("the shell has no input")?;
        pipe.write_all(b"\n").await?;
        self.0.wait().await?;
        Ok(())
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

/// Creates a private directory with a short path, as that of a socket must be.
pub fn temporary() -> Result<PathBuf> {
    let dir = std::env::temp_dir().join(format!("garden-recover-{:08x}", fastrand::u32(..)));
    let created = fs::DirBuilder::new().mode(0o700).create(&dir);
    created.with_context(|| format!("could not create {}: set TMPDIR", dir.display()))?;
    Ok(dir)
}
