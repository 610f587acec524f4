//! The self-test: kills dummy processes to measure whether this machine can kill PostgreSQL quickly
//! enough when the leader lease expires.
#![expect(unsafe_code, reason = "fork")]

use super::{fence, spawn};
use nix::unistd::{ForkResult, fork, getpid, pause};
use std::time::Duration;

/// The number of dummy processes: enough to expose scheduling delays, and still cheap.
const DUMMIES: usize = 20;

/// The result of the self-test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The time until the last dummy process was dead.
    pub took: Duration,
    /// Whether all dummy processes were killed within half of the time allowed for killing
    /// PostgreSQL. The other half is a margin for higher load.
    pub fit: bool,
}

/// The maximum number of self-test attempts, so that a brief load peak does not fail the test.
const TRIES: u32 = 3;

/// Repeats [`once`] a few times, until a measurement passes.
pub fn measure(spared: &[i32], bound: Duration) -> Verdict {
    let mut best = once(spared, bound);
    for _ in 1..TRIES {
        if best.fit {
            break;
        }
        let next = once(spared, bound);
        if next.fit || next.took < best.took {
            best = next;
        }
    }
    best
}

/// Starts dummy processes and measures how long killing them takes. Every descendant of this process that is not
/// `spared` is killed.
pub fn once(spared: &[i32], bound: Duration) -> Verdict {
    let mut started = 0;
    for _ in 0..DUMMIES {
        // SAFETY: this process has one thread, and the child only waits.
        match unsafe { fork() } {
            Ok(ForkResult::Child) => {
                let _ = nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL);
                pause();
                spawn::exit_now(0)
            }
            Ok(ForkResult::Parent { .. }) => started += 1,
            Err(_) => break,
        }
    }
    let begin = crate::clock::now();
    let scope = fence::Scope {
        under: Some(getpid().as_raw()),
        spared,
        ..fence::Scope::default()
    };
    let swept = fence::sweep(&scope, bound);
    let took = crate::clock::now().since(begin);
    Verdict {
        took,
        fit: started == DUMMIES && swept.is_some() && took <= bound / 2,
    }
}
