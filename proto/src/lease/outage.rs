//! Whether the leader has lost etcd, according to its heartbeats.
//!
//! A member whose etcd server does not respond normally tries another. That is futile if the leader reaches none, and
//! new connections from thousands of members would keep etcd from recovering. So the member waits for its own server.

use crate::time::MonoTime;
use std::time::Duration;

/// How long an outage is assumed after a single heartbeat reports one. Only one server may be affected.
const FIRST: Duration = Duration::from_secs(2);

/// After several heartbeats have reported an etcd outage, it is assumed to continue for this
/// multiple of the time that they span. An estimate is needed because heartbeats stop when the
/// leader's lease expires.
const TIMES: u32 = 5;

/// The longest time for which an outage is assumed after the last heartbeat that reported it.
const LONGEST: Duration = Duration::from_secs(20);

/// The times of the first and last consecutive heartbeats in which the leader reported etcd as unreachable.
#[derive(Clone, Debug, Default)]
pub(super) struct Outage(Option<(MonoTime, MonoTime)>);

impl Outage {
    /// Notes a heartbeat.
    pub(super) fn heard(&mut self, has_etcd: bool, now: MonoTime) {
        let first = match self.0 {
            Some((first, _)) if self.lasts(now) => first,
            _ => now,
        };
        self.0 = (!has_etcd).then_some((first, now));
    }

    /// Whether the leader is probably still without etcd.
    pub(super) fn lasts(&self, now: MonoTime) -> bool {
        self.0.is_some_and(|(first, last)| {
            now.since(last) < (FIRST + last.since(first) * TIMES).min(LONGEST)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_assumed_for_longer_the_more_heartbeats_report_it() {
        let at = |seconds| MonoTime(0) + Duration::from_secs(seconds);
        let mut outage = Outage::default();
        outage.heard(false, at(0));
        assert!(outage.lasts(at(1)) && !outage.lasts(at(2)));
        (10..=12).for_each(|second| outage.heard(false, at(second)));
        assert!(outage.lasts(at(23)) && !outage.lasts(at(24)));
        (13..=100).for_each(|second| outage.heard(false, at(second)));
        assert!(outage.lasts(at(119)) && !outage.lasts(at(120)));
        outage.heard(true, at(101));
        assert!(!outage.lasts(at(101)));
    }
}
