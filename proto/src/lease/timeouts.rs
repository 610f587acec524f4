//! How long to wait for an etcd whose servers are all slow, and how soon to ask it again.
//!
//! With a short timeout, a member soon switches away from a hanging server. But an overloaded etcd
//! then only processes requests that have already timed out, and the retries keep it from
//! recovering. So the timeout grows once every server has failed, and follows the response times
//! until they are short again. Waiting costs little, because a stalled server responds as soon as
//! it resumes.

use crate::time::MonoTime;
use std::time::Duration;

/// A request that takes less time than this does not indicate overload.
const QUICK: Duration = Duration::from_millis(500);

/// A response this slow indicates overload, even if no request has failed.
const SLOW: Duration = Duration::from_secs(2);

/// The longest timeout. A member may wait this long for a hanging server after the others have recovered.
pub(super) const LONGEST: Duration = Duration::from_secs(8);

/// A raised timeout is reset after this long. An idle member may send no request for minutes, and
/// must not still use the raised timeout at the next failure.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30);

/// The bounds of the retry delay while etcd refuses requests, as during its own election. The delay is a tenth of the
/// outage so far, so it adds little to a failover.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Adds jitter: returns between half of `pause` and all of it, so that members do not retry together. `dice` is a
/// random number.
pub fn spread(pause: Duration, dice: u64) -> Duration {
    let share = u32::from(dice.to_le_bytes()[0]);
    pause - pause / 512 * share
}

/// Adaptive etcd timeouts, based on the recent requests of one thread.
#[derive(Clone, Debug, Default)]
pub struct Patience {
    /// The number of consecutive requests without a response.
    failed: usize,
    /// When the first of the consecutive failures occurred.
    failing_since: Option<MonoTime>,
    /// The raised timeout; zero while there is no sign of overload.
    limit: Duration,
    /// The time of the last sign of overload.
    slow_at: MonoTime,
}

impl Patience {
    /// The timeout for the next request: `limit`, or longer while etcd is overloaded.
    pub fn stretch(&self, limit: Duration, now: MonoTime) -> Duration {
        match now.since(self.slow_at) < FORGOTTEN_AFTER {
            true => limit.max(self.limit),
            false => limit,
        }
    }

    /// The delay before retrying a request to which no etcd server has responded.
    pub fn pause(&self, now: MonoTime, dice: u64) -> Duration {
        let failing = now.since(self.failing_since.unwrap_or(now));
        let overload = self.stretch(Duration::ZERO, now) / 2;
        spread((failing / 10).min(PAUSE_MAX).max(overload), dice).max(PAUSE_MIN)
    }

    /// The least pause between two checks of the watch; zero unless etcd is overloaded.
    pub fn check_pause(&self, now: MonoTime, dice: u64) -> Duration {
        spread(self.stretch(Duration::ZERO, now) / 2, dice)
    }

    /// Notes that a request has failed after `took`. `servers` is the number of etcd servers.
    pub fn failed(&mut self, took: Duration, servers: usize, now: MonoTime) {
        self.failed = self.failed.saturating_add(1);
        self.failing_since.get_or_insert(now);
        if self.failed >= servers && took >= QUICK {
            self.limit = self.stretch(took * 3, now).min(LONGEST);
            self.slow_at = now;
        }
    }

    /// A request was answered after `took`.
    pub fn answered(&mut self, took: Duration, now: MonoTime) {
        (self.failed, self.failing_since) = (0, None);
        let before = self.stretch(Duration::ZERO, now);
        if before.is_zero() && took < SLOW {
            return;
        }
        // A busy server answers some requests quickly, so one fast response at most halves the timeout.
        let limit = (took * 3).clamp(before / 2, LONGEST);
        self.limit = if limit < QUICK * 3 {
            Duration::ZERO
        } else {
            limit
        };
        if took >= QUICK {
            self.slow_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_secs(1);
    const AT_ONCE: Duration = Duration::from_millis(2);
    const NOW: MonoTime = MonoTime(0);

    #[test]
    fn timeouts_stay_short_until_all_servers_have_failed() {
        let mut patience = Patience::default();
        for _ in 0..3 {
            patience.failed(USUAL, 3, NOW);
            patience.failed(USUAL, 3, NOW);
            assert_eq!(patience.stretch(USUAL, NOW), USUAL);
            patience.answered(QUICK, NOW);
        }
        for _ in 0..10 {
            patience.failed(AT_ONCE, 3, NOW);
        }
        assert_eq!(patience.stretch(USUAL, NOW), USUAL);
    }

    #[test]
    fn the_limit_grows_when_all_are_slow_and_falls_with_their_answers() {
        let mut patience = Patience::default();
        let limits = [(); 6].map(|()| {
            let limit = patience.stretch(USUAL, NOW);
            patience.failed(limit, 3, NOW);
            limit.as_secs()
        });
        assert_eq!(limits, [1, 1, 1, 3, 8, 8]);
        assert!(patience.pause(NOW, u64::MAX) >= LONGEST / 4);
        let limits = [2 * USUAL, AT_ONCE, AT_ONCE, AT_ONCE].map(|took| {
            patience.answered(took, NOW);
            patience.stretch(USUAL, NOW).as_millis()
        });
        assert_eq!(limits, [6000, 3000, 1500, 1000]);
    }

    #[test]
    fn a_late_answer_raises_the_limit_for_a_while() {
        let mut patience = Patience::default();
        patience.answered(SLOW, NOW);
        assert_eq!(patience.stretch(USUAL, NOW + USUAL), 3 * SLOW);
        let later = NOW + FORGOTTEN_AFTER;
        assert_eq!(patience.stretch(USUAL, later), USUAL);
        patience.answered(QUICK, later);
        assert_eq!(patience.stretch(USUAL, later), USUAL);
    }

    #[test]
    fn pauses_after_refusals_grow_with_the_outage() {
        let mut patience = Patience::default();
        patience.failed(AT_ONCE, 1, NOW);
        assert_eq!(patience.pause(NOW + USUAL, 0), PAUSE_MIN);
        let pauses = [0, 100, u64::MAX].map(|dice| patience.pause(NOW + 10 * USUAL, dice));
        assert!(pauses.iter().all(|p| (USUAL / 2..=USUAL).contains(p)));
        assert!(pauses.iter().any(|pause| *pause != pauses[0]));
        assert!(patience.pause(NOW + 3600 * USUAL, 0) <= PAUSE_MAX);
        patience.answered(AT_ONCE, NOW + 10 * USUAL);
        assert_eq!(patience.pause(NOW + 11 * USUAL, 0), PAUSE_MIN);
    }
}
