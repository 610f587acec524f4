//! Pauses after work that has failed, because every decision orders it again. Otherwise the agent would try to write to
//! a read-only directory, and log the error, a thousand times a second.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// After the first failure; doubled with each.
const FIRST: Duration = Duration::from_millis(500);

/// No pause is longer.
const LONGEST: Duration = Duration::from_secs(60);

/// When each kind of work may be tried again. A clone shares it. The lock is held for a copy only.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backoff(Arc<Mutex<BTreeMap<String, Pause>>>);

#[derive(Clone, Copy, Debug)]
struct Pause {
    until: Instant,
    length: Duration,
}

impl Backoff {
    /// Whether this kind of work may be begun.
    pub(crate) fn allows(&self, what: &str, now: Instant) -> bool {
        let pauses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pauses.get(what).is_none_or(|pause| now >= pause.until)
    }

    /// Takes note of how it ended.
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
    fn what_fails_again_and_again_is_tried_ever_more_rarely() {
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
