//! When the next backup and the next trial restore are due.
//!
//! A backup is due by what the repository holds, so one that was interrupted or missed is simply still due.

use super::catalog::Kind;
use super::clock::is_future;
use super::coverage::Coverage;
use super::record::Record;
use super::schedule::Schedule;
use proto::time::WallTime;
use proto::wal::TimelineHistory;
use std::time::Duration;

/// The first and the longest pause after a failed trial. Each trial downloads the whole database.
const TRIAL_PAUSES: (Duration, Duration) = (Duration::from_secs(600), Duration::from_hours(24));

/// The pause after this many failures in a row, which doubles from the first to the longest.
pub fn pause(failures: u32, (first, longest): (Duration, Duration)) -> Duration {
    let factor = 2u32.saturating_pow(failures.saturating_sub(1));
    first.saturating_mul(factor).min(longest)
}

/// The schedules of backups.
#[derive(Clone, Copy, Debug)]
pub struct Schedules {
    /// `garden.backup.full`.
    pub full: Schedule,
    /// `garden.backup.incremental`.
    pub incremental: Schedule,
}

impl Schedules {
    /// When the next backup is due, and its kind if it begins at `now`. One that the schedules did not foresee has
    /// been due `since` then. None has been due since before `content_at`, when the repository was last seen to need
    /// none, even if the schedule now counts from an earlier backup because the newest was deleted.
    pub fn due(
        self,
        coverage: &Coverage,
        since: WallTime,
        content_at: Option<WallTime>,
        now: WallTime,
    ) -> Option<(WallTime, Kind)> {
        let since = since.min(now);
        let (at, kind) = self.next(coverage.last, since, now)?;
        Some(match coverage.is_interrupted && at > now {
            true => (since, Kind::Incremental),
            false => (
                content_at
                    .filter(|it| *it <= now)
                    .map_or(at, |it| it.max(at)),
                kind,
            ),
        })
    }

    /// `last` is [`Coverage::last`].
    pub fn next(
        self,
        last: Option<(WallTime, WallTime)>,
        since: WallTime,
        now: WallTime,
    ) -> Option<(WallTime, Kind)> {
        let Some((base, newest)) = last else {
            let is_wanted = !self.full.is_off() || !self.incremental.is_off();
            return is_wanted.then_some((since, Kind::Full));
        };
        let full = self.full.next_after(base);
        let incremental = self.incremental.next_after(newest);
        let at = full.into_iter().chain(incremental).min()?;
        Some(match full.is_some_and(|full| full <= at.max(now)) {
            true => (at, Kind::Full),
            false => (at, Kind::Incremental),
        })
    }
}

/// When the next trial is due. `first` is when the first one is, and `backed_up` when the newest backup has ended.
pub fn trial(
    schedule: Schedule,
    record: &Record,
    history: &TimelineHistory,
    first: WallTime,
    backed_up: Option<WallTime>,
    now: WallTime,
) -> Option<WallTime> {
    if schedule.is_off() {
        return None;
    }
    let backed_up = backed_up.map(|end| if is_future(end, now) { first } else { end });
    let after = |time: WallTime, pause: Duration| {
        WallTime(time.0.saturating_add_unsigned(pause.as_secs() * 1000))
    };
    if let Some(failed) = record.last_trial.as_ref().filter(|t| t.error.is_some()) {
        // A backup that the trial has not seen may be the remedy.
        let took = Duration::from_secs(failed.seconds.min(u32::MAX.into()));
        let newer = backed_up.filter(|end| after(*end, took) > failed.at);
        let again = after(failed.at, pause(record.trial_failures, TRIAL_PAUSES));
        return Some(newer.map_or(again, |end| end.min(again)));
    }
    match proved(record, history, backed_up.and(Some(first))) {
        Some(at) => schedule.next_after(at),
        None => Some(first),
    }
}

/// When a trial last succeeded, unless a restore has abandoned what it has proved. Nor does it count if the `oldest`
/// usable backup has ended later, as in a repository that has lost its content.
pub fn proved(
    record: &Record,
    history: &TimelineHistory,
    oldest: Option<WallTime>,
) -> Option<WallTime> {
    let proof = record.proof.filter(|proof| Some(proof.at) >= oldest)?;
    history
        .contains(proof.timeline, proof.position)
        .then_some(proof.at)
}

#[cfg(test)]
mod tests {
    use super::super::record::{Proof, TrialOrder};
    use super::*;
    use proto::wal::{Lsn, Timeline};

    /// A time in January 2027, whose 3rd and 10th are Sundays.
    fn at(text: &str) -> WallTime {
        WallTime::parse(&format!("2027-01-{text}:00Z")).unwrap()
    }

    #[test]
    fn a_missed_backup_is_made_once_and_a_full_one_goes_first() {
        let usual = Schedules {
            full: Schedule::FULL,
            incremental: Schedule::INCREMENTAL,
        };
        for (newest, now, due, kind) in [
            ("03 02:00", "03 09:00", "04 02:00", Kind::Incremental),
            ("03 02:00", "07 09:00", "04 02:00", Kind::Incremental),
            ("09 02:00", "09 09:00", "10 02:00", Kind::Full),
            ("05 02:00", "11 09:00", "06 02:00", Kind::Full),
            ("11 02:00", "11 09:00", "10 02:00", Kind::Full),
        ] {
            let next = usual.next(Some((at("03 02:00"), at(newest))), WallTime(0), at(now));
            assert_eq!(next, Some((at(due), kind)), "{newest} {now}");
        }
    }

    #[test]
    fn a_deleted_backup_makes_none_due_in_the_past() {
        let usual = Schedules {
            full: Schedule::FULL,
            incremental: Schedule::INCREMENTAL,
        };
        let mut coverage = Coverage::default();
        coverage.last = Some((at("03 02:00"), at("03 02:00")));
        for (content_at, due) in [
            (Some("07 08:59"), "07 08:59"),
            (Some("04 01:59"), "04 02:00"),
            (None, "04 02:00"),
            // A clock that was ahead does not hide a missed backup.
            (Some("20 00:00"), "04 02:00"),
        ] {
            let next = usual.due(
                &coverage,
                at("06 00:00"),
                content_at.map(at),
                at("07 09:00"),
            );
            assert_eq!(next, Some((at(due), Kind::Incremental)), "{content_at:?}");
        }
    }

    #[test]
    fn the_first_backup_is_full_and_due_at_once_unless_both_schedules_are_off() {
        let first = |incremental| {
            let full = Schedule::OFF;
            Schedules { full, incremental }.next(None, WallTime(5), WallTime(9))
        };
        assert_eq!(
            first(Schedule::INCREMENTAL),
            Some((WallTime(5), Kind::Full))
        );
        assert_eq!(first(Schedule::OFF), None);
    }

    #[test]
    fn a_proof_ends_with_the_last_backup_that_it_can_have_used() {
        let history = TimelineHistory::parse(Timeline(1), "").unwrap();
        let proof = Some(Proof {
            at: at("02 00:00"),
            timeline: Timeline(1),
            position: Lsn(7),
        });
        let record = Record {
            proof,
            ..Record::default()
        };
        let first = at("03 00:00");
        assert_eq!(proved(&record, &history, Some(first)), None);
        let next = |backed_up| {
            trial(
                Schedule::VERIFY,
                &record,
                &history,
                first,
                backed_up,
                at("31 00:00"),
            )
        };
        assert_eq!(next(Some(first)), Some(first));
        // With `garden.restore_method`, no backup is known.
        assert_eq!(next(None), Some(at("09 00:00")));
    }

    #[test]
    fn a_trial_is_due_by_its_schedule_after_a_restore_and_after_a_failure() {
        let next = |record: &Record, fork: &str, backed_up: &str| {
            let history = TimelineHistory::parse(Timeline(2), &format!("1 {fork} x")).unwrap();
            let (first, backed_up) = (at("01 00:00"), Some(at(backed_up)));
            trial(
                Schedule::VERIFY,
                record,
                &history,
                first,
                backed_up,
                at("31 00:00"),
            )
            .unwrap()
        };
        let mut record = Record::default();
        assert_eq!(next(&record, "0/9", "01 00:00"), at("01 00:00"));
        record.proof = Some(Proof {
            at: at("02 00:00"),
            timeline: Timeline(1),
            position: Lsn(7),
        });
        assert_eq!(next(&record, "0/9", "03 00:00"), at("09 00:00"));
        assert_eq!(next(&record, "0/5", "03 00:00"), at("01 00:00"));
        let failure = TrialOrder::default().failure(&"a".into(), at("04 00:00"));
        for again in ["04 00:10", "04 00:20", "04 00:40"] {
            record.end_trial(failure.clone());
            assert_eq!(next(&record, "0/9", "03 00:00"), at(again));
        }
        assert_eq!(next(&record, "0/9", "04 00:01"), at("04 00:01"));
        record.trial_failures = u32::MAX;
        assert_eq!(next(&record, "0/9", "03 00:00"), at("05 00:00"));
    }
}
