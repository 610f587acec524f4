//! Renames the data directory of a failed or superseded bootstrap to `DATA_DIR.failed`, for
//! inspection. Only the latest such directory is kept, because a service manager may restart the
//! agent repeatedly. That of a staging cluster is removed instead, because it may not be masked yet.

use crate::postgres::jobs::stop::{self, Stop};
use crate::postgres::jobs::wipe;
use crate::postgres::pgdata;
use crate::postgres::shared::{JobCx, JobError};
use garden_config::layout::with_suffix;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::core::seen::{DataDir, LeftoverKind};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often the server of a killed recovery is signalled, and the pause after each signal.
const QUITS: (u32, Duration) = (600, Duration::from_millis(100));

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

/// Removes the unfinished data of a staging cluster. A recovery that was killed has left its server and its files.
pub(super) async fn discard(job: &JobCx, dir: &Path) -> Result<(), JobError> {
    let job = JobCx {
        cancel: tokio_util::sync::CancellationToken::new(),
        ..job.clone()
    };
    stop::halt(&job, &Stop::immediate()).await?;
    let dir = dir.to_owned();
    job.blocking(move || remove_staging(&dir)).await
}

fn remove_staging(dir: &Path) -> io::Result<()> {
    let found = pgdata::look(dir);
    if found == DataDir::Empty || found.replaced() {
        return Ok(());
    }
    pgdata::mark_unfinished(dir, &LeftoverKind::Bootstrap.text("that failed"))?;
    for _ in 0..QUITS.0 {
        let Some(pid) = pgdata::running_postmaster(dir) else {
            break;
        };
        // An error means that the process has just ended.
        let _ = kill(Pid::from_raw(pid), Signal::SIGQUIT);
        std::thread::sleep(QUITS.1);
    }
    // A recovery makes this directory read-only. The removal reports a failure.
    let _ = fs::set_permissions(dir.join("pg_tblspc"), fs::Permissions::from_mode(0o700));
    match fs::remove_dir_all(with_suffix(dir, "tablespaces")) {
        Err(err) if err.kind() != io::ErrorKind::NotFound => return Err(err),
        _ => {}
    }
    for link in links(dir) {
        fs::remove_file(link)?;
    }
    wipe::empty(&wipe::plan(dir, true).map_err(io::Error::other)?)?;
    pgdata::outside::remove(dir)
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
