//! Prepares the data directory for `initdb`, `pg_basebackup` or a start, and explains what to change if it is
//! unsuitable.

use crate::postgres::pgdata;
use crate::postgres::pgdata::refused;
use crate::postgres::shared::{JobCx, JobError};
use nix::unistd::{Uid, geteuid};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

/// Entries that belong to the root of a file system and must stay. PostgreSQL tolerates them, but `initdb` and
/// `pg_basebackup` require an empty directory.
pub(crate) const OF_FILE_SYSTEMS: [&str; 4] = ["lost+found", ".snapshot", ".snapshots", ".zfs"];

/// The default size of a WAL segment in bytes.
const SEGMENT: u64 = 16 << 20;

/// Runs a check or preparation of the data directory. An error is classified as one that only an operator can fix.
pub(crate) async fn see_to(
    job: &JobCx,
    work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
) -> Result<(), JobError> {
    let dir = job.ctx().data_dir();
    let done = job.blocking(move || work(&dir)).await;
    done.map_err(JobError::of_place)
}

/// Creates the directory and removes the agent's state files, because `initdb` and `pg_basebackup` require it to be
/// empty.
pub(crate) fn prepare(dir: &Path) -> io::Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|err| io::Error::new(err.kind(), refused(dir, "", &err)))?;
    for file in [
        pgdata::STATE_FILE,
        pgdata::CLUSTER_FILE,
        pgdata::DYNAMIC_FILE,
    ] {
        pgdata::remove_durably(&dir.join(file))?;
    }
    Ok(())
}

/// As [`prepare`], but a directory that does not exist is left for the operator's script to create,
/// as with Patroni. If the directory existed, `cp -r` and `mv` would put the backup into a
/// subdirectory.
pub(crate) fn prepare_for_script(dir: &Path) -> io::Result<()> {
    match dir.parent().filter(|_| !dir.exists()) {
        Some(parent) => fs::create_dir_all(parent)
            .map_err(|err| io::Error::new(err.kind(), refused(parent, "", &err))),
        None => prepare(dir),
    }
}

/// Removes an empty data directory, for scripts that create it themselves. Errors are ignored: `rmdir` fails for a
/// symbolic link, a mount point, a non-empty directory, and one that the agent could not recreate.
pub(crate) async fn vacate(job: &JobCx) -> Result<(), JobError> {
    see_to(job, |dir| fs::remove_dir(dir).or(Ok(()))).await
}

/// Checks that `program` will find the directory empty, before anything is stopped or removed. With `emptied`, files
/// that will be removed first are ignored.
pub(crate) fn fillable(dir: &Path, emptied: bool, program: &str) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|err| io::Error::new(err.kind(), refused(dir, "", &err)))?,
    };
    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let stays = OF_FILE_SYSTEMS.contains(&name.as_str());
        if stays || !(emptied || pgdata::is_ours(&name)) {
            let advice = match stays {
                true => format!(
                    "it is the root of a file system, set data_dir to a directory below it, such as {}",
                    dir.join("data").display()
                ),
                false => format!("move {name} away"),
            };
            let dir = dir.display();
            let text = format!(
                "{program} requires an empty directory, but {dir} contains {name}: {advice}"
            );
            return Err(io::Error::other(text));
        }
    }
    Ok(())
}

/// Sets the mode of a cloned data directory to 0700 or 0750, matching its subdirectories. PostgreSQL accepts no other
/// mode (PostgreSQL source, `checkDataDir`). Unlike `initdb`, a clone leaves the mode of an existing directory
/// unchanged.
pub(crate) fn settle_mode(dir: &Path) -> io::Result<()> {
    let group = fs::metadata(dir.join("global"))?.mode() & 0o050 == 0o050;
    let wanted = if group { 0o750 } else { 0o700 };
    if fs::metadata(dir)?.mode() & 0o777 != wanted {
        fs::set_permissions(dir, Permissions::from_mode(wanted))?;
    }
    Ok(())
}

/// Checks that PostgreSQL accepts the owner and the mode of the directory.
pub(crate) fn startable(dir: &Path) -> io::Result<()> {
    let meta = fs::metadata(dir)?;
    let path = dir.display();
    let (owner, me) = (Uid::from_raw(meta.uid()), geteuid());
    let text = if owner != me {
        let (owner, me) = (pgdata::user(owner), pgdata::user(me));
        format!("{path} belongs to {owner}, and PostgreSQL runs as {me}: chown -R {me} {path}")
    } else if meta.mode() & 0o027 != 0 {
        let mode = meta.mode() & 0o777;
        format!("PostgreSQL refuses {path} because of its mode {mode:04o}: chmod 0700 {path}")
    } else {
        return Ok(());
    };
    Err(io::Error::other(text))
}

/// An error message if the disk has no space for another WAL segment, which PostgreSQL needs to start.
pub(crate) fn full(dir: &Path) -> Option<String> {
    let places = [dir.join("pg_wal"), dir.to_owned()];
    places.iter().find_map(|place| {
        let disk = nix::sys::statvfs::statvfs(place).ok()?;
        let free = disk.blocks_available() * disk.fragment_size();
        let text = || {
            format!(
                "No space left on device: {} has {} MB. Enlarge its file system, or remove other files from it, but \
                 nothing in pg_wal",
                place.display(),
                free >> 20
            )
        };
        (free < SEGMENT).then(text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_found_is_reported_before_initdb_runs() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().join("data");
        let tried = |emptied| fillable(&dir, emptied, "initdb").map_err(|err| err.to_string());
        assert_eq!(tried(false), Ok(()), "there is none yet");
        prepare(&dir).expect("made");
        fs::write(dir.join(pgdata::STATE_FILE), "").expect("write");
        assert_eq!(tried(false), Ok(()));
        fs::write(dir.join(".profile"), "").expect("write");
        assert!(
            tried(false)
                .expect_err("refused")
                .ends_with("move .profile away")
        );
        assert_eq!(tried(true), Ok(()));
        fs::create_dir(dir.join("lost+found")).expect("make");
        let said = tried(true).expect_err("it stays");
        assert!(
            said.contains("set data_dir to a directory below it"),
            "{said}"
        );
    }

    #[test]
    fn a_permission_error_names_the_owner_or_mode_of_the_directory() {
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        let said = refused(Path::new("/proc/1/nothing"), "global/pg_control", &denied);
        let me = pgdata::user(geteuid());
        // In a container, the first process need not belong to root.
        let first = pgdata::user(fs::metadata("/proc/1").expect("there").uid().into());
        let owner = format!("/proc/1 belongs to {first}, and this agent runs as {me}: chown");
        let mode = "/proc/1 has the mode 0555: chmod";
        assert!(said.starts_with(&owner) || said.starts_with(mode), "{said}");
        let missing = io::Error::from(io::ErrorKind::NotFound);
        assert!(refused(Path::new("/x"), "y", &missing).starts_with("/x/y: "));
    }

    #[test]
    fn a_clone_gets_the_directory_mode_of_its_source() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().join("data");
        fs::create_dir_all(dir.join("global")).expect("make");
        let mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
        for (inside, outside) in [(0o700, 0o700), (0o750, 0o750)] {
            mode(&dir, 0o755).expect("set");
            mode(&dir.join("global"), inside).expect("set");
            let said = startable(&dir).expect_err("refused").to_string();
            assert!(said.contains("mode 0755: chmod 0700"), "{said}");
            settle_mode(&dir).expect("settled");
            startable(&dir).expect("as PostgreSQL wants it");
            assert_eq!(fs::metadata(&dir).expect("there").mode() & 0o777, outside);
        }
    }
}
