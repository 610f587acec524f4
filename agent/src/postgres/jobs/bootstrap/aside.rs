//! Renames the data directory of a failed or superseded bootstrap to `DATA_DIR.failed`, for
//! inspection. Only the latest such directory is kept, because a service manager may restart the
//! agent repeatedly.

use crate::postgres::jobs::stop::{self, Stop};
use crate::postgres::jobs::wipe;
use crate::postgres::pgdata;
use crate::postgres::shared::{JobCx, JobError};
use proto::core::seen::{DataDir, LeftoverKind};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Stops PostgreSQL and renames the data directory. Its external WAL directory and tablespaces are renamed too, because
/// the next attempt needs their paths.
pub(super) async fn set_aside(job: &JobCx, dir: &Path) -> Result<(), JobError> {
    // Ignores cancellation, because PostgreSQL must be stopped before its directory is moved.
    let job = JobCx {
        cancel: tokio_util::sync::CancellationToken::new(),
        ..job.clone()
    };
    stop::halt(&job, &Stop::immediate()).await?;
    let dir = dir.to_owned();
    if let Some(path) = job.blocking(move || move_aside(&dir)).await? {
        tracing::error!(path = %path.display(), "the data directory of the failed bootstrap was moved aside");
    }
    Ok(())
}

fn move_aside(dir: &Path) -> io::Result<Option<PathBuf>> {
    let found = pgdata::look(dir);
    if found == DataDir::Empty || found.replaced() {
        return Ok(None);
    }
    // Write the "unfinished" marker file first, so that PostgreSQL is not started here even if the
    // rename fails, as on a mount point.
    pgdata::mark_unfinished(dir, &LeftoverKind::Bootstrap.text("that failed"))?;
    pgdata::outside::remove(dir)?;
    let aside = failed(dir);
    remove_earlier(&aside)?;
    for link in links(dir) {
        let target = fs::read_link(&link)?;
        let aside = failed(&target);
        fs::rename(&target, &aside)?;
        fs::remove_file(&link)?;
        std::os::unix::fs::symlink(&aside, &link)?;
    }
    fs::rename(dir, &aside)?;
    Ok(Some(aside))
}

/// `<path>.failed`.
fn failed(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".failed");
    PathBuf::from(name)
}

/// The symbolic links to an external WAL directory and to tablespaces.
fn links(dir: &Path) -> Vec<PathBuf> {
    let mut links = vec![dir.join("pg_wal")];
    if let Ok(entries) = fs::read_dir(dir.join("pg_tblspc")) {
        links.extend(entries.filter_map(|entry| Some(entry.ok()?.path())));
    }
    links.retain(|link| link.is_symlink());
    links
}

/// Removes an earlier `.failed` directory, but only if it has the marker file of a bootstrap.
fn remove_earlier(aside: &Path) -> io::Result<()> {
    if fs::symlink_metadata(aside).is_err() {
        return Ok(());
    }
    if !pgdata::look(aside).never_presented() {
        let text = format!(
            "{} already exists and is not from a failed bootstrap: move it away",
            aside.display()
        );
        return Err(io::Error::other(text));
    }
    let targets: Vec<PathBuf> = links(aside)
        .iter()
        .filter_map(|link| fs::read_link(link).ok())
        .collect();
    let plan = wipe::plan(aside, true).map_err(io::Error::other)?;
    wipe::empty(&plan)?;
    for emptied in targets
        .iter()
        .filter(|target| target.to_string_lossy().ends_with(".failed"))
    {
        // A directory that still contains unrelated files is kept.
        let _ = fs::remove_dir(emptied);
    }
    fs::remove_dir(aside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_failed_bootstrap_directory_is_kept() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let root = temp.path().to_path_buf();
        let (dir, wal) = (root.join("data"), root.join("wal"));
        for number in ["1", "2"] {
            fs::create_dir_all(dir.join("global")).expect("create");
            fs::create_dir_all(&wal).expect("create");
            fs::write(dir.join("PG_VERSION"), "15").expect("write");
            fs::write(dir.join("number"), number).expect("write");
            fs::write(wal.join("000000010000000000000001"), number).expect("write");
            std::os::unix::fs::symlink(&wal, dir.join("pg_wal")).expect("link");
            let aside = move_aside(&dir)
                .expect("moved")
                .expect("there was something");
            assert_eq!(aside, root.join("data.failed"));
            assert!(matches!(pgdata::look(&aside), DataDir::Unfinished(_)));
            assert_eq!(
                fs::read_to_string(aside.join("number")).expect("read"),
                number
            );
            let segment = aside.join("pg_wal/000000010000000000000001");
            assert_eq!(fs::read_to_string(segment).expect("read"), number);
        }
        assert_eq!(fs::read_dir(&root).expect("listed").count(), 2);
        // A `.failed` directory without the marker file is not removed.
        pgdata::clear_unfinished(&root.join("data.failed")).expect("cleared");
        fs::create_dir_all(dir.join("global")).expect("create");
        fs::write(dir.join("PG_VERSION"), "15").expect("write");
        move_aside(&dir).expect_err("refused");
    }
}
