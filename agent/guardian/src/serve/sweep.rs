//! Kills PostgreSQL in short passes (list the processes, signal them), so that the main loop keeps
//! running between the passes.

use crate::fence::{Pass, Scope, Sweeper};
use proto::time::MonoTime;
use std::time::Duration;

/// How long PostgreSQL's logger may take to flush after a clean shutdown.
pub(super) const LOGGER_GRACE: Duration = Duration::from_millis(200);

/// Why processes are killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The leader lease has expired, or the agent has requested that PostgreSQL be killed.
    Fence,
    /// The postmaster has exited, and may have left child processes.
    Orphans,
}

/// The state of killing PostgreSQL: processes are listed and killed in repeated passes until none is left.
#[derive(Debug)]
pub(super) struct Sweep {
    pub cause: Cause,
    since: MonoTime,
    spare_until: MonoTime,
    /// The number of processes that the first killing pass found.
    pub found: u32,
    killed: bool,
    /// The last pass found no process.
    pub is_over: bool,
}

impl Sweep {
    pub fn new(cause: Cause, since: MonoTime, grace: Duration) -> Self {
        Self {
            cause,
            since,
            spare_until: since + grace,
            found: 0,
            killed: false,
            is_over: false,
        }
    }

    /// Lists and kills PostgreSQL's processes once. Returns their number only the first time that
    /// processes are killed.
    pub fn pass(&mut self, sweeper: &mut Sweeper, scope: &Scope<'_>, now: MonoTime) -> Option<u32> {
        let Pass { alive, blind } = if now < self.spare_until {
            sweeper.count(scope)
        } else {
            sweeper.kill(scope)
        };
        self.is_over = alive == 0 && !blind;
        if self.killed || alive == 0 || now < self.spare_until {
            return None;
        }
        self.killed = true;
        self.found = alive;
        Some(alive)
    }

    /// The time since the killing of PostgreSQL's processes began.
    pub fn took(&self, now: MonoTime) -> Duration {
        now.since(self.since)
    }
}
