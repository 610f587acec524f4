//! Runs PostgreSQL in its own PID namespace, so that the kernel can kill all its processes at once.
//!
//! ```text
//! guardian ── first process of the namespace ── postmaster ── backends …
//!      └─ dies: SIGKILL (parent death) ─┘ dies: the kernel kills everything in the namespace
//! ```
//!
//! With the namespace, PostgreSQL is killed at the end of the lease even if every process of the
//! machine is suspended: a kernel timer kills the guardian, and the namespace dies with the
//! guardian. An unprivileged user creates the namespace through a user namespace that maps only
//! that user, so files of other owners appear to belong to `nobody`.
//!
//! Backends have different pids inside and outside the namespace. The postmaster is given the same
//! pid on both sides if possible, so that `postmaster.pid` and `pg_ctl` still work.
#![expect(
    unsafe_code,
    reason = "clone3, and wait in the form that gives the raw status"
)]

use super::proc::{self, Process};
use super::spawn::{self, Postmaster, Prepared, SpawnError};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socketpair};
use nix::unistd::{getegid, geteuid, pipe2, read, write};
use rustix::process::{Signal as RawSignal, pidfd_send_signal};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

/// Timeout for each step of the namespace's init process. It is long, because that process has no real-time priority.
/// The kernel timer enforces a deadline meanwhile.
const STEP_LIMIT: Duration = Duration::from_secs(10);

/// The maximum number of attempts to give the postmaster the same pid inside and outside the
/// namespace. An attempt fails only if another process starts in between.
const TRIES: u32 = 30;

/// Lets the kernel choose the pid.
const ANY: i32 = 0;

/// How long other processes, such as the logger, may outlive a postmaster that shut down cleanly.
const GRACE: Duration = Duration::from_millis(200);

/// The guardian's handle of the init process of a namespace.
#[derive(Debug)]
pub struct Init {
    /// The process as seen from outside the namespace.
    pub process: Process,
    pidfd: OwnedFd,
    line: OwnedFd,
}

impl Init {
    /// Kills all processes in the namespace.
    pub fn kill(&self) {
        let _ = pidfd_send_signal(&self.pidfd, RawSignal::KILL);
    }

    /// The postmaster's wait(2) status, if the postmaster exited before the init process.
    pub fn status(&self) -> Option<i32> {
        receive(&self.line, MsgFlags::MSG_DONTWAIT)
    }
}

/// Whether this process may create the namespaces. Containers and some distributions forbid it.
pub fn is_possible() -> bool {
    let ids = Ids(geteuid(), getegid());
    match clone3(libc::CLONE_NEWUSER | libc::CLONE_NEWPID, ANY) {
        Ok(0) => spawn::exit_now(i32::from(!map_ids(ids))),
        Ok(pid) => {
            let pid = nix::unistd::Pid::from_raw(pid);
            let status = nix::sys::wait::waitpid(pid, None);
            matches!(status, Ok(nix::sys::wait::WaitStatus::Exited(_, 0)))
        }
        Err(_) => false,
    }
}

/// Starts a postmaster in a fresh namespace.
///
/// # Errors
/// See [`SpawnError`]. A program that cannot be executed is reported later, as exit status 127.
pub fn start(prepared: &Prepared<'_>) -> Result<Postmaster, SpawnError> {
    let kind = SockType::SeqPacket;
    let (line, theirs) = socketpair(AddressFamily::Unix, kind, None, SockFlag::SOCK_CLOEXEC)?;
    let ids = Ids(geteuid(), getegid());
    let pid = match clone3(libc::CLONE_NEWUSER | libc::CLONE_NEWPID, ANY)? {
        0 => {
            drop(line);
            be_first(&theirs, prepared, ids)
        }
        pid => pid,
    };
    drop(theirs);
    let pidfd = proc::pidfd(pid).ok_or(SpawnError::Gone(pid))?;
    let process = Process::read(pid).ok_or(SpawnError::Gone(pid))?;
    let init = Init {
        process,
        pidfd,
        line,
    };
    match agree(&init) {
        Ok(mut postmaster) => {
            postmaster.init = Some(init);
            Ok(postmaster)
        }
        Err(error) => {
            init.kill();
            Err(error)
        }
    }
}

/// Makes the init process fork a postmaster with the same pid inside and outside the namespace, and lets the postmaster
/// run.
fn agree(init: &Init) -> Result<Postmaster, SpawnError> {
    let mut wanted = init.process.pid.saturating_add(1);
    let mut list = Vec::new();
    for left in (0..TRIES).rev() {
        tell(&init.line, wanted)?;
        let answer = answer(&init.line)?;
        if answer < 0 && wanted == ANY {
            return Err(SpawnError::Namespace(
                "the init process of the namespace cannot fork",
            ));
        }
        if answer < 0 {
            // Choosing a pid is not permitted, or this pid is unavailable.
            wanted = ANY;
            continue;
        }
        proc::all(&mut list)?;
        let child = list.iter().find(|p| p.parent == init.process.pid);
        let pid = child
            .ok_or(SpawnError::Namespace("the postmaster has exited"))?
            .pid;
        if pid == answer || wanted == ANY || left == 0 {
            let postmaster = spawn::hold(pid)?;
            tell(&init.line, 1)?;
            return Ok(postmaster);
        }
        tell(&init.line, 0)?;
        // Try the following pid, which the kernel will most likely assign next outside the namespace.
        wanted = pid.saturating_add(1);
    }
    Err(SpawnError::Namespace("no pid"))
}

fn tell(line: &OwnedFd, number: i32) -> nix::Result<()> {
    send(
        line.as_raw_fd(),
        &number.to_ne_bytes(),
        MsgFlags::MSG_NOSIGNAL,
    )
    .map(drop)
}

fn receive(line: &OwnedFd, flags: MsgFlags) -> Option<i32> {
    let mut number = [0u8; 4];
    match recv(line.as_raw_fd(), &mut number, flags) {
        Ok(4) => Some(i32::from_ne_bytes(number)),
        _ => None,
    }
}

fn answer(line: &OwnedFd) -> Result<i32, SpawnError> {
    let mut fds = [PollFd::new(line.as_fd(), PollFlags::POLLIN)];
    let _ = poll(
        &mut fds,
        PollTimeout::try_from(STEP_LIMIT).unwrap_or(PollTimeout::ZERO),
    );
    receive(line, MsgFlags::MSG_DONTWAIT).ok_or(SpawnError::Namespace(
        "the init process of the namespace does not respond",
    ))
}

/// Forks with these clone flags. Unless `pid` is [`ANY`], the child gets that pid in its namespace.
fn clone3(flags: i32, pid: i32) -> nix::Result<i32> {
    // SAFETY: the structure is plain numbers, all zero is valid.
    let mut arguments: libc::clone_args = unsafe { std::mem::zeroed() };
    arguments.flags = u64::from(flags.unsigned_abs());
    arguments.exit_signal = u64::from(libc::SIGCHLD.unsigned_abs());
    if pid != ANY {
        arguments.set_tid = (&raw const pid) as u64;
        arguments.set_tid_size = 1;
    }
    // SAFETY: without CLONE_VM this is fork: the child has a copy of everything. The guardian has
    // one thread, so the child inherits no held lock; the child of `is_possible` takes no locks.
    // `pid` outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_clone3,
            &raw const arguments,
            size_of::<libc::clone_args>(),
        )
    };
    Errno::result(result).map(|pid| i32::try_from(pid).unwrap_or(i32::MAX))
}

/// The uid and gid outside the user namespace. Inside, they appear as `nobody` until they are mapped.
#[derive(Clone, Copy)]
struct Ids(nix::unistd::Uid, nix::unistd::Gid);

/// Maps this uid and gid to themselves in the user namespace. An unprivileged user may map no other
/// ids.
fn map_ids(Ids(uid, gid): Ids) -> bool {
    use std::io::Write;
    // Do not allocate: this code also runs in a fork of the multithreaded agent, where the
    // allocator may be locked.
    let map = |file: &str, id: u32| {
        let mut text = [b' '; 32];
        write!(text.as_mut_slice(), "{id} {id} 1").is_ok()
            && std::fs::write(file, text.trim_ascii_end()).is_ok()
    };
    std::fs::write("/proc/self/setgroups", "deny").is_ok()
        && map("/proc/self/uid_map", uid.as_raw())
        && map("/proc/self/gid_map", gid.as_raw())
}

/// Runs as the init process of the namespace: starts the postmaster, and exits after the postmaster
/// has exited.
fn be_first(line: &OwnedFd, prepared: &Prepared<'_>, ids: Ids) -> ! {
    // Request SIGKILL when the parent (the guardian) dies. Even an init process cannot ignore that
    // signal, because it comes from outside the namespace.
    if prctl::set_pdeathsig(Signal::SIGKILL).is_err() || !map_ids(ids) {
        spawn::exit_now(1);
    }
    let _ = nix::unistd::setsid();
    let postmaster = loop {
        // End of file means that the parent (the guardian) died before the parent-death signal was
        // set.
        let Some(wanted) = receive(line, MsgFlags::empty()) else {
            spawn::exit_now(1)
        };
        let Ok((reader, writer)) = pipe2(OFlag::O_CLOEXEC) else {
            spawn::exit_now(1)
        };
        let child = match clone3(0, wanted) {
            Ok(0) => {
                drop(writer);
                match read(&reader, &mut [0u8; 1]) {
                    Ok(1) => prepared.become_it(None),
                    _ => spawn::exit_now(1),
                }
            }
            Ok(pid) => pid,
            Err(_) => -1,
        };
        if tell(line, child).is_err() {
            spawn::exit_now(1);
        }
        if child < 0 {
            continue;
        }
        match receive(line, MsgFlags::empty()) {
            Some(1) if write(&writer, b"1").is_ok() => break child,
            Some(0) => {}
            _ => spawn::exit_now(1),
        }
        drop(writer);
        wait_for(child);
    };
    // Close the inherited descriptors. In particular, the guardian's socket must close when the guardian exits.
    spawn::close_others(&[line.as_raw_fd()]);
    let status = wait_for(postmaster);
    let _ = tell(line, status);
    if status == 0 {
        drain();
    }
    spawn::exit_now(0)
}

/// Reaps children until `pid` exits, and returns its status.
fn wait_for(pid: i32) -> i32 {
    loop {
        let mut status = 0;
        // SAFETY: `status` is valid for the call.
        let ended = unsafe { libc::waitpid(-1, &raw mut status, 0) };
        if ended == pid || (ended < 0 && Errno::last() == Errno::ECHILD) {
            return status;
        }
    }
}

/// Waits up to [`GRACE`] for the remaining children to exit.
fn drain() {
    let step = GRACE / 100;
    for _ in 0..100 {
        match nix::sys::wait::waitpid(None, Some(nix::sys::wait::WaitPidFlag::WNOHANG)) {
            Err(Errno::ECHILD) => return,
            Ok(nix::sys::wait::WaitStatus::StillAlive) => std::thread::sleep(step),
            Ok(_) | Err(_) => {}
        }
    }
}
