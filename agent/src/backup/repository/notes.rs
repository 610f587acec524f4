//! The files in `DATA_DIR.garden` through which the agent and `archive-push` inform each other. No backup or clone
//! contains them. All functions do blocking I/O.

use crate::postgres::pgdata::{remove_durably, write_durably};
use anyhow::{Context, Result, anyhow};
use garden_backup::ownership::{Dropped, Note};
use garden_client::disk::read_small;
use garden_config::layout::{BACKUP_TOKEN_FILE, not_writable};
use serde::de::DeserializeOwned;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// Exists while another cluster writes to the repository, and contains that cluster's token, if it has one.
pub(super) const READER: &str = garden_config::layout::BACKUP_READER_FILE;

/// Contains the last [`Dropped`] segment.
pub(super) const DROPPED: &str = "wal_dropped.json";

fn read(home: &Path, name: &str) -> Result<Option<Vec<u8>>> {
    let path = home.join(name);
    read_small(&path).with_context(|| format!("could not read {}", path.display()))
}

fn parsed<T: DeserializeOwned>(home: &Path, name: &str) -> Result<Option<T>> {
    let found = read(home, name)?.map(|bytes| serde_json::from_slice(&bytes));
    let damaged = || format!("{} is damaged: remove it", home.join(name).display());
    found.transpose().with_context(damaged)
}

pub(super) fn note(home: &Path) -> Result<Option<Note>> {
    parsed(home, BACKUP_TOKEN_FILE)
}

pub(super) fn dropped(home: &Path) -> Result<Option<Dropped>> {
    parsed(home, DROPPED)
}

/// The content of [`READER`].
pub(super) fn reader(home: &Path) -> Result<Option<String>> {
    Ok(read(home, READER)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Replaces a file if its content differs; `None` removes it.
pub(super) fn write(home: &Path, name: &str, content: Option<&str>) -> Result<()> {
    // Two writers would share one temporary file.
    static WRITING: Mutex<()> = Mutex::new(());
    let _alone = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    let (path, content) = (home.join(name), content.map(str::as_bytes));
    if read_small(&path).is_ok_and(|old| old.as_deref() == content) {
        return Ok(());
    }
    let created = DirBuilder::new().recursive(true).mode(0o700).create(home);
    let written = created.and_then(|()| match content {
        Some(content) => write_durably(&path, content, 0o600),
        None => remove_durably(&path),
    });
    written.map_err(|error| {
        let why = not_writable(home).unwrap_or_else(|| error.to_string());
        anyhow!("could not write {}: {why}", path.display())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_of_a_release_opens_whole() {
        let home = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/offline/stored/94ee1563/backups/data.garden");
        let stored: Option<serde_json::Value> = parsed(&home, BACKUP_TOKEN_FILE).expect("JSON");
        let (stored, read) = (
            stored.expect("a file"),
            serde_json::json!(note(&home).expect("a note")),
        );
        // The offline tests compare the claim.
        let fields = stored.as_object().expect("an object");
        for (name, value) in fields.iter().filter(|(name, _)| *name != "claim") {
            assert_eq!(read[name], *value, "{name}");
        }
    }
}
