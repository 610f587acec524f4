//! The file that marks a data directory as unfinished while an operator's script fills it (S18).
//!
//! A script may recreate the directory or require it to be empty, so the marker is kept in `DATA_DIR.garden` until the
//! script has finished. Unlike a marker inside, it survives if an operator replaces the data after a crash. It
//! therefore identifies the control file that the script created, and data with another control file is not treated as
//! the script's.

use super::UNFINISHED_FILE;
use super::files::{remove_durably, sync_parent, write_durably};
use garden_client::disk::read_small;
use proto::core::seen::LeftoverKind;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Where the external marker file of the data directory `dir` is kept.
fn path(dir: &Path) -> PathBuf {
    let without_slash: PathBuf = dir.components().collect();
    crate::journal::path(&without_slash).with_file_name(UNFINISHED_FILE)
}

/// Identifies the control file; it changes when the file is written or replaced. Empty if there is none.
fn control_stamp(dir: &Path) -> String {
    fs::metadata(dir.join("global/pg_control"))
        .map(|meta| format!("{} {}.{}", meta.ino(), meta.ctime(), meta.ctime_nsec()))
        .unwrap_or_default()
}

/// Writes the marker file durably, unless it is up to date. Fails if `DATA_DIR.garden` cannot be written.
pub(in crate::postgres) fn write(dir: &Path, what: &str) -> io::Result<()> {
    let path = path(dir);
    let content = format!("{what}\n{}", control_stamp(dir));
    if read_small(&path)?.is_some_and(|found| found == content.as_bytes()) {
        return Ok(());
    }
    if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(parent)?;
        sync_parent(parent)?;
    }
    write_durably(&path, content.as_bytes(), 0o600)
}

/// Removes the marker file, if there is one.
pub(in crate::postgres) fn remove(dir: &Path) -> io::Result<()> {
    let path = path(dir);
    if path.exists() {
        remove_durably(&path)?;
    }
    Ok(())
}

/// The text for [`proto::core::seen::DataDir::Unfinished`], if there is a marker file.
pub(super) fn read(dir: &Path) -> io::Result<Option<String>> {
    let path = path(dir);
    // An inaccessible path counts as no marker, because the agent cannot have written there.
    if !path.exists() {
        return Ok(None);
    }
    let Some(content) = read_small(&path)? else {
        return Ok(None);
    };
    let content = String::from_utf8_lossy(&content);
    let (what, recorded) = content.rsplit_once('\n').unwrap_or((&content, ""));
    let found = control_stamp(dir);
    Ok(Some(if found.is_empty() || found == recorded {
        what.to_owned()
    } else {
        format!(
            "{}; if you have restored the directory yourself, remove {}",
            LeftoverKind::Changed.text(what),
            path.display()
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::super::{look, mark_unfinished};
    use super::*;
    use crate::postgres::pgdata::scratch::touch;
    use proto::core::seen::DataDir;

    #[test]
    fn what_an_interrupted_script_has_left_is_unfinished() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let dir = root.path().join("data");
        write(&dir, "clone by script").expect("marked");
        assert_eq!(look(&dir), DataDir::Empty);
        let unfinished = DataDir::Unfinished("clone by script".into());
        touch(&root, "data/backup.tar");
        assert_eq!(look(&dir), unfinished);
        touch(&root, "data/global/pg_control");
        write(&dir, "clone by script").expect("marked");
        assert_eq!(look(&dir), unfinished);
        remove(&dir).expect("removed");
        assert_eq!(look(&dir), DataDir::Initialised);
        // Released versions keep the marker file inside the data directory while a script runs.
        mark_unfinished(&dir, "clone by script").expect("marked");
        assert_eq!(look(&dir), unfinished);
    }

    #[test]
    fn data_that_was_restored_after_an_interrupted_script_is_not_the_agents_to_remove() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let dir = root.path().join("data");
        write(&dir, "bootstrap of batman").expect("marked");
        touch(&root, "data/global/pg_control");
        let found = look(&dir);
        assert!(!found.abandoned() && !found.never_presented(), "{found:?}");
        assert!(
            matches!(&found, DataDir::Unfinished(why) if why.to_string().ends_with("data.garden/garden.unfinished")),
            "{found:?}"
        );
    }
}
