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
//! Pure like the rest of the crate: it is told what time it is, on both clocks. It never moves its
//! deadline by itself, and nothing here judges whether a lease is held: that is the agent's business.
//! The messages between agent and guardian are in [`wire`].

pub mod wire;

pub use crate::core::seen::Armed;
use crate::ids::Epoch;
use crate::time::MonoTime;
use std::time::Duration;

/// Below this much time to the deadline the guardian checks its clocks every [`POLL_CLOSE`].
pub const CLOSE: Duration = Duration::from_millis(500);

/// The interval between clock checks near the deadline.
pub const POLL_CLOSE: Duration = Duration::from_millis(20);

/// The longest sleep while a deadline is set. It limits how outdated the kernel timer that kills a stalled guardian can
/// be.
pub const POLL_FAR: Duration = Duration::from_secs(5);

/// Added to the kernel timer that kills a stalled guardian, so that a running guardian always acts first: twice
/// [`POLL_CLOSE`]. It is part of the fencing time.
pub const BACKSTOP_SLACK: Duration = Duration::from_millis(40);

/// A moment on the two clocks that deadlines count on. The boot clock counts suspend but is slewed by
/// time synchronisation (chrony: up to 8.3 % by default); the raw clock is not slewed but misses
/// suspend. The holder of a lease trusts whichever has seen more time pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// `CLOCK_BOOTTIME`.
    pub boot: MonoTime,
    /// `CLOCK_MONOTONIC_RAW`.
    pub raw: MonoTime,
}

/// What the agent knows about PostgreSQL when it asks the guardian to drop its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// Nothing is known, so the guardian must verify that no postmaster is running.
    Unknown,
    /// PostgreSQL is in recovery, and is not promoted before the guardian has confirmed a new deadline.
    InRecovery,
    /// The cluster is paused: leadership is the operator's business (S13).
    Paused,
}

/// Why a request was refused. The deadline is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A request from an older epoch (leadership number) must not move the deadline of a newer one.
    #[error("epoch {asked} is below epoch {known}")]
    LowerEpoch {
        /// The epoch in the request.
        asked: Epoch,
        /// The highest epoch that was ever armed.
        known: Epoch,
    },
    /// The deadline had already passed when it arrived.
    #[error("the deadline has already passed")]
    Passed,
    /// Fencing is in progress. Retry when it has finished.
    #[error("fencing is under way")]
    Fencing,
    /// A PostgreSQL that may be writable is running.
    #[error("a PostgreSQL that may be writable is running")]
    MayBeWritable,
    /// The start requires a deadline, and the guardian is disarmed.
    #[error("the deadline under which the start was ordered is over")]
    NoDeadline,
}

/// What the guardian has to do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing is armed.
    Idle,
    /// Check the clocks again after `wake`; have the kernel kill the guardian after `backstop` if it has not done so by
    /// then.
    Wait {
        /// The longest time to sleep.
        wake: Duration,
        /// The time until the kernel kills a stalled guardian; see `FenceClock::backstop`.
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

/// The guardian's state; see the module.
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
    /// The deadline that is armed, in the form in which it was asked for.
    pub fn armed(&self) -> Option<Armed> {
        match self.state {
            State::Armed { epoch, at } => Some(Armed {
                epoch,
                deadline: at.boot,
            }),
            State::Disarmed | State::Fencing => None,
        }
    }

    /// The highest epoch that was ever armed.
    pub fn highest(&self) -> Epoch {
        self.highest
    }

    /// Whether fencing is in progress.
    pub fn is_fencing(&self) -> bool {
        self.state == State::Fencing
    }

    /// Sets the deadline at which PostgreSQL is killed. The newest request counts, also when it is earlier than the one
    /// before: a lease that was shortened must end sooner. Epoch zero means that `/leader` is the lock, and is not
    /// compared.
    ///
    /// # Errors
    /// [`Refusal`]; a deadline in the past is refused when nothing is armed, and otherwise taken, so that
    /// it fences at once.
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

    /// Gives the deadline up.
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

    /// Whether a server may be started. A start is `bounded` if the server may become writable and was ordered under a
    /// deadline. It is refused once that deadline is gone, as after a stall of the agent, because nothing would fence
    /// the server (S2).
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

    /// Fences now, whatever the deadline.
    pub fn fence(&mut self) {
        self.state = State::Fencing;
    }

    /// Notes that no PostgreSQL process is left, which ends the fencing.
    pub fn emptied(&mut self) {
        if self.is_fencing() {
            self.state = State::Disarmed;
        }
    }

    /// Time left until the deadline: the smaller of what the two clocks say.
    pub fn remaining(&self, now: Moment) -> Option<Duration> {
        match self.state {
            State::Armed { at, .. } => Some(now.boot.until(at.boot).min(now.raw.until(at.raw))),
            State::Disarmed | State::Fencing => None,
        }
    }

    /// Checks the clocks against the deadline.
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

    /// After how much time on the boot clock the kernel shall kill a guardian that has stalled. 92 % of what is left
    /// absorbs the strongest slew of that clock (0.92 × 1.083 < 1), so a suspended guardian is dead by the deadline
    /// plus [`BACKSTOP_SLACK`]. A running guardian resets the timer at every check, and near the deadline the slack
    /// keeps it behind the deadline itself.
    fn backstop(left: Duration) -> Duration {
        left * 23 / 25 + BACKSTOP_SLACK
    }
}

#[cfg(test)]
mod tests;
