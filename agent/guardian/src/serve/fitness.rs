//! Runs the self-test, which measures whether PostgreSQL could be killed in time. A member must
//! pass it to become leader. A failed test is repeated, because the machine may only have been
//! busy, as after a boot.

use super::Guardian;
use crate::note::note;
use crate::selftest::{self, Verdict};
use crate::{clock, namespace, proc};
use nix::unistd::getpid;
use proto::time::{MonoTime, human};
use std::time::Duration;

/// The first and the longest pause before a failed self-test is repeated.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// When to repeat a failed self-test.
#[derive(Debug, Default)]
pub(super) struct Retry {
    at: MonoTime,
    pause: Duration,
}

/// Runs the self-test and logs its result.
pub(super) fn test(spared: &[i32], bound: Duration, namespace: bool) -> Verdict {
    let mut verdict = selftest::measure(spared, bound);
    if namespace && !namespace::is_possible() {
        note!("ERROR", "cannot create a PID namespace on this machine");
        verdict.fit = false;
    }
    if verdict.fit {
        note!(
            "INFO",
            "self-test passed: fencing (killing all processes) takes {}",
            human(verdict.took)
        );
    } else {
        note!(
            "ERROR",
            "not fit to lead: the fencing self-test failed (it took {}, and must stay within half of {}). The test is repeated until it passes",
            human(verdict.took),
            human(bound)
        );
    }
    verdict
}

impl Guardian {
    /// Repeats a failed self-test when that is due, and returns whether the test ran. The test
    /// blocks for up to the time allowed for killing PostgreSQL, so it is skipped while a lease
    /// deadline must be enforced.
    pub(super) fn measure_again(&mut self) -> bool {
        let guards =
            self.clock.armed().is_some() || self.clock.is_fencing() || self.sweep.is_some();
        let mut all = Vec::new();
        if self.verdict.fit
            || guards
            || clock::now() < self.retry.at
            || proc::all(&mut all).is_err()
        {
            return false;
        }
        // The self-test must not kill existing children, because PostgreSQL may be running as a standby.
        let children = all.iter().filter(|one| one.parent == getpid().as_raw());
        let mut spared: Vec<i32> = children.map(|child| child.pid).collect();
        spared.extend(&self.spared);
        spared.extend(self.postmaster.as_ref().and_then(|server| server.child()));
        self.verdict = selftest::once(&spared, self.bound);
        self.verdict.fit &= !self.namespace || namespace::is_possible();
        if self.verdict.fit {
            note!(
                "INFO",
                "fit to lead now: the fencing self-test passed in {}",
                human(self.verdict.took)
            );
        }
        self.retry.pause = (self.retry.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        self.retry.at = clock::now() + self.retry.pause;
        true
    }
}
