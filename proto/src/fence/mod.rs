//! The state machine of the guardian, the process that kills PostgreSQL when the leader's lease expires.
//!
//! ```text
//!            arm                     deadline passed, or `fence`
//! Disarmed ───────▶ Armed ─────────────────────────────────▶ Fencing
//!    ▲ ▲              │  ▲                                      │
//!    │ └── disarm ────┘  └─ arm (a renewal)                     │
//!    └───────────────────────────────── emptied ───────────────┘
//! ```
//!
//! The state machine does no I/O: the caller passes in the time on both clocks. Only the agent
//! moves the deadline, and only the agent decides whether it holds the lease. The messages between
//! agent and guardian are in [`wire`].

pub mod wire;

pub use crate::core::seen::Armed;
use crate::ids::Epoch;
use crate::time::MonoTime;
use std::time::Duration;

/// When the lease deadline is closer than this, the clocks are checked every [`POLL_CLOSE`].
pub const CLOSE: Duration = Duration::from_millis(500);

/// The interval between clock checks near the lease deadline.
pub const POLL_CLOSE: Duration = Duration::from_millis(20);

/// The longest sleep of the guardian (the process that kills PostgreSQL at the lease deadline)
/// while a deadline is set. After each sleep it recomputes the kernel timer that kills it if it
/// stalls.
pub const POLL_FAR: Duration = Duration::from_secs(5);

/// A kernel timer kills the guardian (PostgreSQL's parent process) if it stalls at the lease
/// deadline. This margin, twice [`POLL_CLOSE`], delays the timer so that a working guardian always
/// acts first. The margin counts towards the time allowed for killing PostgreSQL.
pub const BACKSTOP_SLACK: Duration = Duration::from_millis(40);

/// A moment on the two clocks that measure lease deadlines. The boot clock counts suspend but is
/// slewed by time synchronisation (chrony: up to 8.3 % by default); the raw clock is not slewed but
/// misses suspend. The holder of a lease uses the clock on which more time has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// `CLOCK_BOOTTIME`.
    pub boot: MonoTime,
    /// `CLOCK_MONOTONIC_RAW`.
    pub raw: MonoTime,
}

/// What the agent knows about PostgreSQL when it asks the guardian process to cancel the deadline
/// for killing PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The agent does not know PostgreSQL's state, so the kill deadline is cancelled only if no
    /// postmaster is running.
    Unknown,
    /// PostgreSQL is in recovery, and the agent will not promote it until the guardian process has
    /// confirmed a new lease deadline.
    InRecovery,
    /// The cluster is paused, so the operator is responsible for which server is the primary (S13).
    Paused,
}

/// Why the guardian process refused a request of the agent. The deadline for killing PostgreSQL is
/// unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A request from an older epoch must not move the lease deadline of a
    /// newer epoch.
    #[error("epoch {asked} is below epoch {known}")]
    LowerEpoch {
        /// The epoch in the request.
        asked: Epoch,
        /// The highest epoch for which a lease deadline was ever set.
        known: Epoch,
    },
    /// The lease deadline had already passed when the request arrived.
    #[error("the deadline has already passed")]
    Passed,
    /// PostgreSQL is being killed. Retry when no process is left.
    #[error("fencing is under way")]
    Fencing,
    /// A PostgreSQL that may be writable is running.
    #[error("a PostgreSQL that may be writable is running")]
    MayBeWritable,
    /// This start of PostgreSQL requires a lease deadline, and no deadline is set.
    #[error("the deadline under which the start was ordered is over")]
    NoDeadline,
}

/// The next action of the guardian, the process that kills PostgreSQL at the lease deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No lease deadline is set, so there is nothing to do.
    Idle,
    /// Check the lease deadline again after `wake`. Set a kernel timer that kills this process (the
    /// guardian) after `backstop`, in case it stalls and misses that check.
    Wait {
        /// The longest time to sleep.
        wake: Duration,
        /// The time until the kernel kills a stalled guardian process, and PostgreSQL with it; see
        /// `FenceClock::backstop`.
        backstop: Duration,
    },
    /// Kill PostgreSQL's processes until none is left.
    Fence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Disarmed,
    Armed { epoch: Epoch, at: Moment },
    Fencing,
}

/// The state machine that decides when PostgreSQL must be killed; see the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceClock {
    highest: Epoch,
    state: State,
}

impl Default for FenceClock {
    fn default() -> Self {
        Self {
            highest: Epoch(0),
            state: State::Disarmed,
        }
    }
}

impl FenceClock {
    /// The current deadline for killing PostgreSQL, as the agent requested it.
    pub fn armed(&self) -> Option<Armed> {
        match self.state {
            State::Armed { epoch, at } => Some(Armed {
                epoch,
                deadline: at.boot,
            }),
            State::Disarmed | State::Fencing => None,
        }
    }

    /// The highest epoch for which a lease deadline was ever set.
    pub fn highest(&self) -> Epoch {
        self.highest
    }

    /// Whether PostgreSQL is being killed.
    pub fn is_fencing(&self) -> bool {
        self.state == State::Fencing
    }

    /// Sets the deadline at which PostgreSQL is killed. The new deadline replaces the old deadline
    /// even if it is earlier, because a lease can be shortened. `epoch`
    /// must not decrease. Zero is exempt, and means that `/leader` is the leader lock.
    ///
    /// # Errors
    /// [`Refusal`]. A deadline in the past is refused if no deadline is set. If a deadline is set,
    /// the past deadline replaces it, and PostgreSQL is killed at once.
    pub fn arm(&mut self, now: Moment, epoch: Epoch, deadline: MonoTime) -> Result<Armed, Refusal> {
        if epoch != Epoch(0) && epoch < self.highest {
            return Err(Refusal::LowerEpoch {
                asked: epoch,
                known: self.highest,
            });
        }
        match self.state {
            State::Fencing => return Err(Refusal::Fencing),
            State::Disarmed if deadline <= now.boot => return Err(Refusal::Passed),
            State::Disarmed | State::Armed { .. } => {}
        }
        self.highest = self.highest.max(epoch);
        let at = Moment {
            boot: deadline,
            raw: now.raw + now.boot.until(deadline),
        };
        self.state = State::Armed { epoch, at };
        Ok(Armed { epoch, deadline })
    }

    /// Cancels the deadline for killing PostgreSQL.
    ///
    /// # Errors
    /// [`Refusal`], in particular if a postmaster is running and `basis` is unknown.
    pub fn disarm(&mut self, epoch: Epoch, basis: Basis, alive: bool) -> Result<(), Refusal> {
        if epoch != Epoch(0) && epoch < self.highest {
            return Err(Refusal::LowerEpoch {
                asked: epoch,
                known: self.highest,
            });
        }
        if self.is_fencing() {
            return Err(Refusal::Fencing);
        }
        if alive && basis == Basis::Unknown {
            return Err(Refusal::MayBeWritable);
        }
        self.state = State::Disarmed;
        Ok(())
    }

    /// Whether PostgreSQL may be started. `bounded` means that the server may become writable, and
    /// that the agent decided on the start while it held the lease. Such a start is refused if the
    /// lease deadline is no longer set, for example after a stall of the agent, because nothing
    /// would kill the server (S2).
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn may_start(&self, bounded: bool) -> Result<(), Refusal> {
        match self.state {
            State::Fencing => Err(Refusal::Fencing),
            State::Disarmed if bounded => Err(Refusal::NoDeadline),
            State::Disarmed | State::Armed { .. } => Ok(()),
        }
    }

    /// Starts killing PostgreSQL now, regardless of the lease deadline.
    pub fn fence(&mut self) {
        self.state = State::Fencing;
    }

    /// Records that the killing is complete: no PostgreSQL process is left.
    pub fn emptied(&mut self) {
        if self.is_fencing() {
            self.state = State::Disarmed;
        }
    }

    /// The time until the lease deadline, by whichever of the two clocks leaves less.
    pub fn remaining(&self, now: Moment) -> Option<Duration> {
        match self.state {
            State::Armed { at, .. } => Some(now.boot.until(at.boot).min(now.raw.until(at.raw))),
            State::Disarmed | State::Fencing => None,
        }
    }

    /// Compares the time with the lease deadline, and returns whether to wait or to kill
    /// PostgreSQL.
    pub fn poll(&mut self, now: Moment) -> Verdict {
        match self.remaining(now) {
            None if self.is_fencing() => Verdict::Fence,
            None => Verdict::Idle,
            Some(Duration::ZERO) => {
                self.fence();
                Verdict::Fence
            }
            Some(left) => Verdict::Wait {
                wake: Self::wake(left),
                backstop: Self::backstop(left),
            },
        }
    }

    fn wake(left: Duration) -> Duration {
        if left <= CLOSE {
            left.min(POLL_CLOSE)
        } else {
            (left / 2).min(POLL_FAR)
        }
    }

    /// The delay of the kernel timer that kills a stalled guardian process, and PostgreSQL with it.
    /// The timer uses the boot clock, which time synchronisation may slow by 8.3 %. So the delay is
    /// 92 % of the time `left` (0.92 × 1.083 < 1) plus [`BACKSTOP_SLACK`], and the timer fires at
    /// most that slack after the lease deadline. A working guardian is never killed: it resets the
    /// timer at every check, and near the deadline the slack puts the timer after the deadline.
    fn backstop(left: Duration) -> Duration {
        left * 23 / 25 + BACKSTOP_SLACK
    }
}

#[cfg(test)]
mod tests;
