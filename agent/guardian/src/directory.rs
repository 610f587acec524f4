//! Identifies a directory by device and inode, and locks it. One path can name different directories: before and after
//! a mount, or in two mount namespaces.
//!
//! The lock shows that PostgreSQL runs in the directory. Unlike a pid or a socket, it is seen from every container on
//! the host. A directory can only have read locks, so each guardian locks one byte of its own, and then looks for others.

use nix::NixPath;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::libc;
use nix::sys::stat::{Mode, stat};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;

/// Why a directory that another guardian has locked must not be used. The subject of the sentence is the directory.
pub const IN_USE: &str = "is in use by PostgreSQL of another agent or container";

/// The identity of a directory. It is the same through every symbolic link and bind mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryId {
    device: nix::libc::dev_t,
    inode: nix::libc::ino_t,
}

impl DirectoryId {
    /// The directory that `path` leads to now. A local directory that is in use needs no disk access, but a network
    /// file system may block. Does not allocate for paths below 1024 bytes.
    ///
    /// # Errors
    /// Those of stat(2).
    pub fn of<P: NixPath + ?Sized>(path: &P) -> Result<Self, Errno> {
        let found = stat(path)?;
        Ok(Self {
            device: found.st_dev,
            inode: found.st_ino,
        })
    }
}

/// An open directory. Its lock ends when it is dropped, or when the process dies.
#[derive(Debug)]
pub struct Directory(OwnedFd);

impl Directory {
    /// Opens the directory that `path` leads to now. May block like [`DirectoryId::of`].
    ///
    /// # Errors
    /// Those of open(2).
    pub fn open(path: &Path) -> Result<Self, Errno> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        open(path, flags, Mode::empty()).map(Self)
    }

    /// The descriptor, whose link in `/proc` follows a rename of the directory.
    pub fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Locks the directory for the guardian with this session id.
    ///
    /// # Errors
    /// The file system has no locks.
    pub fn lock(&self, session: &str) -> Result<(), Errno> {
        let lock = range(libc::F_RDLCK, byte_of(session), 1);
        fcntl(&self.0, FcntlArg::F_OFD_SETLK(&lock)).map(drop)
    }

    /// Whether a guardian with another session id has locked the directory. With an empty `session`, any guardian counts.
    pub fn is_locked_by_another(&self, session: &str) -> bool {
        let mut found = range(libc::F_WRLCK, 0, 0);
        fcntl(&self.0, FcntlArg::F_OFD_GETLK(&mut found)).is_ok()
            && libc::c_int::from(found.l_type) != libc::F_UNLCK
            && found.l_start != byte_of(session)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // A forked child may still share the descriptor.
        let _ = fcntl(&self.0, FcntlArg::F_OFD_SETLK(&range(libc::F_UNLCK, 0, 0)));
    }
}

/// Like [`Directory::is_locked_by_another`]; `false` if there is no directory at `path`.
pub fn is_locked_by_another(path: &Path, session: &str) -> bool {
    Directory::open(path).is_ok_and(|directory| directory.is_locked_by_another(session))
}

/// A positive offset from the first digits of a session id; zero for an empty id.
fn byte_of(session: &str) -> libc::off_t {
    let digits = session.get(..7).unwrap_or_default();
    libc::off_t::from_str_radix(digits, 16).map_or(0, |number| number + 1)
}

/// A `length` of zero reaches to the end of the file.
fn range(kind: libc::c_int, start: libc::off_t, length: libc::off_t) -> libc::flock {
    libc::flock {
        l_type: libc::c_short::try_from(kind).unwrap_or_default(),
        l_whence: 0,
        l_start: start,
        l_len: length,
        l_pid: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_seen_by_all_but_its_owner_until_it_is_dropped() {
        let temp = tempfile::tempdir().expect("a directory");
        let seen = || {
            ["", "0000000a", "0000001a"].map(|session| is_locked_by_another(temp.path(), session))
        };
        assert_eq!(seen(), [false; 3]);
        let held = Directory::open(temp.path()).expect("open");
        held.lock("0000000a").expect("lock");
        assert_eq!(seen(), [true, false, true]);
        drop(held);
        assert_eq!(seen(), [false; 3]);
    }
}
