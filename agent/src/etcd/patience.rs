//! How long to wait for an etcd whose servers are all slow.
//!
//! A short limit finds another server soon when one hangs. But an etcd that has more requests than it can answer within
//! that limit works only for clients that have given up, and they all ask again: it never recovers. So the limit grows
//! once every server has failed, and follows the time of the answers until they are quick again. Waiting costs little,
//! because a server that stood still answers as soon as it runs.

use std::time::Duration;

/// Whatever takes less shows no overload.
const QUICK: Duration = Duration::from_millis(500);

/// So long a member may wait for a server that hangs, while the others have recovered.
const LONGEST: Duration = Duration::from_secs(8);

/// What the last requests of one thread have shown.
#[derive(Default)]
pub(super) struct Patience {
    /// Requests in a row without an answer.
    failed: usize,
    /// Zero while there is no sign of overload.
    limit: Duration,
}

impl Patience {
    /// The limit for the next request, whose usual one is `limit`.
    pub(super) fn stretch(&self, limit: Duration) -> Duration {
        limit.max(self.limit)
    }

    /// A request has failed after `took`, at one of so many `servers`.
    pub(super) fn failed(&mut self, took: Duration, servers: usize) {
        self.failed = self.failed.saturating_add(1);
        if self.failed >= servers && took >= QUICK {
            self.limit = self.limit.max(took * 3).min(LONGEST);
        }
    }

    /// A request was answered after `took`. Returns whether that ends a time of trouble.
    pub(super) fn answered(&mut self, took: Duration) -> bool {
        let trouble = self.failed > 0 || !self.limit.is_zero();
        self.failed = 0;
        if !self.limit.is_zero() {
            // A busy server answers some requests at once, so one of those does not end it.
            let limit = (took * 3).clamp(self.limit / 2, LONGEST);
            self.limit = if limit < QUICK * 3 {
                Duration::ZERO
            } else {
                limit
            };
        }
        trouble && self.limit.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_secs(1);

    #[test]
    fn servers_that_hang_or_refuse_are_left_as_soon_as_ever_while_one_may_answer() {
        let mut patience = Patience::default();
        for _ in 0..3 {
            patience.failed(USUAL, 3);
            patience.failed(USUAL, 3);
            assert_eq!(patience.stretch(USUAL), USUAL);
            assert!(patience.answered(QUICK));
        }
        for _ in 0..10 {
            patience.failed(Duration::from_millis(2), 3);
        }
        assert_eq!(patience.stretch(USUAL), USUAL);
    }

    #[test]
    fn the_limit_grows_when_all_are_slow_and_falls_with_their_answers() {
        let mut patience = Patience::default();
        let limits = [(); 6].map(|()| {
            let limit = patience.stretch(USUAL);
            patience.failed(limit, 3);
            limit.as_secs()
        });
        assert_eq!(limits, [1, 1, 1, 3, 8, 8]);
        assert!(!patience.answered(2 * USUAL));
        assert_eq!(patience.stretch(USUAL), 6 * USUAL);
        assert!(!patience.answered(Duration::from_millis(5)));
        assert_eq!(patience.stretch(USUAL), 3 * USUAL);
        assert!(!patience.answered(Duration::from_millis(5)));
        assert!(patience.answered(Duration::from_millis(5)));
        assert_eq!(patience.stretch(USUAL), USUAL);
    }
}
