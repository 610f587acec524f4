//! Pauses between attempts at a reload that keeps failing.
//!
//! The HA rules repeat their request until PostgreSQL is known to have loaded the configuration,
//! and each attempt sends SIGHUP. Only an identical request with unchanged files is delayed, so a
//! promotion or a corrected setting is not.

use proto::core::decision::WantedConf;
use proto::core::reason::Diagnosis;
use proto::time::MonoTime;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A failure is shown to operators when it has lasted this long.
const PATIENCE: Duration = Duration::from_secs(2);

/// The last failed reload, kept until a reload succeeds. Clones of this value share the state.
#[derive(Clone, Debug, Default)]
pub struct Reloads(Arc<Mutex<Option<Failing>>>);

#[derive(Debug)]
struct Failing {
    order: WantedConf,
    why: Diagnosis,
    since: MonoTime,
    last: MonoTime,
}

impl Reloads {
    fn lock(&self) -> MutexGuard<'_, Option<Failing>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why reloads fail, if that has lasted for some seconds.
    pub fn failure(&self) -> Option<Diagnosis> {
        let failing = self.lock();
        let lasting = failing
            .as_ref()
            .filter(|f| f.last.since(f.since) >= PATIENCE);
        lasting.map(|failing| failing.why.clone())
    }

    /// The last error, if it is too early to retry this request. The pause is half the time since its first failure.
    pub(crate) fn paused(&self, order: &WantedConf, now: MonoTime) -> Option<String> {
        let failing = self.lock();
        let failing = failing.as_ref().filter(|failing| failing.order == *order)?;
        let pause = (failing.last.since(failing.since) / 2).min(PAUSE_MAX);
        (now < failing.last + pause).then(|| failing.why.text.clone())
    }

    pub(crate) fn failed(&self, order: WantedConf, why: Diagnosis, now: MonoTime) {
        let mut failing = self.lock();
        let same = failing.as_ref().filter(|failing| failing.order == order);
        let since = same.map_or(now, |failing| failing.since);
        *failing = Some(Failing {
            order,
            why,
            since,
            last: now,
        });
    }

    pub(crate) fn succeeded(&self) {
        *self.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::core::reason::Cause;

    #[test]
    fn only_an_identical_reload_request_backs_off() {
        let order = |generation| WantedConf::at_start(None, generation, &Default::default(), false);
        let (reloads, why) = (Reloads::default(), Diagnosis::new(Cause::Certificate, "no"));
        let mut attempts = Vec::new();
        for tick in 0..400 {
            let now = MonoTime(tick * 300_000_000);
            assert_eq!(reloads.paused(&order(2), now), None);
            if reloads.paused(&order(1), now).is_none() {
                reloads.failed(order(1), why.clone(), now);
                attempts.push(tick);
            }
        }
        assert_eq!(attempts[..6], [0, 1, 2, 3, 5, 8]);
        assert!((15..25).contains(&attempts.len()), "{attempts:?}");
        assert_eq!(reloads.failure(), Some(why));
        reloads.succeeded();
        assert_eq!(reloads.failure(), None);
    }
}
