//! Reads and writes files. A write is atomic and durable, and a secret is never readable by others, not even briefly.

use crate::error::{CtlError, CtlResult, says};
use crate::say;
use garden_client::durable::{self, sync_parent};
use nix::errno::Errno;
use nix::libc;
use nix::unistd::{Group, User};
use std::ffi::CString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Who owns a file, and who may use it.
#[derive(Clone, Copy, Debug)]
pub struct Access(durable::Access);

impl Access {
    /// Everybody may read the file.
    pub const PUBLIC: Self = Self::mode(0o644);
    /// Only this user may read the file.
    pub const PRIVATE: Self = Self::mode(0o600);
    /// Everybody may run the file.
    pub const PROGRAM: Self = Self::mode(0o755);

    const fn mode(mode: u32) -> Self {
        Self(durable::Access::mode(mode))
    }

    /// The group of a service may read the file.
    pub fn group(name: &str) -> CtlResult<Self> {
        match Group::from_name(name) {
            Ok(Some(group)) => Ok(Self(durable::Access {
                group: Some(group.gid.as_raw()),
                ..durable::Access::mode(0o640)
            })),
            Ok(None) | Err(_) => no_account("group", name),
        }
    }

    /// Only the user of a service may read the file.
    pub fn user(name: &str) -> CtlResult<Self> {
        match User::from_name(name) {
            Ok(Some(user)) => Ok(Self(durable::Access {
                mode: 0o600,
                user: Some(user.uid.as_raw()),
                group: Some(user.gid.as_raw()),
            })),
            Ok(None) | Err(_) => no_account("user", name),
        }
    }

    /// Whoever may read the file may also run it.
    pub fn executable(self) -> Self {
        let mode = self.0.mode | ((self.0.mode & 0o444) >> 2);
        Self(durable::Access { mode, ..self.0 })
    }

    /// That of an existing file.
    pub fn of(path: &Path) -> CtlResult<Self> {
        durable::Access::of(path)
            .map(Self)
            .map_err(failed("read", path))
    }
}

fn no_account<T>(kind: &str, name: &str) -> CtlResult<T> {
    says(
        format!("there is no {kind} {name}"),
        "install the package of that service first",
    )
}

/// Converts an I/O error.
pub fn failed(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> CtlError + use<> {
    let what = format!("cannot {verb} {}", path.display());
    |source| CtlError::Io { what, source }
}

/// Whether there is a file. A path that cannot be examined is an error.
pub fn exists(path: impl AsRef<Path>) -> CtlResult<bool> {
    let path = path.as_ref();
    path.try_exists().map_err(failed("examine", path))
}

/// The text of a small file; `None` if the file is missing.
pub fn read_if_there(path: impl AsRef<Path>) -> CtlResult<Option<String>> {
    let path = path.as_ref();
    match garden_config::text::read_file(path) {
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some).map_err(failed("read", path)),
    }
}

/// The text of a small file that must exist.
pub fn read(path: impl AsRef<Path>) -> CtlResult<String> {
    let path = path.as_ref();
    read_if_there(path)?.ok_or_else(|| failed("read", path)(nix::Error::ENOENT.into()))
}

/// The entries of a directory, sorted. A missing directory has none.
pub fn entries(dir: impl AsRef<Path>) -> CtlResult<Vec<PathBuf>> {
    let dir = dir.as_ref();
    let listed: io::Result<Vec<PathBuf>> = match fs::read_dir(dir) {
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.and_then(|all| all.map(|entry| Ok(entry?.path())).collect()),
    };
    let mut paths = listed.map_err(failed("list", dir))?;
    paths.sort();
    Ok(paths)
}

/// Creates a directory with this mode, whatever the umask is, and its parents. An existing one stays as it is.
pub fn make_dir(dir: impl AsRef<Path>, mode: u32) -> CtlResult<()> {
    use std::os::unix::fs::DirBuilderExt;
    let dir = dir.as_ref();
    let umask = nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    let made = fs::DirBuilder::new().recursive(true).mode(mode).create(dir);
    nix::sys::stat::umask(umask);
    made.map_err(failed("create", dir))
}

/// The name under which a file or directory is written until it is complete.
pub fn unfinished(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.unfinished"))
}

/// Removes a file or a directory, if it is there.
pub fn remove(path: impl AsRef<Path>) -> CtlResult<()> {
    let path = path.as_ref();
    let removed = fs::symlink_metadata(path).and_then(|found| match found.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    });
    match removed {
        Err(err) if err.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(err)),
        _ => Ok(()),
    }
}

/// Renames durably.
pub fn rename(from: &Path, to: &Path) -> CtlResult<()> {
    fs::rename(from, to)
        .and_then(|()| sync_parent(to))
        .map_err(failed("write", to))
}

/// Exchanges two entries of one directory, atomically and durably.
pub fn exchange(one: &Path, other: &Path) -> CtlResult<()> {
    let exchanged = (|| {
        let name = |path: &Path| CString::new(path.as_os_str().as_encoded_bytes());
        let (from, to, here) = (name(one)?, name(other)?, libc::AT_FDCWD);
        // SAFETY: both pointers lead to strings that end with a zero and outlive the call. musl has no wrapper for it.
        Errno::result(unsafe {
            libc::syscall(
                libc::SYS_renameat2,
                here,
                from.as_ptr(),
                here,
                to.as_ptr(),
                libc::RENAME_EXCHANGE,
            )
        })?;
        sync_parent(other)
    })();
    exchanged.map_err(failed("replace", other))
}

/// Replaces a file. A running program keeps the former one.
pub fn write(path: impl AsRef<Path>, content: impl AsRef<[u8]>, access: Access) -> CtlResult<()> {
    let (path, new) = (path.as_ref(), unfinished(path.as_ref()));
    durable::write(path, &new, content.as_ref(), access.0).map_err(failed("write", path))
}

/// Writes a file if it differs, and reports that.
pub fn put(path: impl AsRef<Path>, content: impl AsRef<[u8]>, access: Access) -> CtlResult<()> {
    let path = path.as_ref();
    if !fs::read(path).is_ok_and(|found| found == content.as_ref()) {
        write(path, content, access)?;
        say!("==> installed {}", path.display());
    }
    Ok(())
}

/// Writes a file that the operator may edit later, unless it exists. Returns whether it was written.
pub fn keep(path: impl AsRef<Path>, content: impl AsRef<[u8]>, access: Access) -> CtlResult<bool> {
    let path = path.as_ref();
    let is_new = !exists(path)?;
    if is_new {
        write(path, content, access)?;
        say!("==> made {}", path.display());
    }
    Ok(is_new)
}
