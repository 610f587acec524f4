//! Times are minutes, and positions are segments.

use super::*;
use proto::wal::Switch;

const PROMOTED: &str = "no recovery target specified";

fn at(minute: i64) -> Timestamp {
    Timestamp::from_second(minute * 60).expect("a time")
}

fn lsn(segment: u64) -> Lsn {
    Lsn(segment << 24)
}

fn before(minute: i64) -> String {
    format!("before {}", at(minute).strftime("%F %T+00"))
}

/// An archive with a backup of timeline 1 from minute 10, which ends in segment 10.
fn archive(last: u64, last_at: i64) -> Archive {
    let mut archive = Archive::default();
    archive.branches.push(Branch {
        timeline: Timeline(1),
        last: Some(lsn(last)),
        last_at: Some(at(last_at)),
        ..Branch::default()
    });
    archive.back_up(1, 10, 10);
    archive
}

impl Archive {
    fn back_up(&mut self, timeline: u32, segment: u64, minute: i64) {
        self.backups.push(Base {
            label: format!("{timeline}@{minute}"),
            timeline: Timeline(timeline),
            end: Lsn(lsn(segment).0 + 200),
            from: at(minute),
            bytes: 0,
            damage: None,
            is_misdated: false,
        });
    }

    fn file(&self, timeline: u32) -> TimelineHistory {
        let branch = self.branches.iter().find(|b| b.timeline.0 == timeline);
        let file = branch.and_then(|branch| branch.history.clone());
        file.unwrap_or_else(TimelineHistory::first)
    }

    /// Adds the next timeline, which forks in the middle of `segment`, and archives one segment a minute.
    fn fork(&mut self, parent: u32, segment: u64, reason: &str, minutes: (i64, i64)) {
        let mut history = self.file(parent);
        history.timeline = Timeline(u32::try_from(self.branches.len()).expect("few") + 1);
        history.switches.push(Switch {
            parent: Timeline(parent),
            switch: Lsn(lsn(segment).0 + 5000),
            reason: reason.into(),
        });
        self.branches.push(Branch {
            timeline: history.timeline,
            history: Some(history),
            began: Some(at(minutes.0)),
            last: Some(lsn(segment + minutes.1.abs_diff(minutes.0))),
            last_at: Some(at(minutes.1)),
        });
    }

    /// Records that the newest timeline has replaced this one when it began.
    fn replaces(&mut self, replaced: u32) {
        let newest = self.branches.last_mut().expect("a timeline");
        let (history, began) = (newest.history.as_mut(), newest.began);
        let began = began.expect("a time");
        replacement::record(history.expect("a file"), Timeline(replaced), began);
    }

    fn own(&self, timeline: u32) -> History {
        History::Own {
            system: SystemId(1),
            history: self.file(timeline),
            must_reach: None,
        }
    }

    fn chosen(&self, whose: &History, minute: Option<i64>) -> String {
        self.preferred(whose, minute, &Preference::default())
    }

    fn preferred(&self, whose: &History, minute: Option<i64>, preference: &Preference) -> String {
        match choose_with(self, whose, minute.map(at), None, preference) {
            Ok(plan) => format!("{} along {}", plan.backup.label, plan.history.timeline),
            Err(refusal) => refusal.to_string(),
        }
    }
}

#[test]
fn a_stray_timeline_is_followed_only_if_it_is_named() {
    let mut archive = archive(50, 50);
    archive.fork(1, 20, PROMOTED, (21, 60));
    archive.back_up(2, 30, 31);
    for minute in [None, Some(40)] {
        assert_eq!(archive.chosen(&archive.own(1), minute), "1@10 along 1");
        let named = History::Named(Timeline(2));
        assert_eq!(archive.chosen(&named, minute), "2@31 along 2");
        let asked = archive.chosen(&History::FromArchive, minute);
        assert!(asked.contains("--timeline: 1 (last WAL"), "{asked}");
    }
    let plan = choose(&archive, &archive.own(1), None, None).expect("a plan");
    assert_eq!(plan.archived, Some(lsn(50)));
    assert_eq!(plan.foreign, [Timeline(2)]);
    archive.led = vec![(Timeline(1), at(0))];
    assert_eq!(archive.chosen(&History::FromArchive, None), "1@10 along 1");
}

#[test]
fn a_stray_timeline_that_has_ended_is_not_taken_for_the_cluster_of_its_time() {
    let mut archive = archive(49, 50);
    archive.fork(1, 20, PROMOTED, (21, 30));
    archive.fork(1, 50, PROMOTED, (51, 60));
    assert_eq!(archive.chosen(&History::FromArchive, None), "1@10 along 3");
    let asked = archive.chosen(&History::FromArchive, Some(25));
    assert!(asked.contains("--timeline"), "{asked}");
}

#[test]
fn a_time_before_a_failover_is_reached_along_the_successor() {
    let mut archive = archive(19, 20);
    archive.fork(1, 20, PROMOTED, (20, 30));
    for whose in [archive.own(2), History::FromArchive] {
        assert_eq!(archive.chosen(&whose, Some(19)), "1@10 along 2");
        assert_eq!(archive.chosen(&whose, None), "1@10 along 2");
    }
}

#[test]
fn an_abandoned_branch_serves_only_the_times_at_which_it_was_in_use() {
    let mut archive = archive(39, 39);
    archive.back_up(1, 30, 30);
    archive.fork(1, 35, PROMOTED, (36, 37));
    archive.fork(1, 20, &before(20), (40, 60));
    archive.replaces(1);
    let own = archive.own(3);
    assert_eq!(archive.chosen(&own, Some(15)), "1@10 along 3");
    assert_eq!(archive.chosen(&own, Some(25)), "1@10 along 1");
    assert_eq!(archive.chosen(&own, Some(38)), "1@30 along 1");
    assert_eq!(archive.chosen(&own, Some(45)), "1@10 along 3");
    assert_eq!(archive.chosen(&own, None), "1@10 along 3");
}

#[test]
fn the_records_of_two_restores_lead_to_each_branch() {
    let mut archive = archive(29, 29);
    archive.fork(1, 20, &before(20), (30, 39));
    archive.replaces(1);
    archive.fork(1, 15, &before(15), (40, 50));
    archive.replaces(2);
    for whose in [archive.own(3), History::FromArchive] {
        for (minute, timeline) in [(25, 1), (35, 2), (45, 3)] {
            let expected = format!("1@10 along {timeline}");
            assert_eq!(archive.chosen(&whose, Some(minute)), expected);
        }
    }
}

#[test]
fn the_owners_record_finds_the_writes_that_a_way_back_has_given_up() {
    let mut archive = archive(29, 29);
    archive.fork(1, 20, &before(20), (30, 39));
    archive.replaces(1);
    archive.fork(1, 30, PROMOTED, (40, 50));
    archive.led = Vec::from([(1, 0), (2, 33), (3, 40)].map(|(n, began)| (Timeline(n), at(began))));
    for whose in [archive.own(3), History::FromArchive] {
        for (minute, timeline) in [(25, 3), (31, 2), (45, 3)] {
            let expected = format!("1@10 along {timeline}");
            assert_eq!(archive.chosen(&whose, Some(minute)), expected);
        }
    }
}

#[test]
fn an_unrecorded_restore_is_found_out_by_the_copy_or_by_the_backups() {
    let mut archive = archive(39, 39);
    archive.fork(1, 20, &before(20), (40, 60));
    let own = archive.own(2);
    let plan = choose(&archive, &own, Some(at(30)), None).expect("a plan");
    assert!(plan.is_guess && plan.history.timeline == Timeline(2));
    let mut promoted = archive.clone();
    promoted.fork(2, 21, &before(41), (70, 70));
    let entered = |reached| replacement::entered_early(&promoted.file(3), at(reached), at(30));
    assert_eq!((entered(19), entered(29)), (Some(Timeline(2)), None));
    let again = choose(&archive, &own, Some(at(30)), Some(Timeline(2))).expect("a plan");
    assert_eq!(again.history.timeline, Timeline(1));

    assert_eq!(
        archive.chosen(&History::FromArchive, Some(30)),
        "1@10 along 1"
    );
    assert_eq!(archive.chosen(&History::FromArchive, None), "1@10 along 2");
    archive.backups.clear();
    archive.back_up(1, 25, 25);
    assert_eq!(archive.chosen(&own, Some(30)), "1@25 along 1");
    assert!(archive.chosen(&own, None).contains("history of timeline 2"));
}

#[test]
fn a_successor_that_the_record_lacks_must_be_named() {
    let mut archive = archive(19, 20);
    archive.fork(1, 20, PROMOTED, (20, 30));
    archive.led = vec![(Timeline(1), at(0))];
    let asked = archive.chosen(&History::FromArchive, None);
    assert!(asked.contains("2 (forked from 1 at 0/14001388"), "{asked}");
}

#[test]
fn a_timeline_that_is_not_archived_yet_ends_with_its_parents_wal() {
    let (mut archive, mut later) = (archive(19, 20), archive(19, 20));
    later.fork(1, 20, PROMOTED, (20, 30));
    let plan = choose(&archive, &later.own(2), None, None).expect("a plan");
    assert_eq!(
        (plan.history, plan.archived),
        (later.file(2), Some(lsn(19)))
    );
    archive.led = vec![(Timeline(1), at(0)), (Timeline(2), at(20))];
    assert_eq!(archive.chosen(&History::FromArchive, None), "1@10 along 1");
}

#[test]
fn bad_input_is_named() {
    let (mut archive, mut other) = (archive(50, 50), archive(50, 50));
    archive.fork(1, 20, PROMOTED, (21, 60));
    other.fork(1, 30, PROMOTED, (31, 60));
    let named = History::Named(Timeline(7));
    for (said, expected) in [
        (archive.chosen(&archive.own(1), Some(5)), "1970-01-01T00:10"),
        (archive.chosen(&named, None), "no timeline 7, only 1 ("),
        (archive.chosen(&other.own(2), None), "another cluster"),
        (Archive::default().chosen(&named, None), "has no backup"),
    ] {
        assert!(said.contains(expected), "{said}");
    }
}

/// Backups from the minutes 10, 20, 30 and 40.
fn four_backups() -> Archive {
    let mut archive = archive(50, 50);
    for minute in [20, 30, 40] {
        archive.back_up(1, minute, minute.cast_signed());
    }
    archive
}

fn naming(label: &str) -> Preference {
    Preference {
        backup: Some(label.into()),
        accept_damage: false,
    }
}

#[test]
fn a_damaged_backup_is_used_only_on_request_and_if_no_sound_one_reaches_the_target() {
    let mut archive = four_backups();
    let own = archive.own(1);
    archive.backups[0].damage = Some(Damage::Known("bad pages".into()));
    archive.backups[2].damage = Some(Damage::Known("a missing file".into()));
    archive.backups[3].damage = Some(Damage::Failed("a wrong checksum".into()));
    let accepting = Preference {
        backup: None,
        accept_damage: true,
    };
    for minute in [None, Some(45), Some(35), Some(20)] {
        assert_eq!(archive.chosen(&own, minute), "1@20 along 1");
        assert_eq!(archive.preferred(&own, minute, &accepting), "1@20 along 1");
    }
    let plan = choose(&archive, &own, None, None).expect("a plan");
    assert_eq!(plan.skipped, [3, 2].map(|n| archive.backups[n].clone()));
    let said = archive.chosen(&own, Some(15));
    assert!(said.contains("1@10 (bad pages)"), "{said}");
    assert!(said.ends_with("--accept-damage"), "{said}");
    let accepted = archive.preferred(&own, Some(15), &accepting);
    assert_eq!(accepted, "1@10 along 1");

    archive.backups.drain(..3);
    let said = archive.preferred(&own, None, &accepting);
    assert!(said.ends_with("1@40 (a wrong checksum)"), "{said}");
}

#[test]
fn a_named_backup_has_no_substitute() {
    let mut archive = four_backups();
    archive.fork(1, 35, &before(35), (50, 60));
    archive.replaces(1);
    archive.backups[2].damage = Some(Damage::Known("bad pages".into()));
    for (label, minute, expected) in [
        ("1@10", None, "1@10 along 2"),
        ("1@40", Some(45), "1@40 along 1"),
        ("1@40", None, "add --timeline 1"),
        ("1@30", None, "1@30 (bad pages)"),
        ("1@20", Some(15), "has ended after the target"),
        ("1@15", None, "no backup 1@15"),
    ] {
        let said = archive.preferred(&archive.own(2), minute, &naming(label));
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn a_misdated_backup_is_neither_chosen_by_a_time_nor_passed_by_a_fallback() {
    for wrong_date in [1, 9000] {
        let mut archive = four_backups();
        let own = archive.own(1);
        (archive.backups[2].from, archive.backups[2].is_misdated) = (at(wrong_date), true);
        let labels = |minute: Option<i64>| {
            let all = starts(&archive.backups, &archive.file(1), minute.map(at));
            Vec::from_iter(all.iter().map(|backup| backup.label.as_str())).join(" ")
        };
        assert_eq!(labels(None), "1@40 1@30 1@20 1@10");
        assert_eq!(labels(Some(45)), "1@40");
        assert_eq!(labels(Some(35)), "1@20 1@10");
        assert_eq!(labels(Some(5)), "");
        let warns = |minute, preference: &Preference| {
            let plan = choose_with(&archive, &own, Some(at(minute)), None, preference);
            plan.expect("a plan").misdated.is_some()
        };
        let warned = [15, 35, 45].map(|minute| warns(minute, &Preference::default()));
        assert_eq!(warned, [false, true, false]);
        assert!(warns(45, &naming("1@30")) && warns(45, &naming("1@10")));
        assert!(archive.chosen(&own, Some(5)).contains("T00:10"));

        archive.backups[3].damage = Some(Damage::Failed("unreadable".into()));
        assert!(archive.chosen(&own, Some(45)).contains("1@40 (unreadable)"));
        assert_eq!(archive.chosen(&own, None), "1@30 along 1");
        archive.backups.retain(|backup| backup.is_misdated);
        assert!(archive.chosen(&own, Some(45)).contains("--backup"));
    }
}
