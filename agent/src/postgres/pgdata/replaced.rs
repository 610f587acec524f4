//! Detects that another directory has appeared at the path of the data directory, such as a volume that is mounted late.
//!
//! A running PostgreSQL stays in the hidden directory, but writes `pg_control` by its absolute path. The other
//! directory's old files would then start without recovery, so that directory must never be started (S18).

use super::{UNFINISHED_FILE, mark_unfinished, read_postmaster_pid};
use garden_guardian::directory::DirectoryId;
use proto::core::seen::LeftoverKind;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// Whether `postmaster` was started with the path `dir`, but works in another directory than that path now leads to.
/// `false` if that is unknown. Does blocking I/O.
pub(crate) fn is_under(postmaster: i32, dir: &Path) -> bool {
    // A new postmaster changes its directory, and all checks must see the same one.
    let Ok(held) = std::fs::File::open(format!("/proc/{postmaster}/cwd")) else {
        return false;
    };
    let cwd = PathBuf::from(format!("/proc/self/fd/{}", held.as_raw_fd()));
    let (Ok(used), Ok(named)) = (DirectoryId::of(&cwd), DirectoryId::of(dir)) else {
        return false;
    };
    // On overlayfs, the first write can change the numbers of a directory between two calls.
    if used == named || DirectoryId::of(&cwd) != Ok(used) {
        return false;
    }
    match read_postmaster_pid(&cwd) {
        Ok(Some(file)) => DirectoryId::of(Path::new(&file.data_dir)) == Ok(named),
        // A new postmaster has not entered its directory yet, unless that directory was removed.
        Ok(None) => std::fs::read_link(&cwd).is_ok_and(|link| {
            let mut removed = garden_guardian::canonical(dir).into_os_string();
            removed.push(" (deleted)");
            link == Path::new(&removed)
        }),
        Err(_) => false,
    }
}

/// The text of the marker file.
pub(crate) fn text() -> String {
    LeftoverKind::Replaced.text(
        "of another directory at this path: this one was mounted or moved over it, and may have received some of its writes",
    )
}

/// Marks the directory that is now at the path `dir`, unless it holds no cluster. Does blocking I/O.
///
/// # Errors
/// When the marker file cannot be written.
pub(crate) fn mark(dir: &Path) -> std::io::Result<()> {
    let text = text();
    let is_marked =
        std::fs::read(dir.join(UNFINISHED_FILE)).is_ok_and(|found| found == text.as_bytes());
    if is_marked || !dir.join("global/pg_control").exists() {
        return Ok(());
    }
    mark_unfinished(dir, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new postmaster enters its directory, where a crash has left `postmaster.pid`.
    #[test]
    fn a_process_that_enters_the_directory_during_the_check_is_not_under_it() {
        let temp = tempfile::tempdir().expect("a directory");
        let dir = temp.path();
        let mut process = std::process::Command::new("sh")
            .args(["-c", r#"while cd "$0"; do cd /; done"#])
            .arg(dir)
            .spawn()
            .expect("a shell");
        let pid = process.id().cast_signed();
        let text = format!("{pid}\n{}\n", dir.display());
        std::fs::write(dir.join("postmaster.pid"), text).expect("write");
        let mistakes = (0..20_000).filter(|_| is_under(pid, dir)).count();
        process.kill().expect("kill");
        process.wait().expect("wait");
        assert_eq!(mistakes, 0);
    }
}
