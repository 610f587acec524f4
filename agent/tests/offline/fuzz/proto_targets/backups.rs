//! Schedules, the agents' records in a repository and in etcd, and the answers of pgBackRest that `garden-backup` reads.

use super::text;
use crate::fuzz::engine::Seen;
use garden_backup::logbook::Logbook;
use garden_backup::ownership::{Claim, OwnerRecord};
use garden_backup::record::Record;
use garden_backup::verification::{self, Report, Scope};
use garden_backup::{Catalog, Schedule, Survey, due};
use proto::time::WallTime;
use proto::wal::{Timeline, TimelineHistory};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

const DAY_MS: i64 = 86_400_000;

/// 2027-01-31, after the backups of the examples, and before a short month.
const NOW: WallTime = WallTime(20_849 * DAY_MS);

/// Parses JSON, and asserts that the value is the same after it was written and read again.
fn stable<T: DeserializeOwned + Serialize + PartialEq + Debug>(input: &[u8]) -> Option<T> {
    let read: T = serde_json::from_str(&text(input)).ok()?;
    let written = serde_json::to_string(&read).expect("plain data");
    assert_eq!(
        serde_json::from_str::<T>(&written).ok().as_ref(),
        Some(&read)
    );
    Some(read)
}

pub fn schedule(input: &[u8]) -> Seen {
    let schedule = match text(input).parse::<Schedule>() {
        Ok(schedule) => schedule,
        Err(bad) => {
            // Each quoted character may become an escape of ten bytes.
            assert!(bad.to_string().len() <= 1000, "the error is long");
            return Seen::Refused;
        }
    };
    let written = schedule.to_string();
    assert_eq!(written.parse::<Schedule>(), Ok(schedule), "{written}");
    let pause = schedule.next_after(NOW).map(|next| NOW.millis_until(next));
    assert_eq!(pause.is_none(), schedule.is_off(), "{written}");
    assert!(
        pause.is_none_or(|pause| (1..=31 * DAY_MS).contains(&pause)),
        "{written}"
    );
    for last in [i64::MIN, i64::MAX].map(WallTime) {
        assert!(schedule.next_after(last).is_none_or(|next| next >= last));
    }
    Seen::Accepted
}

pub fn owner(input: &[u8]) -> Seen {
    let Some(mut record) = stable::<OwnerRecord>(input) else {
        return Seen::Refused;
    };
    assert!(
        record
            .led
            .iter()
            .all(|led| record.has_led(led.system, led.timeline))
    );
    record.note_gap(NOW, NOW);
    assert_eq!(
        record.complete_since,
        Some(NOW),
        "no stored time hides a new gap"
    );
    Seen::Accepted
}

pub fn logbook(input: &[u8]) -> Seen {
    let Some(logbook) = stable::<Logbook>(input) else {
        return Seen::Refused;
    };
    let mut survey = Survey {
        logbook,
        ..Survey::default()
    };
    survey.judge(NOW);
    let dates = &survey.logbook.dates;
    assert!(
        survey
            .misdated
            .iter()
            .all(|label| dates.contains_key(label))
    );
    assert_eq!(
        verification::scope(&survey, u64::MAX, 2, None),
        Scope::Share(Vec::new(), 1)
    );
    Seen::Accepted
}

pub fn record(input: &[u8]) -> Seen {
    let Some(record) = stable::<Record>(input) else {
        return Seen::Refused;
    };
    if let Some(failed) = record.last_trial.as_ref().filter(|it| it.error.is_some()) {
        let history = TimelineHistory::parse(Timeline::FIRST, "").expect("no switch");
        let next = due::trial(Schedule::VERIFY, &record, &history, NOW, Some(NOW), NOW);
        let is_soon = |next: WallTime| failed.at.millis_until(next) <= DAY_MS;
        assert!(next.is_some_and(is_soon), "a failed trial is repeated");
    }
    Seen::Accepted
}

pub fn claim(input: &[u8]) -> Seen {
    let Some(claim) = stable::<Claim>(input) else {
        return Seen::Refused;
    };
    let is_writer = claim.token.is_some() && claim.reads.is_none();
    assert_eq!(Claim::handed_over(&text(input), None).is_some(), is_writer);
    let moved = claim.clone().found_at("elsewhere".into(), &claim, NOW);
    assert!(moved.changed >= claim.changed);
    Seen::Accepted
}

/// `pgbackrest info`: each listed backup is kept, and none is sound without its files.
pub fn info(input: &[u8]) -> Seen {
    let text = text(input);
    let (tablespaces, blamed) = (Catalog::tablespaces(&text), Catalog::blamed_files(&text));
    let Ok(catalog) = Catalog::parse(&text) else {
        assert!(tablespaces.is_err() && blamed.is_empty());
        return Seen::Refused;
    };
    assert_eq!(tablespaces.is_ok(), catalog.labels().next().is_some());
    assert!(catalog.backups.is_sorted_by_key(|backup| &backup.label));
    assert!(catalog.backups.iter().all(|it| catalog.knows(it.system)));
    assert!(catalog.days(NOW) == 0 || !catalog.is_empty());
    let mut survey = Survey {
        catalog,
        ..Survey::default()
    };
    survey.judge(NOW);
    assert!(survey.catalog.backups.iter().all(|it| !it.is_sound()));
    if let Some(last) = survey.catalog.backups.last() {
        let cost = verification::cost(&survey, &last.label);
        assert!((last.stored..=verification::total(&survey, 0)).contains(&cost));
    }
    Seen::Accepted
}

/// `pgbackrest verify`: a backup is intact only if the output says so.
pub fn verify(input: &[u8]) -> Seen {
    let text = text(input);
    let mut report = Report::default();
    text.lines().for_each(|line| report.add(line));
    let intact = report.backups.values().filter(|is_intact| **is_intact);
    assert!(intact.count() <= text.matches(", status: valid").count());
    assert!(
        report
            .suspects
            .iter()
            .all(|name| u128::from_str_radix(name, 16).is_ok())
    );
    Seen::from(!report.backups.is_empty())
}
