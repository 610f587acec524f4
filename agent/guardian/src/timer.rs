//! The guardian's clocks and timers, and its scheduling priority.
#![expect(unsafe_code, reason = "sched_setscheduler has no safe form here")]

use nix::libc;
use nix::sys::signal::{SigEvent, SigevNotify, Signal};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration as TimerExpiration, Timer, TimerSetTimeFlags};
use nix::sys::timerfd::{
    ClockId as FdClock, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags as FdFlags,
};
use nix::time::ClockId;
use proto::fence::Moment;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::time::Duration;

/// The current time on `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC_RAW`.
pub fn moment() -> Moment {
    Moment {
        boot: crate::clock::now(),
        raw: crate::clock::raw(),
    }
}

/// The timer that wakes the loop. It uses the boot clock, so an overdue timer fires immediately after a suspend.
#[derive(Debug)]
pub struct Alarm(TimerFd);

impl Alarm {
    /// A timer that is not set.
    ///
    /// # Errors
    /// Those of timerfd_create(2).
    pub fn new() -> nix::Result<Self> {
        let flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        TimerFd::new(FdClock::CLOCK_BOOTTIME, flags).map(Self)
    }

    /// Sets the timer, whose descriptor becomes readable after `delay`. `None` disarms the timer.
    pub fn set(&self, delay: Option<Duration>) {
        let result = match delay {
            // Use at least 1 ns, because zero would disable the timer.
            Some(delay) => self.0.set(
                Expiration::OneShot(TimeSpec::from(delay.max(Duration::from_nanos(1)))),
                FdFlags::empty(),
            ),
            None => self.0.unset(),
        };
        // The arguments are in range by construction, and there is nothing else that can fail.
        assert!(result.is_ok(), "timerfd_settime: {result:?}");
    }

    /// The timer's descriptor, for `poll`.
    pub fn fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

/// A kernel timer that sends SIGKILL to this process. It works even if the process is suspended, and the parent-death
/// signal then kills the postmaster.
#[derive(Debug)]
pub struct Backstop(Timer);

impl Backstop {
    /// A timer that is not set.
    ///
    /// # Errors
    /// Those of timer_create(2).
    pub fn new() -> nix::Result<Self> {
        let kill = SigevNotify::SigevSignal {
            signal: Signal::SIGKILL,
            si_value: 0,
        };
        Timer::new(ClockId::CLOCK_BOOTTIME, SigEvent::new(kill)).map(Self)
    }

    /// Sets the timer to kill this process after `delay`, replacing the previous setting. `None` disarms the timer.
    pub fn set(&mut self, delay: Option<Duration>) {
        let at = match delay {
            Some(delay) => TimeSpec::from(delay.max(Duration::from_nanos(1))),
            None => TimeSpec::from(Duration::ZERO),
        };
        let result = self
            .0
            .set(TimerExpiration::OneShot(at), TimerSetTimeFlags::empty());
        assert!(result.is_ok(), "timer_settime: {result:?}");
    }
}

/// Gives this process, but not its children, real-time priority. Returns whether that succeeded.
pub fn become_real_time(priority: i32) -> bool {
    let parameters = libc::sched_param {
        sched_priority: priority,
    };
    // A postmaster must not inherit the priority: hundreds of backends would starve the machine.
    let policy = libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the structure is valid for the call.
    unsafe { libc::sched_setscheduler(0, policy, &raw const parameters) == 0 }
}
