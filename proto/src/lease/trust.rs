//! Tracks whether the cached etcd keys are up to date (guarantee S11), and since when `/record` has
//! been unchanged (guarantee S21).

use crate::core::seen::{Dcs, RecordSeen};
use crate::fence::Moment;
use crate::time::MonoTime;
use std::time::Duration;

/// How long the cached etcd keys count as up to date after a fast check.
pub const CONFIRM_LIMIT: Duration = Duration::from_secs(3);

/// A slow etcd is checked less often, so a check stays valid for this multiple of its response time.
const SLOW_TIMES: u32 = 3;

/// The HA loop's knowledge about its watch.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// When the cached keys were last confirmed as up to date, and when that confirmation expires.
    confirmed: Option<(MonoTime, MonoTime)>,
    /// The watch has delivered a snapshot since it was last interrupted.
    watching: bool,
    /// When the current revision of the lease record was first seen.
    record_first_seen: Moment,
}

impl Trust {
    /// `dcs.view` has been replaced by a new snapshot.
    pub fn snapshot(&mut self, dcs: &mut Dcs, now: Moment) {
        // Only the first snapshot after an interruption proves that the keys are current, because
        // it comes from a new read. Later snapshots may be outdated on arrival, for example if this
        // process was suspended.
        if !std::mem::replace(&mut self.watching, true) {
            self.confirm(now.boot, Duration::ZERO);
        }
        dcs.watching_since.get_or_insert(now.boot);
        let record = dcs.view.as_ref().and_then(|view| view.record.as_ref());
        let modified = record.map(|entry| entry.modified);
        if modified != dcs.record_seen.map(|seen| seen.modified) {
            let since = now.boot;
            dcs.record_seen = modified.map(|modified| RecordSeen { modified, since });
            self.record_first_seen = now;
        }
    }

    /// Notes that the cached keys are up to date, according to a request whose response time was `took`.
    pub fn confirm(&mut self, now: MonoTime, took: Duration) {
        let until = now + CONFIRM_LIMIT.max(took.saturating_mul(SLOW_TIMES));
        let before = self.confirmed.map_or(until, |(_, until)| until);
        self.confirmed = Some((now, until.max(before)));
    }

    /// Notes that the etcd watch was interrupted. We could miss a renewal of the leader's lease, so
    /// the wait before a takeover restarts.
    pub fn interrupted(&mut self, dcs: &mut Dcs) {
        *self = Self::default();
        (dcs.watching_since, dcs.record_seen) = (None, None);
    }

    /// etcd was replaced or restored from a backup. Nothing that we knew from it counts any more
    /// (guarantee S23).
    pub fn replaced(&mut self, dcs: &mut Dcs) {
        self.interrupted(dcs);
        (dcs.view, dcs.held) = (None, None);
    }

    /// Updates the time-dependent fields of `dcs` before a decision.
    pub fn update(&self, dcs: &mut Dcs, now: Moment) {
        if let Some(seen) = &mut dcs.record_seen {
            seen.since = by_slower_clock(self.record_first_seen, now);
        }
        let runs = self.confirmed.is_some_and(|(_, until)| now.boot < until);
        dcs.confirmed = runs && dcs.view.is_some();
        dcs.confirmed_at = self.confirmed.map_or(dcs.confirmed_at, |(at, _)| at);
    }
}

/// Converts `then` to the boot clock so that a wait never ends early, by using the clock on which less time has passed.
/// The boot clock may run several percent fast while it is adjusted, and the raw clock stops during suspend.
pub(super) fn by_slower_clock(then: Moment, now: Moment) -> MonoTime {
    now.boot - now.boot.since(then.boot).min(now.raw.since(then.raw))
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{record, second, snapshot};
    use super::*;
    use crate::dcs::ClusterView;

    fn moment(boot: u64, raw: u64) -> Moment {
        Moment {
            boot: second(boot),
            raw: second(raw),
        }
    }

    fn read_at(now: Moment) -> (Trust, Dcs) {
        let mut dcs = Dcs {
            view: Some(ClusterView::read(&snapshot(&record(), 10))),
            ..Dcs::default()
        };
        let mut trust = Trust::default();
        trust.snapshot(&mut dcs, now);
        (trust, dcs)
    }

    fn confirmed(trust: &Trust, dcs: &mut Dcs, at: u64) -> bool {
        trust.update(dcs, moment(at, at));
        dcs.confirmed
    }

    #[test]
    fn only_the_first_snapshot_after_an_interruption_confirms_the_view() {
        let (mut trust, mut dcs) = read_at(moment(0, 0));
        trust.snapshot(&mut dcs, moment(2, 2));
        assert!(confirmed(&trust, &mut dcs, 2) && !confirmed(&trust, &mut dcs, 3));
        trust.interrupted(&mut dcs);
        trust.snapshot(&mut dcs, moment(9, 9));
        assert!(confirmed(&trust, &mut dcs, 9));
        assert_eq!(dcs.record_seen.map(|seen| seen.since), Some(second(9)));
    }

    #[test]
    fn a_slow_confirmation_lasts_until_the_next_one_can_arrive() {
        let (mut trust, mut dcs) = read_at(moment(0, 0));
        trust.confirm(second(10), Duration::from_secs(2));
        assert!(confirmed(&trust, &mut dcs, 15) && !confirmed(&trust, &mut dcs, 16));
    }

    #[test]
    fn the_slower_clock_says_how_long_a_record_has_not_changed() {
        let (trust, mut dcs) = read_at(moment(1_800, 500));
        for (now, unchanged) in [
            (moment(1_900, 590), 90),
            // The boot clock ran too fast, then too slowly, and then the machine was suspended.
            (moment(1_978, 590), 90),
            (moment(1_900, 670), 100),
            (moment(9_900, 590), 90),
        ] {
            trust.update(&mut dcs, now);
            let since = dcs.record_seen.expect("there is a record").since;
            assert_eq!(now.boot.since(since).as_secs(), unchanged);
        }
    }
}
