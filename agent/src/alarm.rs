//! A timer with few wakeups, for long-running loops.
//!
//! tokio's timers wake their thread two or three times for one long sleep, and once more for a
//! sleep that another thread has cancelled. In an idle agent these wakeups would cost more than its
//! work.
#![expect(
    unsafe_code,
    reason = "tokio waits for a descriptor that it does not own"
)]

use crate::clock;
use garden_guardian::timer;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A timerfd on `CLOCK_BOOTTIME`, like the leases. The first sleep creates it and binds it to that tokio runtime.
#[derive(Default)]
pub(crate) struct Alarm(Option<Timer>);

impl Alarm {
    /// Returns when `pause` is over. Cancel-safe.
    pub(crate) async fn sleep(&mut self, pause: Duration) {
        if self.0.is_none() {
            self.0 = Timer::new().ok();
        }
        match &self.0 {
            Some(timer) => timer.sleep(pause).await,
            // No timerfd could be created (too many open files), so fall back to tokio's timer.
            None => tokio::time::sleep(pause).await,
        }
    }
}

struct Timer {
    /// Declared before `timer`, so that it is dropped while the descriptor is still open.
    rings: AsyncFd<RawFd>,
    timer: timer::Alarm,
}

impl Timer {
    fn new() -> io::Result<Self> {
        let timer = timer::Alarm::new()?;
        // SAFETY: `timer` keeps the descriptor open, and is dropped after `rings`.
        let rings = unsafe { AsyncFd::register_with_interest(timer.fd(), Interest::READABLE) }?;
        Ok(Self { rings, timer })
    }

    async fn sleep(&self, pause: Duration) {
        let end = clock::now() + pause;
        self.timer.set(Some(pause));
        loop {
            // An error means that the runtime is shutting down.
            let Ok(mut rang) = self.rings.readable().await else {
                return std::future::pending().await;
            };
            rang.clear_ready();
            // Ignore a wakeup before `end`: it belongs to an earlier, cancelled sleep.
            if clock::now() >= end {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_sleep_that_was_given_up_does_not_shorten_the_next() {
        let mut alarm = Alarm::default();
        let short = Duration::from_millis(20);
        let _ = tokio::time::timeout(Duration::ZERO, alarm.sleep(short)).await;
        tokio::time::sleep(2 * short).await;
        let began = clock::now();
        alarm.sleep(3 * short).await;
        assert!(clock::now().since(began) >= 3 * short);
        alarm.sleep(Duration::ZERO).await;
    }
}
