//! Exponential backoff for failed work, which the HA loop requests again in every cycle. Without
//! the backoff the agent could try to write to a read-only directory, and log the error, a thousand
//! times a second.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The pause after the first failure. It doubles with each further failure.
const FIRST: Duration = Duration::from_millis(500);

/// The longest pause between two attempts.
const LONGEST: Duration = Duration::from_secs(60);

/// When each kind of work may be retried. Clones of this value share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backoff(Arc<Mutex<BTreeMap<String, Pause>>>);

#[derive(Clone, Copy, Debug)]
struct Pause {
    until: Instant,
    length: Duration,
}

impl Backoff {
    /// Whether the backoff for this kind of work has expired.
    pub(crate) fn allows(&self, what: &str, now: Instant) -> bool {
        let pauses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pauses.get(what).is_none_or(|pause| now >= pause.until)
    }

    /// Records an attempt. Success resets the pause, and failure doubles it.
    pub(crate) fn note(&self, what: &str, done: bool, now: Instant) {
        let mut pauses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = pauses.remove(what);
        if !done {
            let length = before.map_or(FIRST, |pause| (pause.length * 2).min(LONGEST));
            let until = now + length;
            pauses.insert(what.to_owned(), Pause { until, length });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_increase_the_backoff() {
        let patience = Backoff::default();
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let tried = |ms: &u64| {
            let tries = patience.allows("write", at(*ms));
            if tries {
                patience.note("write", false, at(*ms));
            }
            tries
        };
        let tries = (0..600_000).filter(tried).count();
        assert!((10..20).contains(&tries), "{tries} in ten minutes");
        assert!(patience.allows("something else", began));
        patience.note("write", true, began);
        assert!(patience.allows("write", began));
    }
}
