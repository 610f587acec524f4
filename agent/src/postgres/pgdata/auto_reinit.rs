//! The files in `DATA_DIR.garden` that `garden.auto_reinit` needs. All functions do blocking I/O.

use super::files::{remove_durably, sync_parent, write_durably};
use garden_client::disk::read_small;
use proto::core::seen::LastReinit;
use proto::time::WallTime;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Holds the time of the last automatic reinit.
const LAST: &str = "auto-reinit";

/// Exists during a rewind, after whose interruption the data directory no longer shows what only this member had.
const BEFORE_REWIND: &str = "before-rewind";

fn path(dir: &Path, name: &str) -> PathBuf {
    let without_slash: PathBuf = dir.components().collect();
    crate::journal::path(&without_slash).with_file_name(name)
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(parent)?;
        sync_parent(parent)?;
    }
    write_durably(path, content, 0o600)
}

/// The last automatic reinit of the data directory `dir`.
pub(crate) fn last(dir: &Path) -> LastReinit {
    match read_small(&path(dir, LAST)) {
        Ok(None) => LastReinit::Never,
        Ok(Some(text)) => WallTime::parse(&String::from_utf8_lossy(&text))
            .map_or(LastReinit::Unknown, LastReinit::At),
        Err(_) => LastReinit::Unknown,
    }
}

/// Stores the time of an automatic reinit.
pub(crate) fn note(dir: &Path, now: WallTime) -> io::Result<()> {
    write(&path(dir, LAST), format!("{}\n", now.to_iso()).as_bytes())
}

/// Stores whether all that only this member has is saved, or why not. Fails only if an earlier result remains.
pub(crate) fn note_before_rewind(dir: &Path, saved: &Result<(), String>) -> io::Result<()> {
    let content = serde_json::to_vec(saved)?;
    write(&path(dir, BEFORE_REWIND), &content).or_else(|_| forget_rewind(dir))
}

/// The result that [`note_before_rewind`] has stored.
pub(crate) fn before_rewind(dir: &Path) -> Result<(), String> {
    let text = read_small(&path(dir, BEFORE_REWIND)).ok().flatten();
    let stored = text.and_then(|text| serde_json::from_slice(&text).ok());
    stored.unwrap_or_else(|| Err("it is unknown whether the rewind has saved the WAL".into()))
}

pub(super) fn forget_rewind(dir: &Path) -> io::Result<()> {
    let path = path(dir, BEFORE_REWIND);
    match path.exists() {
        true => remove_durably(&path),
        false => Ok(()),
    }
}
