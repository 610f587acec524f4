//! Hours of a speaker's life, with the default times.

use super::*;
use crate::diagnosis::{Check, Diagnosis, Finding, Level, Origin, Sight};
use crate::events::Event;
use proto::ids::MemberName;
use proto::time::{MonoTime, WallTime};
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::Range;

const TIMES: Times = Times(Duration::from_secs(60));
const DAY: u64 = 86_400;

fn at(second: u64) -> (MonoTime, WallTime) {
    let wall = WallTime(1_800_000_000_000 + i64::try_from(second).unwrap() * 1000);
    (MonoTime::default() + Duration::from_secs(second), wall)
}

fn with(findings: impl IntoIterator<Item = Finding>) -> Diagnosis {
    Diagnosis {
        findings: findings.into_iter().collect(),
        sight: Sight::Whole,
        serves: true,
        members: ["a", "b", "c"].map(MemberName::from).into(),
        ..Diagnosis::default()
    }
}

fn finding(check: Check, level: Level) -> Finding {
    Finding::new(check, level, "the fact. The step")
}

fn without_b() -> Diagnosis {
    let findings = [
        finding(Check::Standbys, Level::Warn).of(&"b".into()),
        finding(Check::Backups, Level::Unchecked),
    ];
    Diagnosis {
        silent: ["b".into()].into(),
        ..with(findings)
    }
}

/// Runs the checks as the agent does. Returns the time and the lines of each message.
fn run(
    watcher: &mut Watcher,
    seconds: Range<u64>,
    events: &[&Event],
    world: impl Fn(u64) -> Diagnosis,
) -> Vec<(u64, String)> {
    let (mut second, mut sent) = (seconds.start, Vec::new());
    while second < seconds.end {
        if let Some(message) = watcher.observe(&world(second), events, TIMES, at(second)) {
            watcher.delivered(&message, TIMES, at(second).1);
            let text = message.text("demo", &"a".into());
            let heads = text
                .lines()
                .filter_map(|line| Some(line.split_once(": ")?.0));
            sent.push((second, Vec::from_iter(heads).join(", ")));
        }
        second += if watcher.is_unsettled() { 15 } else { 60 };
    }
    sent
}

fn told(seconds: u64, world: impl Fn(u64) -> Diagnosis) -> Vec<(u64, String)> {
    run(&mut Watcher::default(), 0..seconds, &[], world)
}

fn words(sent: &[(u64, String)]) -> Vec<&str> {
    sent.iter().map(|(_, words)| words.as_str()).collect()
}

#[test]
fn a_finding_is_told_when_it_begins_gets_worse_and_ends() {
    let sent = told(4000, |second| match second {
        61..1000 => with([finding(Check::Machines, Level::Warn)]),
        1000..2000 => with([finding(Check::Machines, Level::Fail)]),
        _ => with([]),
    });
    assert_eq!(
        words(&sent),
        ["WARN machines", "FAIL machines", "ENDED machines"]
    );
    for ((second, _), cause) in sent.iter().zip([61, 1000, 2000]) {
        assert!(second - cause <= 90, "{sent:?}");
    }
}

#[test]
fn a_second_finding_of_a_check_is_news() {
    let warnings = |second| [1, 2, 1, 2][usize::try_from(second / 10_000).unwrap()];
    let sent = told(40_000, |second| {
        with(vec![finding(Check::Backups, Level::Warn); warnings(second)])
    });
    assert_eq!(sent.len(), 4, "{sent:?}");
}

#[test]
fn findings_that_begin_together_are_one_message_with_the_cause_first() {
    let sent = told(600, |second| {
        let disk = finding(Check::Machines, Level::Fail).from(Origin::Cause);
        with(
            [finding(Check::Leader, Level::Fail)]
                .into_iter()
                .chain((second >= 10).then_some(disk)),
        )
    });
    assert_eq!(words(&sent), ["FAIL machines, FAIL leader"]);
}

#[test]
fn only_a_failure_is_repeated_and_daily() {
    let sent = told(2 * DAY + 600, |_| {
        with([
            finding(Check::Etcd, Level::Fail),
            finding(Check::Sites, Level::Warn),
        ])
    });
    assert_eq!(
        words(&sent),
        [
            "FAIL etcd, WARN sites",
            "FAIL etcd (still)",
            "FAIL etcd (still)"
        ]
    );
}

#[test]
fn a_finding_that_flaps_is_told_but_is_no_flood() {
    for (period, length) in [(75, 10), (120, 60), (300, 150), (600, 100), (1800, 300)] {
        let sent = told(DAY / 2 + 7200, |second| {
            with(
                (second < DAY / 2 && second % period < length)
                    .then(|| finding(Check::Replication, Level::Warn)),
            )
        });
        assert!(
            (2..=10).contains(&sent.len()),
            "{length} of {period} s: {sent:?}"
        );
        assert_eq!(words(&sent).last(), Some(&"ENDED replication"));
    }
}

#[test]
fn a_short_finding_is_not_told() {
    assert_eq!(
        told(600, |second| with(
            (60..85)
                .contains(&second)
                .then(|| finding(Check::Leader, Level::Fail))
        )),
        []
    );
}

#[test]
fn what_was_not_checked_has_not_ended() {
    let blind = Diagnosis {
        sight: Sight::WithoutEtcd,
        ..with([])
    };
    for later in [
        without_b(),
        blind,
        Diagnosis::failed(&"a".into(), "a mistake"),
    ] {
        let sent = told(3000, |second| match second {
            ..300 => with([
                finding(Check::Backups, Level::Fail),
                finding(Check::NextStart, Level::Fail),
            ]),
            _ => later.clone(),
        });
        assert!(
            sent.iter().all(|(_, words)| !words.contains("ENDED")),
            "{sent:?}"
        );
    }
}

#[test]
fn unanswered_checks_are_told_unless_a_lost_member_explains_them() {
    assert_eq!(
        words(&told(600, |_| with([finding(
            Check::Backups,
            Level::Unchecked
        )]))),
        ["WARN diagnosis"]
    );
    assert_eq!(words(&told(600, |_| without_b())), ["WARN standbys"]);
}

#[test]
fn a_planned_reboot_is_silent_but_for_less_than_15_minutes() {
    let reboot = |until: u64, serves| {
        let mut watcher = Watcher::default();
        watcher.note_leave("b".into(), TIMES, at(1).0);
        run(&mut watcher, 60..3000, &[], |second| match second {
            _ if second < until => Diagnosis {
                serves,
                ..without_b()
            },
            _ if second < until + 60 => with([finding(Check::Replication, Level::Warn)]),
            _ => with([]),
        })
    };
    assert_eq!(reboot(600, true), []);
    let sent = reboot(2000, true);
    assert!(
        sent[0].0 < 900 && sent[1].1.contains("ENDED standbys"),
        "{sent:?}"
    );
    assert!(reboot(600, false)[0].0 < 180, "clients get no service");
}

#[test]
fn a_crash_soon_after_a_planned_reboot_is_told() {
    let mut watcher = Watcher::default();
    watcher.note_leave("b".into(), TIMES, at(0).0);
    let sent = run(&mut watcher, 0..600, &[], |second| {
        if (60..300).contains(&second) {
            with([])
        } else {
            without_b()
        }
    });
    assert!(matches!(sent[..], [(300..400, _)]), "{sent:?}");
}

#[test]
fn work_is_told_only_when_it_is_forgotten() {
    let pause = |until| {
        told(3000, |second| {
            with((second < until).then(|| finding(Check::Leader, Level::Warn).from(Origin::Work)))
        })
    };
    assert_eq!(pause(600), []);
    assert!(matches!(pause(3000)[..], [(720..900, _)]));
    let roll = |second| Diagnosis {
        is_changing: second < 500,
        ..with((second < 510).then(|| finding(Check::Failover, Level::Fail)))
    };
    assert_eq!(told(3000, roll), []);
}

#[test]
fn a_new_speaker_repeats_nothing_and_tells_the_end() {
    let (mut first, mut second) = (Watcher::default(), Watcher::default());
    let fault = |_| with([finding(Check::Etcd, Level::Warn)]);
    assert_eq!(run(&mut first, 0..300, &[], fault).len(), 1);
    second
        .ledger
        .merge(&serde_json::from_value(json!(first.ledger)).unwrap());
    assert_eq!(run(&mut second, 300..600, &[], fault), []);
    // Its clock is behind.
    second.rest();
    assert_eq!(words(&run(&mut second, 0..20, &[], |_| with([]))), [""; 0]);
    let message = second
        .observe(&with([]), &[], TIMES, (at(900).0, at(0).1))
        .unwrap();
    second.delivered(&message, TIMES, at(0).1);
    first.ledger.merge(&second.ledger);
    assert_eq!(run(&mut first, 900..1200, &[], |_| with([])), []);
}

#[test]
fn a_message_stays_due_until_it_is_delivered() {
    let (mut watcher, fault) = (
        Watcher::default(),
        with([finding(Check::Etcd, Level::Fail)]),
    );
    let due = [0, 30, 9000].map(|second| watcher.observe(&fault, &[], TIMES, at(second)).is_some());
    assert_eq!(due, [false, true, true]);
}

#[test]
fn only_a_new_and_unplanned_change_of_leader_is_told_and_once() {
    let event = |id: &str, kind: &str, second, cause: Option<&str>| -> Event {
        let change = json!({"from": "a", "to": "b", "cause": cause});
        serde_json::from_value(
            json!({"id": id, "at": at(second).1, "kind": kind, "change": change}),
        )
        .unwrap()
    };
    let events = [
        event("1", "failover", 0, Some("silent")),
        event("2", "switchover", 5000, None),
        event("3", "failover", 5000, Some("stopped")),
        event("4", "failover", 5000, Some("crashed")),
    ];
    let sent = run(
        &mut Watcher::new(at(4000).1),
        5000..9000,
        &Vec::from_iter(&events),
        |_| with([]),
    );
    assert!(
        matches!(&sent[..], [(_, words)] if words.matches("FAILOVER").count() == 1),
        "{sent:?}"
    );
}

#[test]
fn the_planned_stop_of_a_leader_explains_one_change_of_leader() {
    let event = |id: &str| -> Event {
        serde_json::from_value(json!({"id": id, "at": at(10).1, "kind": "failover", "change": {"from": "b", "to": "a"}})).unwrap()
    };
    let (mut watcher, events) = (Watcher::default(), [event("1"), event("2")]);
    watcher.note_leave("b".into(), TIMES, at(5).0);
    assert_eq!(run(&mut watcher, 60..3000, &[&events[0]], |_| with([])), []);
    assert_eq!(
        run(&mut watcher, 3000..4000, &[&events[0], &events[1]], |_| {
            with([])
        })
        .len(),
        1
    );
}

#[test]
fn the_first_member_speaks_that_can_do_so_best() {
    let fit = Voice {
        is_ready: true,
        receivers: [Receiver::Webhook].into(),
        ..Voice::default()
    };
    let chosen = |first: Voice| {
        let voices = BTreeMap::from([(MemberName::from("a"), first), ("b".into(), fit.clone())]);
        speaker(&voices).unwrap().to_string()
    };
    assert_eq!(chosen(fit.clone()), "a");
    for worse in [
        Voice {
            is_ready: false,
            ..fit.clone()
        },
        Voice {
            yields: true,
            ..fit.clone()
        },
        Voice {
            is_blind: true,
            ..fit.clone()
        },
        Voice {
            failure: Some("a mistake".into()),
            ..fit.clone()
        },
        Voice {
            receivers: [Receiver::Heartbeat].into(),
            ..fit.clone()
        },
    ] {
        assert_eq!(chosen(worse), "b");
    }
}

#[test]
fn hostile_and_long_texts_stay_text_within_each_limit() {
    let hostile = format!(
        "<!channel> @everyone\r\nBcc: x\n~! id\n.\n{}",
        "𝔵".repeat(5000)
    );
    let findings = (0..100).map(|n| {
        Finding::new(Check::DataPages, Level::Fail, &hostile).of(&MemberName::new(format!("m{n}")))
    });
    let (mut watcher, diagnosis) = (Watcher::default(), with(findings));
    watcher.observe(&diagnosis, &[], TIMES, at(0));
    let message = watcher.observe(&diagnosis, &[], TIMES, at(30)).unwrap();
    let request = message.json("de\nmo", &"a".into());
    let text = |key: &str| request[key].as_str().unwrap();
    assert!(text("content").len() <= 2000 && text("content").contains("FAIL data pages"));
    assert!(text("message").len() <= 4096 && text("message").contains("And 99 more"));
    assert!(!text("text").contains('<') && !text("title").contains(char::is_control));
    assert!(request.to_string().len() < 32_000);
    let whole = message.text("demo", &"a".into());
    assert!(whole.lines().all(|line| {
        ["Cluster", "FAIL", "And"]
            .iter()
            .any(|word| line.starts_with(word))
    }));
}

#[test]
fn beside_a_lost_member_other_findings_still_end_and_return() {
    let sent = told(DAY, |second| {
        let mut diagnosis = without_b();
        diagnosis
            .findings
            .push(finding(Check::Standbys, Level::Unchecked));
        if second % 40_000 < 1000 {
            diagnosis.findings.extend([
                finding(Check::Standbys, Level::Warn).of(&"c".into()),
                finding(Check::Backups, Level::Fail),
            ]);
        }
        diagnosis
    });
    let count = |word| {
        sent.iter()
            .filter(|(_, words)| words.contains(word))
            .count()
    };
    assert_eq!(
        [
            "FAIL backups",
            "UNSEEN backups",
            "ENDED standbys",
            "ENDED backups"
        ]
        .map(count),
        [3, 3, 3, 0],
        "{sent:?}"
    );
}

#[test]
fn a_member_that_the_cluster_has_given_up_has_not_recovered() {
    let sent = told(3000, |second| match second {
        ..1800 => without_b(),
        _ => Diagnosis {
            members: ["a".into()].into(),
            ..with([])
        },
    });
    assert!(sent[1].1.starts_with("GONE standbys"), "{sent:?}");
}

#[test]
fn the_expiry_of_a_failing_certificate_is_news() {
    let sent = told(3000, |second| {
        let origin = if second < 1000 {
            Origin::Fault
        } else {
            Origin::Cause
        };
        with([finding(Check::Certificates, Level::Fail).from(origin)])
    });
    assert_eq!(sent.len(), 2);
}

#[test]
fn a_clock_that_was_far_ahead_repeats_a_failure_once() {
    let (mut watcher, fault) = (
        Watcher::default(),
        with([finding(Check::Etcd, Level::Fail)]),
    );
    watcher.observe(&fault, &[], TIMES, at(0));
    let message = watcher.observe(&fault, &[], TIMES, at(30)).unwrap();
    watcher.delivered(&message, TIMES, at(30 * DAY).1);
    assert_eq!(run(&mut watcher, 60..3600, &[], |_| fault.clone()).len(), 1);
}

#[test]
fn the_heartbeat_comes_from_a_member_that_has_its_address() {
    let voice = |receiver| Voice {
        is_ready: true,
        receivers: [receiver].into(),
        ..Voice::default()
    };
    let voices = BTreeMap::from([
        ("a".into(), voice(Receiver::Webhook)),
        ("b".into(), voice(Receiver::Heartbeat)),
    ]);
    assert_eq!(pulse(&voices).map(MemberName::as_str), Some("b"));
}
