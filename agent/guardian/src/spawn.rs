//! Starts or adopts a postmaster, and sets up the guardian's child processes.
#![expect(
    unsafe_code,
    reason = "fork and exec, and descriptors by number before exec"
)]

use super::namespace::Init;
use super::proc::{self, Process};
use nix::libc;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, pthread_sigmask};
use nix::unistd::{ForkResult, Pid, fork, getpid, getppid, setsid};
use proto::fence::wire::Start;
use std::ffi::{CString, OsStr};
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

/// Exit status of a child that could not execute the program, as in a shell.
const NOT_EXECUTED: i32 = 127;

/// How long a start waits for a zombie postmaster to be reaped before it removes the zombie's lock files.
const REAP_LIMIT: Duration = Duration::from_secs(2);

/// A handle of a postmaster that is safe against pid reuse.
#[derive(Debug)]
pub struct Postmaster {
    /// The postmaster's process.
    pub process: Process,
    /// Becomes readable when the postmaster exits. Also used to send signals.
    pub pidfd: OwnedFd,
    /// Whether the postmaster is the guardian's child: then its exit status is known, and it dies with the guardian.
    pub is_child: bool,
    /// The init process of the postmaster's PID namespace, if any. That process is then the guardian's direct child.
    pub init: Option<Init>,
}

impl Postmaster {
    /// The pid of the guardian's child whose exit means that the postmaster has exited.
    pub fn child(&self) -> Option<i32> {
        let direct = self.is_child.then_some(self.process.pid);
        self.init.as_ref().map(|init| init.process.pid).or(direct)
    }
}

/// Why a postmaster could not be started or adopted.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    /// A string contains a NUL byte, or the command is empty.
    #[error("bad command line or environment")]
    BadCommand,
    /// A system call failed.
    #[error("start the postmaster")]
    System(#[from] nix::Error),
    /// The process has already exited.
    #[error("process {0} is gone")]
    Gone(i32),
    /// The kernel refused to create a PID namespace, or the namespace's init process did not
    /// respond.
    #[error("start the postmaster in a PID namespace: {0}")]
    Namespace(&'static str),
    /// The process is not a PostgreSQL server in this data directory.
    #[error("process {0} is not a PostgreSQL server in this data directory")]
    NotOurs(i32),
}

/// The postmaster's command line as validated C strings, so that the forked child need not convert or allocate
/// anything.
#[derive(Debug)]
pub struct Prepared<'a> {
    argv: Vec<CString>,
    env: Vec<CString>,
    log: Option<CString>,
    cwd: Option<CString>,
    data_dir: &'a Path,
    oom_score: i32,
}

impl<'a> Prepared<'a> {
    /// Validates the command. `oom_score` is the postmaster's `oom_score_adj`.
    ///
    /// # Errors
    /// [`SpawnError::BadCommand`].
    pub fn new(start: &Start, data_dir: &'a Path, oom_score: i32) -> Result<Self, SpawnError> {
        let text =
            |bytes: &Vec<u8>| CString::new(bytes.clone()).map_err(|_| SpawnError::BadCommand);
        let argv: Vec<CString> = start.argv.iter().map(text).collect::<Result<_, _>>()?;
        if argv.is_empty() {
            return Err(SpawnError::BadCommand);
        }
        let pair =
            |(name, value): &(Vec<u8>, Vec<u8>)| text(&[name.as_slice(), b"=", value].concat());
        let mut env: Vec<CString> = start.env.iter().map(pair).collect::<Result<_, _>>()?;
        // Make PostgreSQL reset the OOM score of backends. If they inherited the postmaster's
        // protection, the kernel would kill every other program before the query that uses up the
        // memory (PostgreSQL manual, "Linux Memory Overcommit"). The value for backends is 0, or
        // the operator's PG_OOM_ADJUST_VALUE.
        if oom_score < 0
            && !start
                .env
                .iter()
                .any(|(name, _)| name == b"PG_OOM_ADJUST_FILE")
        {
            env.push(c"PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj".to_owned());
        }
        let log = (!start.log.is_empty())
            .then(|| text(&start.log))
            .transpose()?;
        let cwd = (!start.cwd.is_empty())
            .then(|| text(&start.cwd))
            .transpose()?;
        Ok(Self {
            argv,
            env,
            log,
            cwd,
            data_dir,
            oom_score,
        })
    }

    /// Executes the postmaster in a newly forked child. All steps that may block, such as opening the log and loading
    /// the program, run here, so that a stalled disk blocks only the child. Setup errors are ignored, except for the
    /// parent-death signal.
    pub fn become_it(&self, parent: Option<Pid>) -> ! {
        let _ = setsid();
        if prctl::set_pdeathsig(Signal::SIGKILL).is_err() || parent.is_some_and(|p| getppid() != p)
        {
            // Do not start PostgreSQL: its parent (the guardian) has already died, or the
            // parent-death signal could not be set.
            exit_now(NOT_EXECUTED);
        }
        let _ = pthread_sigmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None);
        set_oom_score(self.oom_score);
        self.redirect();
        close_others(&[]);
        forget_the_dead(self.data_dir);
        let pointers = |list: &[CString]| -> Vec<*const libc::c_char> {
            list.iter()
                .map(|s| s.as_ptr())
                .chain([std::ptr::null()])
                .collect()
        };
        let (argv, env) = (pointers(&self.argv), pointers(&self.env));
        if let Some(program) = self.argv.first() {
            // SAFETY: all pointers are to NUL-terminated texts that outlive the call, and both lists end
            // with a null pointer.
            unsafe { libc::execve(program.as_ptr(), argv.as_ptr(), env.as_ptr()) };
        }
        exit_now(NOT_EXECUTED)
    }

    /// Sets the postmaster's standard streams and working directory.
    fn redirect(&self) {
        // SAFETY: plain system calls on descriptors and texts that are valid here.
        unsafe {
            libc::signal(libc::SIGPIPE, libc::SIG_DFL);
            let null = libc::open(c"/dev/null".as_ptr(), libc::O_RDWR);
            libc::dup2(null, 0);
            if let Some(log) = &self.log {
                let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND;
                let fd = libc::open(log.as_ptr(), flags, 0o600);
                if fd >= 0 {
                    libc::dup2(fd, 1);
                    libc::dup2(fd, 2);
                }
            }
            if let Some(cwd) = &self.cwd {
                libc::chdir(cwd.as_ptr());
            }
        }
    }
}

/// Starts a postmaster as our child.
///
/// # Errors
/// See [`SpawnError`]. A program that cannot be executed is reported later, as exit status 127.
pub fn start(prepared: &Prepared<'_>) -> Result<Postmaster, SpawnError> {
    let parent = getpid();
    // SAFETY: this process has one thread, so the child finds no lock held.
    match unsafe { fork() }? {
        ForkResult::Child => prepared.become_it(Some(parent)),
        ForkResult::Parent { child } => hold(child.as_raw()),
    }
}

/// Opens a handle of a child or grandchild that has not been reaped, so its pid cannot have been reused.
pub fn hold(pid: i32) -> Result<Postmaster, SpawnError> {
    let pidfd = proc::pidfd(pid).ok_or(SpawnError::Gone(pid))?;
    let process = Process::read(pid).ok_or(SpawnError::Gone(pid))?;
    Ok(Postmaster {
        process,
        pidfd,
        is_child: true,
        init: None,
    })
}

/// Removes the lock files of a zombie postmaster. PostgreSQL considers that pid alive and refuses to start, and a
/// container's init process may reap late or never. Also removes a `postmaster.pid` whose contents a power cut has lost.
fn forget_the_dead(data_dir: &Path) {
    let file = data_dir.join("postmaster.pid");
    let Ok(text) = std::fs::read_to_string(&file) else {
        return;
    };
    // A server that is starting right now also has an empty file for a moment.
    if text.bytes().all(|byte| byte == 0) && is_unused(data_dir) {
        let _ = std::fs::remove_file(&file);
        return;
    }
    // Lines of the file (PostgreSQL's `miscadmin.h`): pid, directory, start time, port, socket directory.
    let mut lines = text.lines();
    let Some(pid) = lines.next().and_then(|line| line.trim().parse().ok()) else {
        return;
    };
    let begin = crate::clock::now();
    while Process::read(pid).is_some_and(|p| !p.is_alive()) {
        if crate::clock::now().since(begin) < REAP_LIMIT {
            std::thread::sleep(REAP_LIMIT / 200);
            continue;
        }
        // A zombie holds no resources, so its lock files can be removed, including the socket's
        // lock file.
        if let (Some(port), Some(dir)) = (lines.nth(2), lines.next()) {
            let _ = std::fs::remove_file(Path::new(dir).join(format!(".s.PGSQL.{port}.lock")));
        }
        let _ = std::fs::remove_file(&file);
        return;
    }
}

/// Whether it is known that no server process works in this directory.
fn is_unused(data_dir: &Path) -> bool {
    let mut all = Vec::new();
    let uses_it =
        |process: &Process| proc::is_server_in(process.pid, data_dir.as_os_str().as_bytes());
    proc::all(&mut all).is_ok() && !all.iter().any(uses_it)
}

/// Adopts a running postmaster.
///
/// # Errors
/// See [`SpawnError`].
pub fn adopt(pid: i32, data_dir: &[u8]) -> Result<Postmaster, SpawnError> {
    // Open the pidfd first, so that the following checks apply to the process that it refers to.
    let pidfd = proc::pidfd(pid).ok_or(SpawnError::Gone(pid))?;
    let process = Process::read(pid)
        .filter(Process::is_alive)
        .ok_or(SpawnError::Gone(pid))?;
    let is_named = || proc::works_in(pid, data_dir) && lock_file_names(pid, data_dir);
    if !proc::is_server_in(pid, data_dir) && !is_named() {
        return Err(SpawnError::NotOurs(pid));
    }
    let is_child = process.parent == getpid().as_raw();
    Ok(Postmaster {
        process,
        pidfd,
        is_child,
        init: None,
    })
}

/// Whether `postmaster.pid` names this process. This recognizes a server whose program was renamed.
fn lock_file_names(pid: i32, data_dir: &[u8]) -> bool {
    let file = Path::new(OsStr::from_bytes(data_dir)).join("postmaster.pid");
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines()
        .next()
        .and_then(|line| line.trim().parse().ok())
        == Some(pid)
}

/// Closes every descriptor above the standard streams except those in `keep` (at most three).
pub fn close_others(keep: &[RawFd]) {
    let mut first: u32 = 3;
    let mut sorted: [u32; 4] = [u32::MAX; 4];
    for (slot, fd) in sorted.iter_mut().zip(keep) {
        *slot = u32::try_from(*fd).unwrap_or(u32::MAX);
    }
    sorted.sort_unstable();
    for fd in sorted {
        if fd > first {
            // SAFETY: a plain system call; nothing that this process still uses has these numbers.
            unsafe {
                libc::syscall(
                    libc::SYS_close_range,
                    first,
                    fd - u32::from(fd != u32::MAX),
                    0,
                )
            };
        }
        first = fd.saturating_add(1).max(first);
    }
}

/// Exits a forked child without running the parent's exit handlers.
pub fn exit_now(status: i32) -> ! {
    // SAFETY: ends the process, nothing else.
    unsafe { libc::_exit(status) }
}

/// How likely the kernel is to kill this process when memory runs out; `None` when it cannot be read.
pub fn oom_score() -> Option<i32> {
    std::fs::read_to_string("/proc/self/oom_score_adj")
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Sets this process's `oom_score_adj`, and returns whether that succeeded. Does not allocate.
pub fn set_oom_score(score: i32) -> bool {
    use std::io::Write;
    let mut text = [0u8; 16];
    let mut rest = text.as_mut_slice();
    let _ = write!(rest, "{score}");
    let n = 16 - rest.len();
    let Ok(fd) = nix::fcntl::open(
        c"/proc/self/oom_score_adj",
        nix::fcntl::OFlag::O_WRONLY | nix::fcntl::OFlag::O_CLOEXEC,
        nix::sys::stat::Mode::empty(),
    ) else {
        return false;
    };
    nix::unistd::write(&fd, text.get(..n).unwrap_or_default()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn backends_of_a_protected_postmaster_get_an_ordinary_oom_score() {
        let environment = |score: i32, own: &[(&str, &str)]| {
            let bytes = |(name, value): &(&str, &str)| {
                (name.as_bytes().to_vec(), value.as_bytes().to_vec())
            };
            let start = Start {
                argv: vec![b"postgres".to_vec()],
                env: own.iter().map(bytes).collect(),
                log: Vec::new(),
                cwd: Vec::new(),
                bounded: false,
            };
            Prepared::new(&start, Path::new("/"), score).unwrap().env
        };
        let reset = c"PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj";
        assert_eq!(environment(-900, &[]), [reset.to_owned()]);
        assert!(environment(300, &[]).is_empty());
        let own = environment(-900, &[("PG_OOM_ADJUST_FILE", "/a")]);
        assert_eq!(own, [c"PG_OOM_ADJUST_FILE=/a".to_owned()]);
    }

    /// `bin_name.postgres` can rename the executable, so the server is recognized by the pid in `postmaster.pid`.
    #[test]
    fn a_server_with_a_renamed_executable_is_adopted() {
        let scratch = tempfile::tempdir().expect("a directory");
        let dir = scratch.path().canonicalize().unwrap();
        let mut server = Command::new("sleep")
            .arg("60")
            .current_dir(&dir)
            .spawn()
            .unwrap();
        let pid = i32::try_from(server.id()).unwrap();
        let adopted = || adopt(pid, dir.as_os_str().as_bytes());
        assert!(matches!(adopted(), Err(SpawnError::NotOurs(_))));
        std::fs::write(
            dir.join("postmaster.pid"),
            format!("{pid}\n{}\n", dir.display()),
        )
        .unwrap();
        assert_eq!(adopted().unwrap().process.pid, pid);
        server.kill().unwrap();
        server.wait().unwrap();
    }
}
