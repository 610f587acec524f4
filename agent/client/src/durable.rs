//! Replaces files atomically and durably: after a crash at any moment there is the old file or the new one.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

/// Who owns a file, and who may use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    /// The permissions, whatever the umask is.
    pub mode: u32,
    /// The owner; `None` for this process's user.
    pub user: Option<u32>,
    /// The group; `None` for that of any new file.
    pub group: Option<u32>,
}

impl Access {
    /// A file of this process's user.
    pub const fn mode(mode: u32) -> Self {
        Self {
            mode,
            user: None,
            group: None,
        }
    }

    /// That of an existing file.
    pub fn of(path: &Path) -> io::Result<Self> {
        let found = fs::metadata(path)?;
        Ok(Self {
            mode: found.mode() & 0o777,
            user: Some(found.uid()),
            group: Some(found.gid()),
        })
    }
}

/// Replaces `path` by way of `temporary`, a name in the same directory. The caller chooses that name, because whatever
/// reads the directory must ignore it, and the next write must find what a crash has left.
pub fn write(path: &Path, temporary: &Path, content: &[u8], access: Access) -> io::Result<()> {
    write_if(path, temporary, content, access, || Ok(()))
}

/// Like [`write()`], but the file is replaced only if `check` passes when all of `content` is on the disk.
pub fn write_if(
    path: &Path,
    temporary: &Path,
    content: impl Read,
    access: Access,
    check: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let written = create(temporary, content, access)
        .and_then(|()| check())
        .and_then(|()| fs::rename(temporary, path));
    if written.is_err() {
        // If this fails, the next write removes the file.
        let _ = fs::remove_file(temporary);
    }
    written.and_then(|()| sync_parent(path))
}

fn create(path: &Path, mut content: impl Read, access: Access) -> io::Result<()> {
    // Another user may have a leftover open, so a secret goes only into a new and private file.
    match fs::remove_file(path) {
        Err(err) if err.kind() != io::ErrorKind::NotFound => return Err(err),
        Ok(()) | Err(_) => {}
    }
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let mut file = options.open(path)?;
    io::copy(&mut content, &mut file)?;
    // A filter of system calls may forbid even a call that changes nothing.
    if access.user.is_some() || access.group.is_some() {
        fchown(&file, access.user, access.group)?;
    }
    file.set_permissions(Permissions::from_mode(access.mode))?;
    file.sync_all()
}

/// Makes it durable that `path` was created, renamed or removed.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::unistd::geteuid;

    #[test]
    fn a_file_keeps_its_mode_and_owner_and_a_leftover_gets_no_content() {
        let dir = tempfile::tempdir().expect("a directory");
        let [path, temporary, other] = ["a", "a.new", "other"].map(|name| dir.path().join(name));
        // The usual umask would remove the group's right to write.
        write(&path, &temporary, b"old", Access::mode(0o660)).expect("written");
        if geteuid().is_root() {
            std::os::unix::fs::chown(&path, Some(65_534), Some(65_533)).expect("another owner");
        }
        let before = Access::of(&path).expect("a file");
        assert_eq!(before.mode, 0o660);

        fs::write(&other, "left").expect("a file");
        fs::hard_link(&other, &temporary).expect("a leftover");
        write(&path, &temporary, b"new", before).expect("written");
        assert_eq!(Access::of(&path).expect("a file"), before);
        let texts = [&path, &other].map(|file| fs::read_to_string(file).expect("a file"));
        assert_eq!(texts, ["new", "left"]);
        assert!(!temporary.exists());
    }

    #[test]
    fn a_failed_write_leaves_only_the_old_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let [path, temporary] = ["a", "a.new"].map(|name| dir.path().join(name));
        fs::write(&path, "old").expect("a file");
        let refuse = || Err(io::Error::other("no"));
        assert!(write_if(&path, &temporary, &b"new"[..], Access::mode(0o600), refuse).is_err());
        assert_eq!(fs::read_to_string(&path).expect("a file"), "old");
        assert!(!temporary.exists());
    }

    #[test]
    fn a_write_fails_if_its_directory_cannot_be_synced() {
        let dir = tempfile::tempdir().expect("a directory");
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(dir.path(), &link).expect("a link");
        // The new file replaces the link through which its directory is named, so only the sync fails.
        let (path, temporary) = (link.join("link/link"), dir.path().join("new"));
        let error = write(&path, &temporary, b"new", Access::mode(0o600)).expect_err("no sync");
        assert_eq!(error.kind(), io::ErrorKind::NotADirectory);
        assert_eq!(fs::read_to_string(&link).expect("a file"), "new");
    }
}
