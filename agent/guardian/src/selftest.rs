//! The self-test: kills dummy processes to measure how long this machine needs to kill PostgreSQL. It runs in a child
//! process, so that the guardian can enforce a deadline meanwhile.
#![expect(unsafe_code, reason = "fork")]

use super::{fence, spawn, timer};
use nix::fcntl::OFlag;
use nix::sys::signal::Signal;
use nix::unistd::{ForkResult, Pid, fork, getpid, getppid, pause, pipe2, read, write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

/// The number of dummy processes: enough to expose scheduling delays, and still cheap.
const DUMMIES: usize = 20;

/// The test fails if a dummy process survives for this long.
const LIMIT: Duration = Duration::from_secs(20);

/// A running self-test.
#[derive(Debug)]
pub struct SelfTest {
    /// The child process. The caller reaps it.
    pub pid: Pid,
    result: OwnedFd,
}

impl SelfTest {
    /// Starts the test, with the guardian's real-time priority if it has one. `None` if no process can be created.
    pub fn start(priority: Option<i32>) -> Option<Self> {
        let (result, report) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK).ok()?;
        let pid = child(|| {
            spawn::close_others(&[report.as_raw_fd()]);
            if let Some(priority) = priority {
                timer::become_real_time(priority);
            }
            if let Some(took) = measure() {
                let _ = write(&report, &took.as_micros().to_ne_bytes());
            }
        })?;
        Some(Self { pid, result })
    }

    /// The time until the last dummy process was dead; `None` if the test has failed. Call this after the child's exit.
    pub fn took(self) -> Option<Duration> {
        let mut micros = [0; size_of::<u128>()];
        read(&self.result, &mut micros)
            .ok()
            .filter(|n| *n == micros.len())?;
        Some(Duration::from_micros(
            u128::from_ne_bytes(micros).try_into().ok()?,
        ))
    }
}

/// Runs `work` in a child process that dies with this process.
fn child(work: impl FnOnce()) -> Option<Pid> {
    let parent = getpid();
    // SAFETY: this process has one thread, and the child never returns to the caller.
    match unsafe { fork() }.ok()? {
        ForkResult::Parent { child } => Some(child),
        ForkResult::Child => {
            let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
            if getppid() == parent {
                work();
            }
            spawn::exit_now(0)
        }
    }
}

fn measure() -> Option<Duration> {
    for _ in 0..DUMMIES {
        child(pause)?;
    }
    let begin = crate::clock::now();
    let scope = fence::Scope {
        under: Some(getpid().as_raw()),
        ..fence::Scope::default()
    };
    // A scan that misses the dummy processes would miss PostgreSQL, too.
    fence::sweep(&scope, LIMIT).filter(|found| *found > 0)?;
    Some(crate::clock::now().since(begin))
}
