//! Identifies a directory by device and inode. One path can name different directories: before and after a mount, or
//! in two mount namespaces.

use nix::NixPath;
use nix::errno::Errno;
use nix::sys::stat::stat;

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
