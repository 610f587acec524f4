//! Prepares the data directory for `initdb`, `pg_basebackup` or a start, and explains what to change if it is
//! unsuitable.

use super::archive;
use crate::postgres::pgdata;
use crate::postgres::pgdata::own_files::{self, OF_FILE_SYSTEMS};
use crate::postgres::pgdata::refused;
use crate::postgres::shared::{JobCx, JobError};
use nix::unistd::{Uid, geteuid};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// The rights with which PostgreSQL refuses a data directory (PostgreSQL source, `checkDataDir`).
const FORBIDDEN: u32 = 0o027;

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
        pgdata::config_versions::VERSIONS_FILE,
        pgdata::config_versions::PREVIOUS_FILE,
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

/// Why PostgreSQL refuses the directory because of its owner.
pub(crate) fn foreign_owner(dir: &Path) -> Option<String> {
    let (owner, me) = (Uid::from_raw(fs::metadata(dir).ok()?.uid()), geteuid());
    (owner != me).then(|| {
        let (path, owner, me) = (dir.display(), pgdata::user(owner), pgdata::user(me));
        format!("{path} belongs to {owner}, and PostgreSQL runs as {me}: chown -R {me} {path}")
    })
}

/// Whether `path` belongs to this user, and has one of the rights `bits`.
fn grants(path: &Path, bits: u32) -> bool {
    fs::metadata(path).is_ok_and(|meta| meta.uid() == geteuid().as_raw() && meta.mode() & bits != 0)
}

/// Whether the next start changes the modes of the directory and of its private keys.
pub(crate) fn needs_repair(dir: &Path) -> bool {
    grants(dir, FORBIDDEN)
}

/// Removes the rights that PostgreSQL refuses from the data directory and from private keys. Volume managers add them
/// to all files of a volume.
pub(crate) async fn repair_mode(job: &JobCx) -> Result<(), JobError> {
    let config = job.ctx().config();
    let revoke = |path: &Path, bits: u32| {
        if !grants(path, bits) {
            return Ok(());
        }
        let (old, shown) = (fs::metadata(path)?.mode() & 0o7777, path.display());
        let new = old & !bits;
        fs::set_permissions(path, Permissions::from_mode(new)).map_err(|err| {
            io::Error::other(format!(
                "PostgreSQL refuses {shown} because of its mode {old:04o}, which cannot be changed: {err}"
            ))
        })?;
        tracing::warn!(
            "changed the mode of {shown} from {old:04o}, which PostgreSQL refuses, to {new:04o}"
        );
        io::Result::Ok(())
    };
    see_to(job, move |dir| {
        if !needs_repair(dir) {
            return Ok(());
        }
        let named = config.postgresql.parameters.get("ssl_key_file");
        let named = named.and_then(|path| path.as_str()).unwrap_or("server.key");
        let named = Some(dir.join(named)).filter(|path| path.is_file());
        // The directory comes last, so that an interrupted repair is repeated.
        for key in own_files::keys(dir).into_iter().flatten().chain(named) {
            // PostgreSQL reports a key that it needs and refuses.
            let _ = revoke(&key, 0o077);
        }
        revoke(dir, FORBIDDEN)
    })
    .await
}

/// Removes the lock files of the server's sockets if a power cut has lost their contents. PostgreSQL refuses to start
/// with them. The guardian does the same for `postmaster.pid`.
pub(crate) async fn remove_empty_locks(job: &JobCx) -> Result<(), JobError> {
    const NAME: &str = "unix_socket_directories";
    let (config, dir) = (job.ctx().config(), job.ctx().data_dir());
    let pid_file = dir.join("postmaster.pid");
    let list = match config.postgresql.parameters.get(NAME) {
        Some(list) => list.as_str().map(str::to_owned),
        // Only a start after a crash waits for `postgres -C`.
        None if job.blocking(move || Ok(pid_file.exists())).await? => {
            archive::setting(job, NAME).await
        }
        None => None,
    };
    job.blocking(move || {
        for sockets in list.iter().flat_map(|list| list.split(',')) {
            let name = format!(".s.PGSQL.{}", config.postgresql.port);
            let sockets = dir.join(sockets.trim().trim_matches('"'));
            let lock = sockets.join(format!("{name}.lock"));
            let is_empty = fs::read(&lock).is_ok_and(|text| text.iter().all(|byte| *byte == 0));
            let is_stale = is_empty && UnixStream::connect(sockets.join(name)).is_err();
            if is_stale && fs::remove_file(&lock).is_ok() {
                tracing::info!("removed the empty lock file {}", lock.display());
            }
        }
        Ok(())
    })
    .await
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
            assert!(needs_repair(&dir));
            settle_mode(&dir).expect("settled");
            assert!(!needs_repair(&dir));
            assert_eq!(fs::metadata(&dir).expect("there").mode() & 0o777, outside);
        }
    }
}
