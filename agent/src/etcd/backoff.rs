//! Pauses after requests that etcd has not answered.
//!
//! An etcd that is too slow for its clients stays so if all of them ask again at once. So the pauses grow, and differ
//! from member to member. A leader's renewals do not use them: the others make room for those.

use std::time::Duration;

const FIRST: Duration = Duration::from_millis(100);
const LONGEST: Duration = Duration::from_secs(4);

/// A server that is down, or has no leader, refuses sooner than this. Asking it again costs next to nothing.
const REFUSED_WITHIN: Duration = Duration::from_millis(500);

/// Counts the failures in a row that were no quick refusals. Start with a new one after an answer.
#[derive(Default)]
pub(super) struct Backoff {
    slow: u32,
}

impl Backoff {
    /// The pause after a request that has failed after `took`.
    pub(super) fn after(&mut self, took: Duration) -> Duration {
        if took < REFUSED_WITHIN {
            return FIRST;
        }
        self.slow = self.slow.saturating_add(1);
        let most = FIRST.saturating_mul(4u32.saturating_pow(self.slow));
        most.min(LONGEST).mul_f32(0.5 + fastrand::f32() / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_after_timeouts_and_not_after_refusals() {
        let mut backoff = Backoff::default();
        let pauses = [(); 40].map(|()| backoff.after(Duration::from_secs(1)));
        assert!(pauses[0] < pauses[1] && pauses[1] < pauses[2], "{pauses:?}");
        let late = LONGEST / 2..=LONGEST;
        assert!(pauses[2..].iter().all(|pause| late.contains(pause)));
        assert!(pauses[2..].iter().any(|pause| *pause != pauses[2]));
        assert_eq!(backoff.after(Duration::from_millis(3)), FIRST);
    }
}
