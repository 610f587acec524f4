//! Leaders that gave way before they had worked.

use crate::ids::MemberName;
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How many leaders in a row gave way before their primary had worked. A released `/record` carries the count to the
/// next leader. Each member also keeps it, because Patroni and older agents do not pass it on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Aborts {
    count: u32,
    /// The leader whose key shows a working primary, and since when.
    works: Option<(MemberName, MonoTime)>,
    /// Our primary has worked since we took the lock.
    has_worked: bool,
    /// We give way, and our primary has not worked.
    is_aborting: bool,
}

impl Aborts {
    /// The number of aborts, including the one that this leader has begun.
    pub fn total(&self) -> u32 {
        self.count.saturating_add(u32::from(self.is_aborting))
    }

    /// `limit`, doubled for each earlier abort. It grows from at least `least`, because it may be zero.
    pub fn stretch(&self, limit: Duration, least: Duration) -> Duration {
        match self.count {
            0 => limit,
            // More doublings take years, and could overflow the clock.
            count => limit.max(least).saturating_mul(1 << count.min(20)),
        }
    }

    /// Notes the leader that has a working primary `now`.
    pub fn watch(&mut self, leader: Option<&MemberName>, now: MonoTime) {
        if self.works.as_ref().map(|(name, _)| name) != leader {
            self.works = leader.map(|name| (name.clone(), now));
        }
    }

    /// Ends the series if the watched primary has worked since `then`.
    pub fn end_if_working_since(&mut self, then: MonoTime, me: &MemberName) {
        if let Some((name, _)) = self.works.as_ref().filter(|(_, since)| *since <= then) {
            (self.count, self.has_worked, self.is_aborting) = (0, name == me, false);
        }
    }

    /// Notes that this leader gives way because a limit has passed.
    pub fn give_way(&mut self) {
        self.is_aborting = !self.has_worked;
    }

    /// Notes that we do not lead, and the count with which the lock was `released`.
    pub fn without_lock(&mut self, released: u32) {
        self.count = self.total().max(released);
        (self.has_worked, self.is_aborting) = (false, false);
    }
}
