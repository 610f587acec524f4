//! When a watch must be checked, and what confirms that it has delivered every change (guarantee
//! S11).
//!
//! If a watch is silent, nothing may have changed, or the connection may be dead. etcd's own
//! progress messages do not help, because they may overtake changes (etcd issue 15220, fixed in
//! 3.4.25 and 3.5.8). So the member regularly asks the same server, with a linearizable read, which
//! revision the watch should have reached. Most of these reads are skipped: on the leader, whose checks of
//! the lease return the same numbers ([`Reading`]), and while heartbeats show that the members see the same keys.

use super::ATTEMPT_LIMIT;
use super::outage::Outage;
use super::reading::{Milestone, Reading};
use super::timeouts::{LONGEST, spread};
use crate::core::judge::vouching::Sight;
use crate::dcs::{Entry, Key, RecordEntry, RecordState, Snapshot, Watched};
use crate::ids::Revision;
use crate::time::MonoTime;
use std::time::Duration;

/// The interval between two checks that the etcd watch is up to date.
const CHECK_EVERY: Duration = Duration::from_millis(700);

/// The interval between checks while the leader cannot reach etcd. It is short enough for the cached keys to stay
/// confirmed.
const CHECK_SELDOM: Duration = Duration::from_millis(1800);

/// The delay before the next check when the watch is behind etcd.
const CHECK_AGAIN: Duration = Duration::from_millis(100);

/// How long a member waits for the leader to share its next etcd read, before it queries etcd
/// itself. The leader reads every 1.25 s by default, and one missed read is tolerated: more checks
/// would only slow down a slow etcd.
const READING_LASTS: Duration = Duration::from_millis(2600);

/// A member queries etcd after this long without any response from it, because reads shared by the leader do not show
/// that this member can reach etcd. Keepalive responses count; by default they come every 10 s.
const OWN_ANSWER_EVERY: Duration = Duration::from_secs(12);

/// The longest interval between direct checks of the watch, whose server may not be the one that gets the keepalives.
/// It can be long: comparing with the leader reveals a missed change, and pings reveal a dead connection.
const OWN_CHECK_EVERY: Duration = Duration::from_secs(600);

/// A watch that has been behind for this long is replaced.
const BEHIND_LIMIT: Duration = Duration::from_secs(3);

/// A single read that is older than the watch is a stale read (etcd issue 20418). This many in a
/// row mean that etcd was restored from a backup (guarantee S23).
const BACKWARD_READS_MAX: u32 = 3;

/// etcd may be restored on new hosts while we still know the addresses of the old ones, which never respond again. If
/// only servers of the other cluster have responded for this long, that cluster has replaced ours.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

/// The longest wait for a response from the etcd server of the watch, when switching servers would
/// not help.
pub const WAIT_MAX: Duration = Duration::from_secs(30);

/// How often to ask [`Watch::keeps_waiting`] while the etcd server of the watch does not respond.
pub const WAIT_STEP: Duration = Duration::from_millis(250);

/// How the initial read of a new watch compares with the revision seen before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// The read is at least as new as the previous view.
    Current,
    /// The read is older than the previous view, and must be repeated.
    Stale,
    /// etcd was restored from a backup.
    Restored,
}

/// The result of checking whether the watch is up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The watch is up to date. The value is the response time of the check.
    Confirmed(Duration),
    /// The check was inconclusive.
    Open,
    /// The watch does not catch up, and must be replaced.
    Stuck,
}

/// Why a member keeps waiting for an unresponsive etcd server instead of switching to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// The leader cannot reach etcd either.
    Outage,
    /// Meanwhile, the etcd reads that the leader shares show that our cached keys are up to date.
    Readings,
}

/// The state of the direct etcd reads that verify the watch.
#[derive(Clone, Debug, Default)]
struct Checks {
    in_flight: bool,
    /// The last check has failed or found the watch behind, so only another check can confirm the view.
    doubted: bool,
    /// The leader has shared an etcd read while our own check was in flight.
    unread: bool,
    ended_at: MonoTime,
    next: MonoTime,
    behind_since: Option<MonoTime>,
    /// The pause that an overloaded etcd needs between two checks.
    backoff: Duration,
    own_every: Duration,
}

/// The watched keys, and the evidence that they are complete.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// The keys. The caller applies the watch's events and its own commits here.
    pub keys: Watched,
    checks: Checks,
    /// The last etcd read of the leader, which may be this member.
    reading: Option<Reading>,
    kept_alive_at: MonoTime,
    outage: Outage,
    /// How many consecutive initial reads of a new watch had an older revision than was already seen.
    backward: u32,
    /// If only servers of another etcd cluster respond: which cluster, and since when.
    other: Option<(u64, MonoTime)>,
}

impl Watch {
    /// Classifies the initial read of a new watch by its `revision`: current, stale, or from a restored etcd.
    pub fn listing(&mut self, revision: Revision) -> Listing {
        self.other = None;
        if revision >= self.keys.upto() {
            self.backward = 0;
            return Listing::Current;
        }
        self.backward += 1;
        if self.backward < BACKWARD_READS_MAX {
            return Listing::Stale;
        }
        self.backward = 0;
        Listing::Restored
    }

    /// Whether etcd cluster `is` has replaced ours, `was`; if so, the keys are forgotten. `found` has for each endpoint
    /// whether it is a configured one, and the cluster for which it responds.
    ///
    /// A single address may have been given to another server. So more than half of all endpoints
    /// must belong to the other cluster. More than half of the configured endpoints are enough when
    /// our cluster has not responded for a long time.
    pub fn is_replaced(
        &mut self,
        (was, is): (u64, u64),
        found: &[(bool, Option<u64>)],
        now: MonoTime,
    ) -> bool {
        let majority = |only_configured: bool| {
            let asked = found.iter().filter(|(named, _)| *named || !only_configured);
            asked.clone().filter(|(_, id)| *id == Some(is)).count() * 2 > asked.count()
        };
        let alone = majority(true) && found.iter().all(|(_, id)| *id != Some(was));
        let before = self.other.filter(|(id, _)| *id == is);
        let since = before.map_or(now, |(_, since)| since);
        self.other = alone.then_some((is, since));
        let replaced = majority(false) || (alone && now.since(since) >= REPLACED_AFTER);
        if replaced {
            self.keys.forget();
        }
        replaced
    }

    /// Starts a new watch from this initial read. See [`Watched::list`]. `dice` is a random number.
    pub fn listed(&mut self, snapshot: Snapshot, same_world: bool, now: MonoTime, dice: u64) {
        self.keys.list(snapshot, same_world);
        self.checks = Checks {
            ended_at: now,
            next: now + CHECK_EVERY,
            own_every: spread(OWN_CHECK_EVERY, dice),
            ..Checks::default()
        };
    }

    /// The entry of a key, as last seen.
    pub fn entry(&self, key: &Key) -> Option<&Entry> {
        self.keys.snapshot().entries.get(&key.to_string())
    }

    /// Whether `/record` is the leader lock of this cluster, as last seen.
    pub fn has_record_in_force(&self) -> bool {
        self.entry(&Key::Record)
            .and_then(|entry| RecordEntry::parse(&entry.value, entry.modified).ok())
            .is_some_and(|entry| entry.record.state == RecordState::Held)
    }

    /// The fingerprint of our cached etcd keys; `None` while the watch is interrupted or `/record` is absent.
    pub fn sight(&self) -> Option<Sight> {
        Sight::of(&self.keys)
    }

    /// etcd has responded to a keepalive of this agent's etcd lease.
    pub fn kept_alive(&mut self, now: MonoTime) {
        self.kept_alive_at = now;
    }

    /// Notes whether the leader can reach etcd, according to a heartbeat that was just sent or
    /// received.
    pub fn heartbeat(&mut self, has_etcd: bool, now: MonoTime) {
        self.outage.heard(has_etcd, now);
    }

    /// Processes what a check of the lease has read, if anything. Returns whether it shows that our keys are up to
    /// date. [`Self::next_check`] may be earlier afterwards.
    pub fn heard(&mut self, reading: Option<Reading>, now: MonoTime) -> bool {
        let news = match (&reading, &self.reading) {
            (Some(reading), Some(known)) => reading.is_after(known),
            _ => reading != self.reading,
        };
        if news {
            self.reading = reading;
        }
        news && self.use_reading(now)
    }

    fn use_reading(&mut self, now: MonoTime) -> bool {
        self.checks.unread = self.checks.in_flight;
        if self.checks.in_flight || self.checks.doubted {
            return false;
        }
        let confirms = self.reached_reading().is_some_and(|r| r.is_fresh(now));
        self.checks.next = match confirms {
            true => self.after_reading(now),
            false => self.checks.ended_at + self.usual_pause(now),
        };
        confirms
    }

    /// Notes that the leader, which verifies its own watch, saw the same keys as we did at `at`. Returns whether our
    /// keys now count as up to date.
    pub fn agreed(&mut self, sight: Sight, at: MonoTime, now: MonoTime) -> bool {
        let Sight { newest, keys, .. } = sight;
        let reading = Reading {
            cluster_id: sight.cluster_id,
            revision: self.keys.upto(),
            milestone: Milestone { newest, keys },
            sent_at: at,
        };
        let confirms = !self.checks.doubted && self.keys.is_live() && reading.is_fresh(now);
        if confirms {
            self.reading = Some(reading);
        }
        confirms
    }

    /// When to call [`Self::begin_check`]; `None` while a check is in flight.
    pub fn next_check(&self) -> Option<MonoTime> {
        (!self.checks.in_flight).then_some(self.checks.next)
    }

    /// Whether to ask etcd now. If so, report the result to [`Self::checked`] or [`Self::unanswered`].
    pub fn begin_check(&mut self, now: MonoTime) -> bool {
        if self.next_check().is_none_or(|next| next > now) {
            return false;
        }
        if let Some(reading) = self.reached_reading().filter(|_| !self.checks.doubted) {
            self.checks.next = self.after_reading(reading.sent_at);
        }
        self.checks.in_flight = self.checks.next <= now;
        self.checks.in_flight
    }

    /// Returns the reason, if any, to keep waiting for the same etcd server although the response
    /// to a check is overdue.
    pub fn keeps_waiting(&mut self, now: MonoTime) -> Option<Waiting> {
        if self.outage.lasts(now) {
            self.checks.doubted = true;
            return Some(Waiting::Outage);
        }
        self.has_readings(now).then_some(Waiting::Readings)
    }

    /// Compares the watch with the result of a direct `read` of etcd. `backoff` is
    /// [`Patience::check_pause`](super::timeouts::Patience::check_pause).
    ///
    /// A slow response is accepted for as long as a member would wait for it. That is safe because
    /// a takeover is a compare-and-set on `/record`: outdated keys can delay a takeover, but cannot
    /// cause a wrong one.
    pub fn checked(&mut self, read: &Reading, now: MonoTime, backoff: Duration) -> Verdict {
        if !self.has_reached(read) {
            self.unanswered(now, CHECK_AGAIN);
            let since = *self.checks.behind_since.get_or_insert(now);
            return match now.since(since) < BEHIND_LIMIT {
                true => Verdict::Open,
                false => Verdict::Stuck,
            };
        }
        let checks = &mut self.checks;
        (checks.in_flight, checks.doubted, checks.behind_since) = (false, false, None);
        (checks.ended_at, checks.backoff) = (now, backoff);
        let pause = match self.has_readings(now) {
            true => READING_LASTS,
            false => self.usual_pause(now),
        };
        self.checks.next = now + pause;
        if self.checks.unread {
            self.use_reading(now);
        }
        match now.since(read.sent_at) {
            took if took <= ATTEMPT_LIMIT => Verdict::Confirmed(Duration::ZERO),
            took if took <= LONGEST => Verdict::Confirmed(took),
            _ => Verdict::Open,
        }
    }

    /// No server has responded to the check. The next one follows after `pause`.
    pub fn unanswered(&mut self, now: MonoTime, pause: Duration) {
        let checks = &mut self.checks;
        (checks.in_flight, checks.doubted) = (false, true);
        (checks.ended_at, checks.next) = (now, now + pause);
    }

    /// The interval between checks, which is longer while etcd is overloaded. If leaders share no reads, every member
    /// queries etcd itself. That is ten times the usual load, and lease renewals must still succeed.
    fn usual_pause(&self, now: MonoTime) -> Duration {
        let least = match self.outage.lasts(now) {
            true => CHECK_SELDOM,
            false => CHECK_EVERY,
        };
        least.max(self.checks.backoff)
    }

    /// When to query etcd ourselves if the leader shares no further read after the one at `confirmed_at`.
    fn after_reading(&self, confirmed_at: MonoTime) -> MonoTime {
        let checked_at = self.checks.ended_at;
        (confirmed_at + READING_LASTS)
            .min(checked_at.max(self.kept_alive_at) + OWN_ANSWER_EVERY)
            .min(checked_at + self.checks.own_every)
    }

    fn has_readings(&self, now: MonoTime) -> bool {
        let recent = |reading: Reading| now.since(reading.sent_at) < READING_LASTS;
        self.reading.is_some_and(recent)
    }

    fn reached_reading(&self) -> Option<Reading> {
        self.reading.filter(|reading| self.has_reached(reading))
    }

    fn has_reached(&self, reading: &Reading) -> bool {
        let Milestone { newest, keys } = reading.milestone;
        reading.cluster_id == self.keys.snapshot().cluster_id
            && self.keys.reached(newest, keys, reading.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{second, watch};
    use super::*;

    fn reading(newest: i64, sent_at: u64) -> Reading {
        Reading {
            cluster_id: 7,
            revision: Revision(20),
            milestone: Milestone {
                newest: Revision(newest),
                keys: 1,
            },
            sent_at: second(sent_at),
        }
    }

    #[test]
    fn a_slow_response_confirms_the_view_only_within_the_longest_timeout() {
        for (answered, verdict) in [
            (2, Verdict::Confirmed(Duration::ZERO)),
            (3, Verdict::Confirmed(Duration::from_secs(2))),
            (10, Verdict::Open),
        ] {
            let mut watch = watch();
            assert!(watch.begin_check(second(1)));
            let found = watch.checked(&reading(10, 1), second(answered), Duration::ZERO);
            assert_eq!(found, verdict);
        }
    }

    #[test]
    fn a_watch_that_stays_behind_confirms_nothing_and_is_replaced() {
        let mut watch = watch();
        let mut check = |at| watch.checked(&reading(11, at), second(at), Duration::ZERO);
        assert_eq!([check(1), check(4)], [Verdict::Open, Verdict::Stuck]);
    }

    #[test]
    fn the_leaders_readings_replace_checks_but_do_not_hide_a_lost_etcd() {
        let mut watch = watch();
        for at in 1..12 {
            assert!(watch.heard(Some(reading(10, at)), second(at)));
            assert!(!watch.begin_check(second(at)));
        }
        assert!(watch.begin_check(second(12)));
        watch.unanswered(second(13), CHECK_AGAIN);
        assert!(!watch.heard(Some(reading(10, 13)), second(13)));
        let sight = watch.sight().expect("the watch is live");
        assert!(!watch.agreed(sight, second(13), second(13)));
    }

    #[test]
    fn a_reading_confirms_only_a_watch_that_has_caught_up() {
        let confirms = |change: fn(&mut Reading)| {
            let mut read = reading(10, 3);
            change(&mut read);
            watch().heard(Some(read), second(3))
        };
        assert!(confirms(|_| ()));
        assert!(!confirms(|read| read.cluster_id = 8));
        assert!(!confirms(|read| read.milestone.newest = Revision(11)));
        assert!(!confirms(|read| read.milestone.keys = 2));
        assert!(!confirms(|read| read.sent_at = second(1)));
    }

    #[test]
    fn only_several_old_reads_in_a_row_mean_a_restore() {
        use Listing::{Current, Restored, Stale};
        let mut watch = watch();
        let found = [9, 9, 10, 9, 9, 9].map(|revision| watch.listing(Revision(revision)));
        assert_eq!(found, [Stale, Stale, Current, Stale, Stale, Restored]);
    }

    #[test]
    fn another_etcd_needs_a_majority_of_all_addresses_or_a_long_silence_of_ours() {
        let (ours, other, silent) = ((false, Some(7)), (true, Some(8)), (false, None));
        let replaced = |found: &[_]| {
            let mut watch = watch();
            [0, 29, 30].map(|at| watch.is_replaced((7, 8), found, second(at)))
        };
        assert_eq!(replaced(&[other, other, ours]), [true; 3]);
        assert_eq!(replaced(&[other, silent, ours]), [false; 3]);
        assert_eq!(replaced(&[other, silent, silent]), [false, false, true]);
    }
}
