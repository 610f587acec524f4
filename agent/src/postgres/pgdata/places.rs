//! `DATA_DIR.garden/clone_places.json`: the directories outside the data directory that belong to a clone in progress.
//!
//! The links to them are removed with the old data, and `pg_basebackup` creates those of tablespaces last. Without
//! this note, the WAL would move to the disk of the data, and an interrupted clone would be in the way of the next one.
//! All functions do blocking I/O.

use super::files::{remove_durably, write_durably};
use super::{kept, own_files};
use garden_config::layout::{self, beside};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const FILE: &str = "clone_places.json";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Places {
    /// The member's WAL directory. The WAL in it is from the replaced data, or from an unfinished clone.
    wal: Option<PathBuf>,
    /// Tablespace directories that were empty when the clone began, each with its [`Anchor`].
    tablespaces: Vec<(PathBuf, Anchor)>,
}

/// The nearest existing directory, and its inode, which changes if another volume is mounted there.
type Anchor = (PathBuf, u64);

fn anchor(path: &Path) -> Option<Anchor> {
    let with_inode = |at: &Path| Some((at.to_owned(), at.metadata().ok()?.ino()));
    path.ancestors().find_map(with_inode)
}

/// Nothing is removed on the basis of an unreadable note.
fn read(dir: &Path) -> Places {
    layout::read(dir, FILE).ok().flatten().unwrap_or_default()
}

fn update(dir: &Path, change: impl FnOnce(&mut Places)) -> io::Result<()> {
    let before = read(dir);
    let mut places = before.clone();
    change(&mut places);
    if places == before {
        return Ok(());
    }
    let (path, content) = (beside(dir, FILE), serde_json::to_vec(&places)?);
    let created = path.parent().map_or(Ok(()), kept::create);
    match created.and_then(|()| write_durably(&path, &content, 0o600)) {
        Err(err) if kept::is_unwritable(&err) => {
            tracing::warn!(%err, "cannot write {}, so the places of the WAL and of tablespaces are not remembered", path.display());
            Ok(())
        }
        written => written,
    }
}

/// Whether a name belongs in `pg_wal`: a segment, a partial, backup or history file, or a directory of PostgreSQL, the agent or
/// WAL-G.
pub(crate) fn is_wal_name(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default();
    let hex = |len| stem.len() == len && stem.bytes().all(|b| b.is_ascii_hexdigit());
    hex(24)
        || (hex(8) && name.ends_with(".history"))
        || matches!(
            stem,
            "archive_status" | "summaries" | "xlogtemp" | "garden" | "walg_data"
        )
        || name == ".wal-g"
        || name.starts_with("RECOVERY")
}

/// Removes the entries that `wanted` selects, without following symbolic links.
pub(crate) fn remove_entries(dir: &Path, wanted: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !wanted(&entry.file_name().to_string_lossy()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

/// Notes the WAL directory of data that may be replaced.
pub(crate) fn note_wal(dir: &Path, wal: &Path) -> io::Result<()> {
    update(dir, |places| places.wal = Some(wal.to_owned()))
}

/// The noted WAL directory, unless it has disappeared.
fn wal(dir: &Path) -> Option<PathBuf> {
    read(dir).wal.filter(|wal| wal.is_dir())
}

/// Notes those of the directories that `pg_basebackup` is about to fill that are empty. Returns the directory for its
/// option `--waldir`, if the operator has `configured` none.
pub(crate) fn begin(
    dir: &Path,
    configured: Option<&Path>,
    tablespaces: &[PathBuf],
) -> io::Result<Option<PathBuf>> {
    let is_free = |path: &Path| is_empty(path) || matches!(path.try_exists(), Ok(false));
    let free = tablespaces.iter().filter(|path| is_free(path));
    let free = free.filter_map(|path| Some((path.clone(), anchor(path)?)));
    update(dir, |places| {
        places.tablespaces = free.collect();
        if let Some(wal) = configured {
            places.wal = is_free(wal).then(|| wal.to_owned());
        }
    })?;
    Ok(wal(dir).filter(|wal| configured.is_none() && is_empty(wal)))
}

/// Whether [`clear`] removes this entry of a tablespace directory.
pub(crate) fn is_left_by_clone(dir: &Path, entry: &Path) -> bool {
    let has_entry = |(path, noted): &(PathBuf, Anchor)| {
        entry.parent() == Some(path) && anchor(&noted.0).as_ref() == Some(noted)
    };
    let name = entry.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("PG_") && read(dir).tablespaces.iter().any(has_entry)
}

/// Removes what an unfinished clone has written outside the data directory `dir`, which must be empty.
pub(crate) fn clear(dir: &Path) -> io::Result<()> {
    for (path, _) in read(dir).tablespaces {
        if path.is_dir() {
            remove_entries(&path, |name| is_left_by_clone(dir, &path.join(name)))?;
        }
    }
    if let Some(wal) = wal(dir) {
        remove_entries(&wal, is_wal_name)?;
    }
    update(dir, |places| places.tablespaces.clear())
}

/// Moves the WAL of a complete clone to the noted directory, if the method could not write it there, and removes the
/// note. The data directory must still be marked as unfinished.
pub(crate) fn finish(dir: &Path) -> io::Result<()> {
    let inside = dir.join("pg_wal");
    if let Some(wal) = wal(dir).filter(|_| inside.is_dir() && !inside.is_symlink()) {
        remove_entries(&wal, is_wal_name)?;
        kept::move_entry(&inside, &wal, true)?;
        own_files::link(&wal, &inside)?;
    }
    forget(dir)
}

/// Removes the note, if there is one: the directories now belong to complete data.
pub(crate) fn forget(dir: &Path) -> io::Result<()> {
    let path = beside(dir, FILE);
    match path.exists() {
        true => remove_durably(&path),
        false => Ok(()),
    }
}
