//! With asynchronous commits, a leader that falls silent has acknowledged commits that no standby has. Its lease is
//! short, so that it acknowledges few of them, but it gets as long as with Patroni to bring them back.
//!
//! The worst case: the leader is lost, and writes resume after `ttl - loop_wait` instead of the takeover wait.

use super::{Race, Verdict, is_candidate, is_final};
use crate::config::Tags;
use crate::core::seen::Host;
use crate::dcs::RecordState;
use std::time::Duration;

/// A wait for the last leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Absence {
    /// The verdict to report meanwhile.
    pub verdict: Verdict,
    /// Its length, from the end of the takeover wait.
    pub rest: Duration,
}

/// The wait, unless the last leader is known to be down, to be back, or to be unable to lead. An operator's request
/// ends it.
pub fn of_leader(race: &Race<'_>) -> Option<Absence> {
    let record = &race.view.record.as_ref()?.record;
    let passed = Duration::from_millis(record.wait_ms());
    let rest = race.config.silence_tolerated().checked_sub(passed)?;
    let is_settled =
        race.answers
            .get(&record.owner)
            .is_some_and(|answer| match answer.last_status() {
                Some(status) => !is_candidate(status) || is_final(status),
                None => answer.host == Host::Refuses,
            });
    let is_unfit = race.view.member(&record.owner).is_some_and(|member| {
        Tags(member.tags.clone()).nofailover()
            || member.trouble.is_some_and(|trouble| trouble.is_outage())
    });
    let applies = record.state == RecordState::Held
        && record.owner != *race.me
        && race.view.failover.is_none();
    let verdict = Verdict::LeaderIsAway {
        peer: record.owner.clone(),
    };
    (applies && !is_settled && !is_unfit).then_some(Absence { verdict, rest })
}
