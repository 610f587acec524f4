//! Finds the guardian of a data directory, or a free socket name for a new one.
//!
//! A socket name is only a hint: containers that share a network may use one path for different volumes, and a link may
//! have changed since the guardian started. So the guardian's command line is compared, which all versions share.

use garden_guardian::directory::{self, DirectoryId};
use garden_guardian::{canonical, proc, socket_name};
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, socket,
    sockopt::PeerCredentials,
};
use nix::unistd::geteuid;
use std::ffi::OsStr;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A guardian process, as its command line shows it.
struct Running {
    pid: i32,
    data_dir: PathBuf,
    socket: Option<String>,
}

impl Running {
    fn read(pid: i32) -> Option<Self> {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
        let value = |option: &[u8]| {
            words
                .iter()
                .skip_while(|word| **word != option)
                .nth(1)
                .copied()
        };
        (*words.get(1)? == b"guardian").then_some(())?;
        Some(Self {
            pid,
            data_dir: OsStr::from_bytes(value(b"--data-dir")?).into(),
            socket: value(b"--socket").map(|name| String::from_utf8_lossy(name).into_owned()),
        })
    }

    /// Whether it guards this directory; `None` if that is unknown.
    fn serves(&self, data_dir: &Path) -> Option<bool> {
        let root = PathBuf::from(format!("/proc/{}/root", self.pid));
        DirectoryId::of(&root).ok()?;
        let theirs = root.join(self.data_dir.strip_prefix("/").ok()?);
        Some(identity(&theirs)? == identity(data_dir)?)
    }
}

/// The nearest directory that exists, and the rest of the path below it.
fn identity(path: &Path) -> Option<(DirectoryId, &Path)> {
    for ancestor in path.ancestors() {
        match DirectoryId::of(ancestor) {
            Ok(id) => return Some((id, path.strip_prefix(ancestor).ok()?)),
            Err(Errno::ENOENT) => {}
            Err(_) => break,
        }
    }
    None
}

/// The socket of a running guardian of this directory.
fn running(data_dir: &Path) -> Option<String> {
    let resolved = canonical(data_dir);
    // Other paths may lead to a disk that hangs, so they are examined only if somebody has locked our directory.
    let is_locked = directory::is_locked_by_another(data_dir, "");
    let may_serve = |found: &Running| {
        let owner = std::fs::metadata(format!("/proc/{}", found.pid)).map(|meta| meta.uid());
        owner.is_ok_and(|uid| uid == 0 || uid == geteuid().as_raw())
            && (is_locked || found.data_dir == data_dir || found.data_dir == resolved)
    };
    let mut processes = Vec::new();
    proc::all(&mut processes).ok()?;
    let guardians = processes
        .iter()
        .filter_map(|process| Running::read(process.pid));
    guardians
        .filter(|found| may_serve(found) && found.serves(data_dir) == Some(true))
        .map(|found| found.socket.unwrap_or_else(|| socket_name(&found.data_dir)))
        .find(|name| listener(name).is_some())
}

/// The pid of the process that listens on this socket; zero if it is in another PID namespace.
fn listener(name: &str) -> Option<i32> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None).ok()?;
    connect(
        fd.as_raw_fd(),
        &UnixAddr::new_abstract(name.as_bytes()).ok()?,
    )
    .ok()?;
    Some(getsockopt(&fd, PeerCredentials).ok()?.pid())
}

/// Whether the process that listens on a socket is known not to guard this directory.
pub(super) fn is_stranger(pid: i32, data_dir: &Path) -> bool {
    pid == 0 || Running::read(pid).and_then(|found| found.serves(data_dir)) == Some(false)
}

/// The socket on which the guardian of this directory listens, or is to listen. Does blocking I/O.
pub(super) fn socket_of(data_dir: &Path) -> String {
    if let Some(name) = running(data_dir) {
        return name;
    }
    let usual = socket_name(&canonical(data_dir));
    let (mut name, mut number) = (usual.clone(), 0_u32);
    while listener(&name).is_some_and(|pid| is_stranger(pid, data_dir)) {
        number += 1;
        name = format!("{usual}-{number}");
    }
    name
}

/// Whether PostgreSQL runs in this directory under a guardian that this agent cannot reach. Does blocking I/O.
pub fn is_used_elsewhere(data_dir: &Path) -> bool {
    let absolute = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.into());
    directory::is_locked_by_another(&absolute, "") && listener(&socket_of(&absolute)).is_none()
}
