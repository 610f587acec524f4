//! The init process of a container: runs the agent, restarts it after a crash, forwards signals, and reaps orphans.
//!
//! The guardian (PostgreSQL's parent process) cannot be the init process: a timer must be able to
//! send it SIGKILL if it stalls, and the kernel ignores that signal for pid 1. Outside a container,
//! use systemd as the supervisor.
#![expect(unsafe_code, reason = "a hook between fork and exec")]

use super::note::note;
use nix::errno::Errno;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill, pthread_sigmask};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use proto::time::human;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

/// The exit status of a Rust program after a panic.
const PANICKED: i32 = 101;

/// Exit status when the agent cannot be started.
const CANNOT_START: u8 = 1;

/// An agent that has run for this long is not in a crash loop.
const STABLE: Duration = Duration::from_secs(30);

/// The delays before consecutive restarts of a crashed agent. The first is zero, so that clients do not notice the
/// crash.
const DELAYS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(5),
];

/// Signals that are forwarded to the agent.
const PASSED_ON: [Signal; 6] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// Set in the environment of an agent that pid 1 has started.
const BELOW_FIRST_PROCESS: &str = "GARDEN_BELOW_FIRST_PROCESS";

/// How the agent ended.
enum End {
    /// The agent exited intentionally, with this status.
    Exit(u8),
    /// The agent crashed.
    Crash,
}

/// Runs `garden-agent` with these arguments until it exits intentionally, and returns its exit status. Signals are
/// forwarded to the agent.
pub fn run(words: &[OsString]) -> u8 {
    let mut set = SigSet::empty();
    PASSED_ON
        .into_iter()
        .chain([Signal::SIGCHLD])
        .for_each(|signal| set.add(signal));
    if let Err(error) = set.thread_block() {
        note!("ERROR", "cannot block signals: {error}");
        return CANNOT_START;
    }
    let mut crashes = 0usize;
    loop {
        let begin = crate::clock::now();
        let agent = match start(words) {
            Ok(pid) => pid,
            Err(error) => {
                note!("ERROR", "cannot start the agent: {error}");
                return CANNOT_START;
            }
        };
        match serve(agent, &set) {
            End::Exit(status) => return status,
            End::Crash => {}
        }
        crashes = if crate::clock::now().since(begin) >= STABLE {
            0
        } else {
            crashes + 1
        };
        let delay = DELAYS.get(crashes.saturating_sub(1)).unwrap_or(&DELAYS[3]);
        note!(
            "ERROR",
            "the agent crashed, starting it again in {}",
            human(*delay)
        );
        std::thread::sleep(*delay);
    }
}

fn start(words: &[OsString]) -> std::io::Result<Pid> {
    let program = super::this_program();
    let mut command = Command::new(&program);
    command.arg0(super::called(&program)).args(words);
    if is_first_process() {
        command.env(BELOW_FIRST_PROCESS, "1");
    }
    let unblock = || {
        let none = SigSet::empty();
        pthread_sigmask(SigmaskHow::SIG_SETMASK, Some(&none), None).map_err(std::io::Error::from)
    };
    // SAFETY: the hook only sets the signal mask, which is allowed between fork and exec.
    let child = unsafe { command.pre_exec(unblock) }.spawn()?;
    // The handle is not waited on, because `reap` collects all children.
    Ok(Pid::from_raw(i32::try_from(child.id()).unwrap_or(i32::MAX)))
}

/// Forwards signals and reaps children until the agent exits.
fn serve(agent: Pid, set: &SigSet) -> End {
    let mut asked_to_end = false;
    loop {
        match set.wait() {
            Ok(Signal::SIGCHLD) => {
                if let Some(status) = reap(agent) {
                    return judge(status, asked_to_end);
                }
            }
            Ok(signal) => {
                asked_to_end |=
                    matches!(signal, Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT);
                // The agent has not been reaped, so its pid cannot have been reused.
                let _ = kill(agent, signal);
            }
            Err(_) => {}
        }
    }
}

/// Reaps all children that have exited. Returns the agent's status if the agent is among them.
fn reap(agent: Pid) -> Option<WaitStatus> {
    let mut found = None;
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return found,
            Ok(status) if status.pid() == Some(agent) => found = Some(status),
            Ok(_) | Err(Errno::EINTR) => {}
            Err(_) => return found,
        }
    }
}

fn judge(status: WaitStatus, asked_to_end: bool) -> End {
    match status {
        WaitStatus::Exited(_, PANICKED) => End::Crash,
        WaitStatus::Exited(_, code) => End::Exit(u8::try_from(code).unwrap_or(1)),
        // The agent was asked to stop and then died of a signal. That is not a crash.
        WaitStatus::Signaled(_, signal, _) if asked_to_end => {
            End::Exit(128u8.saturating_add(u8::try_from(signal as i32).unwrap_or(0)))
        }
        _ => End::Crash,
    }
}

/// Whether the exit of this agent ends the container's init process, and with it all other processes.
pub fn ends_container() -> bool {
    std::env::var_os(BELOW_FIRST_PROCESS).is_some() && nix::unistd::getppid().as_raw() == 1
}

/// Whether this process has pid 1, as in a container, and must therefore act as the init process.
pub fn is_first_process() -> bool {
    nix::unistd::getpid().as_raw() == 1
}
