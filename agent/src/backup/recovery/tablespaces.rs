//! Keeps a copy out of the tablespaces of a running server.
//!
//! Those of the backup are mapped below the copy. But the WAL of a later `CREATE TABLESPACE` has the original path, and
//! PostgreSQL cannot map it. So the copy may add no link while it recovers, and stops at such a record. At worst it
//! leaves an empty directory at that path.

use super::{Private, Purpose, Request, remove};
use anyhow::{Result, bail, ensure};
use garden_config::layout::with_suffix;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const LINKS: &str = "pg_tblspc";

/// Where the tablespaces of the copy in `dir` are. pgBackRest refuses a place inside it.
pub(super) fn below(dir: &Path) -> PathBuf {
    with_suffix(dir, "tablespaces")
}

fn targets(dir: &Path) -> Vec<PathBuf> {
    let links = fs::read_dir(dir.join(LINKS))
        .into_iter()
        .flatten()
        .flatten();
    let real = links.map(|link| link.path().canonicalize().unwrap_or_else(|_| link.path()));
    real.collect()
}

/// Fails if recovery would write into directories that a running server may use.
pub(super) fn admit(request: &Request) -> Result<()> {
    let map = request.dir.join("tablespace_map").metadata();
    let (has_map, targets) = (map.is_ok_and(|meta| meta.len() > 0), targets(&request.dir));
    let own = below(&request.dir).canonicalize();
    let is_mapped = |path: &PathBuf| own.as_ref().is_ok_and(|own| path.starts_with(own));
    match request.purpose {
        Purpose::Cluster => {}
        Purpose::Replacement => ensure!(
            !has_map && targets.is_empty(),
            "the backup has tablespaces, which are not supported"
        ),
        Purpose::Scratch | Purpose::Copy => ensure!(
            !has_map && targets.iter().all(is_mapped),
            "the backup has tablespaces, which garden.restore_method must map below $DATA_DIR.tablespaces"
        ),
    }
    Ok(())
}

/// Prevents new links.
pub(super) fn lock(dir: &Path) -> Result<()> {
    let links = dir.join(LINKS);
    let mode = links.metadata()?.permissions().mode() & !0o222;
    Ok(fs::set_permissions(links, Permissions::from_mode(mode))?)
}

/// Reverses [`lock`], if `dir` is a copy. The next use of the directory reports a failure.
pub(super) fn unlock(dir: &Path) {
    let links = dir.join(LINKS);
    if let Ok(meta) = links.metadata() {
        let mode = meta.permissions().mode() | 0o200;
        let _ = fs::set_permissions(links, Permissions::from_mode(mode));
    }
}

/// Whether recovery has stopped at the creation of a tablespace, and may go on without the lock.
pub(super) fn may_create(copy: &Private, request: &Request) -> Result<bool> {
    let record = copy.logged("Tablespace/CREATE:").pop();
    let quoted = record.as_deref().and_then(|text| text.split_once('"'));
    let Some((_, path)) = quoted.filter(|_| !copy.logged("symbolic link").is_empty()) else {
        return Ok(false);
    };
    let path = Path::new(path.trim_end_matches('"'));
    let is_empty = |dir: PathBuf| fs::read_dir(dir).is_ok_and(|mut all| all.next().is_none());
    let is_unused = fs::read_dir(path)?
        .flatten()
        .all(|dir| is_empty(dir.path()));
    if matches!(request.purpose, Purpose::Scratch | Purpose::Copy) || !is_unused {
        bail!(
            "a tablespace was created in {} after the backup, and the copy must not write there. Make a new backup, or choose an earlier time",
            path.display()
        );
    }
    Ok(true)
}

/// Removes the mapped tablespaces of a failed copy. Those at their original paths are left to the operator.
pub(super) fn remove_all(dir: &Path) -> Result<()> {
    unlock(dir);
    remove(&below(dir))
}

/// Removes what pgBackRest has restored at the original paths, where it would refuse the next backup. It creates the
/// links only after it has found the directories of this major version empty, so they hold nothing else.
pub(super) fn remove_restored(dir: &Path, version: u32) -> Result<()> {
    let own = format!("PG_{version}_");
    for target in targets(dir).into_iter().filter(|target| target.exists()) {
        for entry in fs::read_dir(target)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(&own) {
                remove(&entry.path())?;
            }
        }
    }
    Ok(())
}
