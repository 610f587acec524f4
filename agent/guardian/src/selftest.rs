//! Whether this machine lets the guardian keep the fencing bound F: measured on dummies.
#![expect(unsafe_code, reason = "fork")]

use super::{fence, spawn};
use nix::unistd::{ForkResult, fork, getpid, pause};
use std::time::Duration;

/// Dummies: enough to see scheduling, few enough to be free.
const DUMMIES: usize = 20;

/// What was measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// From the order to the end of the last dummy.
    pub took: Duration,
    /// At most half of the bound: the other half is for a machine that is busier later.
    pub fit: bool,
}

/// A machine that is busy for a moment gets another chance.
const TRIES: u32 = 3;

/// Measures until the bound was kept once. See [`once`].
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

/// Measures once. Every descendant of this process that is not `spared` is ended.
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
