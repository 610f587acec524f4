//! Processes as `/proc` shows them, read without allocating: killing PostgreSQL must work on a
//! machine that has no memory left.
#![expect(
    unsafe_code,
    reason = "getdents64 and readlink on buffers of our own: std's forms allocate"
)]

use crate::directory::DirectoryId;
use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sys::stat::Mode;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::fmt::Display;
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

/// Buffer size for a link in `/proc`: Linux's `PATH_MAX`.
pub const LINK_MAX: usize = 4096;

/// What the kernel appends to a link whose target was removed.
const DELETED: &[u8] = b" (deleted)";

/// A snapshot of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The process ID.
    pub pid: i32,
    /// The pid of the parent.
    pub parent: i32,
    /// The state letter in `/proc/<pid>/stat`, such as `Z` (zombie) or `X` (dead).
    pub state: u8,
    /// Start time in clock ticks since boot. With the pid it identifies a process uniquely.
    pub start: u64,
}

impl Process {
    /// Whether the process can still run, that is, is neither a zombie nor dead.
    pub fn is_alive(&self) -> bool {
        !matches!(self.state, b'Z' | b'X')
    }

    /// Reads one process from `/proc`; `None` if the process no longer exists.
    pub fn read(pid: i32) -> Option<Self> {
        let mut buffer = [0u8; 1024];
        let file = open_proc(pid, "stat")?;
        let n = nix::unistd::read(&file, &mut buffer).ok()?;
        Self::parse(buffer.get(..n)?)
    }

    /// Reads the text of `/proc/<pid>/stat`; the name in it may contain anything, brackets too.
    pub fn parse(stat: &[u8]) -> Option<Self> {
        let open = stat.iter().position(|b| *b == b'(')?;
        let close = stat.iter().rposition(|b| *b == b')')?;
        let pid = number(stat.get(..open)?)?;
        let mut fields = stat
            .get(close + 1..)?
            .split(|b| *b == b' ')
            .filter(|f| !f.is_empty());
        let state = *fields.next()?.first()?;
        let parent = number(fields.next()?)?;
        // `starttime` is field 22 in proc(5), counted from 1; the two fields after the name are already consumed.
        let start = fields.nth(17).and_then(number)?;
        Some(Self {
            pid,
            parent,
            state,
            start,
        })
    }

    /// Sends a signal to exactly this process, never to a later one with the same pid. Returns whether
    /// it was sent.
    pub fn signal(&self, signal: Signal) -> bool {
        let Some(fd) = pidfd(self.pid) else {
            return false;
        };
        // Open the pidfd first and compare the start time afterwards, so that pid reuse cannot interfere.
        match Self::read(self.pid) {
            Some(now) if now.start == self.start => pidfd_send_signal(&fd, signal).is_ok(),
            _ => false,
        }
    }
}

/// Opens a pidfd, which becomes readable when the process exits.
pub fn pidfd(pid: i32) -> Option<OwnedFd> {
    pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()
}

/// Parses a decimal number, ignoring surrounding whitespace.
fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.trim().parse().ok()
}

/// A short path under `/proc`, built on the stack.
fn proc_path(pid: i32, name: impl Display) -> ([u8; 48], usize) {
    let mut path = [0u8; 48];
    let mut rest = path.as_mut_slice();
    // 48 bytes hold `/proc/`, ten digits and every name used here.
    let _ = write!(rest, "/proc/{pid}/{name}");
    let left = rest.len();
    (path, 48 - left)
}

fn open_proc(pid: i32, name: &str) -> Option<OwnedFd> {
    let (path, n) = proc_path(pid, name);
    open(
        path.get(..n)?,
        OFlag::O_RDONLY | OFlag::O_CLOEXEC,
        Mode::empty(),
    )
    .ok()
}

/// Reads a link of a process (`cwd`, `exe`) into `buffer`, without the suffix ` (deleted)`.
fn link(pid: i32, name: impl Display, buffer: &mut [u8; LINK_MAX]) -> Option<&[u8]> {
    let (path, _) = proc_path(pid, name);
    // SAFETY: `path` is NUL-terminated (it is zeroed and longer than what is written), and the kernel
    // writes at most `LINK_MAX` bytes into `buffer`.
    let n = unsafe { libc::readlink(path.as_ptr().cast(), buffer.as_mut_ptr().cast(), LINK_MAX) };
    let text = buffer.get(..usize::try_from(n).ok()?)?;
    Some(text.strip_suffix(DELETED).unwrap_or(text))
}

/// The current path of a file that this process has open, read into `buffer`.
pub fn path_of(fd: RawFd, buffer: &mut [u8; LINK_MAX]) -> Option<&[u8]> {
    link(
        nix::unistd::getpid().as_raw(),
        format_args!("fd/{fd}"),
        buffer,
    )
}

/// Whether a process has `data_dir` as its working directory and is a PostgreSQL server program.
/// Every server process enters its data directory at start and stays there (`ChangeToDataDir`), so
/// this finds postmasters, their children, orphans and single-user servers alike. It does not match
/// an operator's shell or a server of another cluster.
///
/// Some distributions give the program another name (`postgresql.bin_name.postgres`). The
/// postmaster's children then still have the process title `postgres: …`.
pub fn is_server_in(pid: i32, data_dir: &[u8]) -> bool {
    if !works_in(pid, data_dir) {
        return false;
    }
    let mut buffer = [0u8; LINK_MAX];
    let program = link(pid, "exe", &mut buffer);
    let name = program.and_then(|path| path.rsplit(|b| *b == b'/').next());
    name.is_some_and(|name| name.starts_with(b"postgres") || name == b"postmaster")
        || Server::of(pid) == Some(Server::Child)
}

/// Whether `directory` is the working directory of the process `pid`, or was until it was removed or hidden by a mount.
pub fn works_in(pid: i32, directory: &[u8]) -> bool {
    let mut buffer = [0u8; LINK_MAX];
    link(pid, "cwd", &mut buffer) == Some(directory) && !has_own_directory(pid, directory)
}

/// Whether `path` is known to name another directory for the process than for us, as it may in a container. If that is
/// unknown, the process counts as ours, because fencing must not miss a server.
fn has_own_directory(pid: i32, path: &[u8]) -> bool {
    let (mut first, mut second) = ([0u8; LINK_MAX], [0u8; LINK_MAX]);
    let me = nix::unistd::getpid().as_raw();
    if link(pid, "ns/mnt", &mut first) == link(me, "ns/mnt", &mut second) {
        return false;
    }
    // A server whose working directory is hidden still writes its control file by this path, so both count.
    let (Some(used), Some(named)) = (
        directory_of(pid, "cwd", b""),
        directory_of(pid, "root", path),
    ) else {
        return false;
    };
    match DirectoryId::of(path) {
        Ok(ours) => ours != used && ours != named,
        Err(error) => error == Errno::ENOENT,
    }
}

/// The directory at the path `below` from a link of a process.
fn directory_of(pid: i32, name: &str, below: &[u8]) -> Option<DirectoryId> {
    let mut path = [0u8; LINK_MAX];
    let mut rest = path.as_mut_slice();
    write!(rest, "/proc/{pid}/{name}").ok()?;
    rest.write_all(below).ok()?;
    let length = LINK_MAX - rest.len();
    DirectoryId::of(path.get(..length)?).ok()
}

/// The kind of a `postgres` process, according to its command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// A postmaster, or a child of one that has not set its process title yet.
    Postmaster,
    /// A backend or another child of a postmaster.
    Child,
    /// A server without a postmaster: single-user, bootstrap, checks.
    Tool,
}

impl Server {
    /// Classifies a process for which [`is_server_in`] is true. Returns `None` if the process has exited.
    pub fn of(pid: i32) -> Option<Self> {
        let mut buffer = [0u8; 512];
        let file = open_proc(pid, "cmdline")?;
        let n = nix::unistd::read(&file, &mut buffer)
            .ok()
            .filter(|n| *n > 0)?;
        Some(Self::from_words(buffer.get(..n)?))
    }

    /// Classifies a command line. Children of a postmaster show their process title in it (PostgreSQL's `ps_status.c`);
    /// the modes without a postmaster are chosen by the first argument (its `main.c`).
    fn from_words(words: &[u8]) -> Self {
        if words.starts_with(b"postgres: ") {
            return Self::Child;
        }
        match words.split(|b| *b == 0).nth(1) {
            Some(b"--single" | b"--boot" | b"--check" | b"--describe-config") => Self::Tool,
            _ => Self::Postmaster,
        }
    }
}

/// Replaces `into` with all processes that this machine shows, in no order.
///
/// # Errors
/// `/proc` cannot be read.
pub fn all(into: &mut Vec<Process>) -> nix::Result<()> {
    into.clear();
    let dir = open(
        "/proc",
        OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC,
        Mode::empty(),
    )?;
    let mut buffer = [0u64; 1024];
    loop {
        // SAFETY: the kernel writes at most the given number of bytes, all of them inside `buffer`,
        // whose alignment is that of `struct linux_dirent64`.
        let n = unsafe {
            libc::syscall(
                libc::SYS_getdents64,
                dir.as_raw_fd(),
                buffer.as_mut_ptr(),
                size_of_val(&buffer),
            )
        };
        let n = usize::try_from(Errno::result(n)?).unwrap_or(0);
        if n == 0 {
            return Ok(());
        }
        // SAFETY: the buffer is plain numbers, fully initialised, and `n` is at most its size.
        let bytes = unsafe { std::slice::from_raw_parts(buffer.as_ptr().cast::<u8>(), n) };
        entries(bytes, |pid| into.extend(Process::read(pid)));
    }
}

/// Calls `found` for each numeric name in a buffer of `struct linux_dirent64` (getdents64(2)): inode and
/// offset (8 bytes each), length of the record (2), type (1), name with its NUL.
fn entries(mut bytes: &[u8], mut found: impl FnMut(i32)) {
    while let Some(length) = bytes.get(16..18) {
        let length = usize::from(u16::from_ne_bytes([length[0], length[1]]));
        let Some((record, rest)) = bytes.split_at_checked(length) else {
            return;
        };
        if length == 0 {
            return;
        }
        let name = record
            .get(19..)
            .and_then(|name| name.split(|b| *b == 0).next());
        if let Some(pid) = name.and_then(number) {
            found(pid);
        }
        bytes = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_brackets_and_blanks_does_not_confuse_the_parser() {
        let stat = b"4711 (a) (b c)) S 42 1 1 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 987654 1 2 3\n";
        let expected = Process {
            pid: 4711,
            parent: 42,
            state: b'S',
            start: 987_654,
        };
        assert_eq!(Process::parse(stat), Some(expected));
        for cut in 0..stat.len() - 8 {
            let _ = Process::parse(&stat[..cut]);
        }
    }

    #[test]
    fn the_list_holds_this_process_and_its_parent() {
        let mut list = Vec::new();
        all(&mut list).unwrap();
        let me = i32::try_from(std::process::id()).unwrap();
        let mine = list.iter().find(|p| p.pid == me).expect("this process");
        assert!(mine.is_alive());
        assert_eq!(mine.parent, nix::unistd::getppid().as_raw());
        assert_eq!(Process::read(me).map(|p| p.start), Some(mine.start));
    }

    #[test]
    fn server_processes_are_classified_by_their_command_line() {
        let server = |words: &str| Server::from_words(words.as_bytes());
        assert_eq!(server("/bin/postgres\0-D\0/data\0"), Server::Postmaster);
        assert_eq!(server("/bin/postgres\0--port=1\0"), Server::Postmaster);
        assert_eq!(server("postgres: walwriter \0\0"), Server::Child);
        assert_eq!(
            server("postgres: main: app app [local] idle"),
            Server::Child
        );
        assert_eq!(server("/bin/postgres\0--single\0-D\0/data\0"), Server::Tool);
    }

    #[test]
    fn a_process_with_another_start_time_is_not_signalled() {
        let me = Process::read(i32::try_from(std::process::id()).unwrap()).expect("this process");
        assert!(
            !Process {
                start: me.start + 1,
                ..me
            }
            .signal(Signal::KILL)
        );
    }
}
