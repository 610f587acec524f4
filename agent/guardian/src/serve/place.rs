//! Where PostgreSQL's processes work. The configured path may lead elsewhere at each start, and the directory may be
//! renamed while it is in use.

use crate::directory::{Directory, DirectoryId};
use crate::{canonical, proc};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The data directory.
#[derive(Debug)]
pub(super) struct Place {
    configured: PathBuf,
    /// The directory as `/proc` shows it for PostgreSQL's processes.
    path: PathBuf,
    /// Open and locked while a process of PostgreSQL may run.
    held: Option<Directory>,
}

impl Place {
    pub fn new(configured: &Path) -> Self {
        Self {
            configured: configured.to_owned(),
            path: canonical(configured),
            held: None,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn bytes(&self) -> &[u8] {
        self.path.as_os_str().as_bytes()
    }

    /// Resolves the configured path again. If the process `pid` works in that directory, its name for it is used, which
    /// differs behind a bind mount. Returns whether the path has changed.
    pub fn resolve(&mut self, pid: Option<i32>) -> bool {
        let same = |cwd: &PathBuf| {
            DirectoryId::of(cwd).is_ok_and(|used| DirectoryId::of(&self.configured) == Ok(used))
        };
        let cwd = pid.map(|pid| PathBuf::from(format!("/proc/{pid}/cwd")));
        let used = cwd.filter(same).and_then(|cwd| cwd.read_link().ok());
        let path = used.unwrap_or_else(|| canonical(&self.configured));
        std::mem::replace(&mut self.path, path) != self.path
    }

    /// Follows a rename of the held directory, without accessing a disk. Returns whether the path has changed.
    pub fn follow(&mut self) -> bool {
        let mut buffer = [0; proc::LINK_MAX];
        let now = self
            .held
            .as_ref()
            .and_then(|held| proc::path_of(held.fd(), &mut buffer));
        let Some(now) = now.filter(|now| *now != self.bytes()) else {
            return false;
        };
        self.path = OsStr::from_bytes(now).into();
        true
    }

    /// Locks the directory, as far as the file system allows. Returns `false` if another guardian has locked it too.
    pub fn hold(&mut self, session: &str) -> bool {
        self.held = Directory::open(&self.path).ok();
        self.held
            .as_ref()
            .is_none_or(|held| held.lock(session).is_err() || !held.is_locked_by_another(session))
    }

    /// No process of PostgreSQL is left. An open directory would keep the volume from being unmounted.
    pub fn release(&mut self) {
        self.held = None;
    }
}
