use super::*;
use serde_json::{Value, json};

const NOW: WallTime = WallTime(100 * DAY_MS);

fn ago(hours: i64) -> i64 {
    NOW.0 - hours * HOUR_MS
}

fn backup(hours: i64) -> Value {
    json!(garden_backup::Backup {
        label: "L".into(),
        kind: garden_backup::Kind::Full,
        start: WallTime(ago(hours)),
        stop: WallTime(ago(hours)),
        timeline: proto::wal::Timeline(1),
        start_lsn: proto::wal::Lsn(1),
        stop_lsn: proto::wal::Lsn(2),
        first_segment: String::new(),
        last_segment: String::new(),
        size: 1,
        stored: 1,
        system: proto::ids::SystemId(7_268_616_322_854_375_442),
        version: 15,
        has_damaged_pages: false,
        directory: "15-1".into(),
        needs: Vec::new(),
        flaw: None,
        is_misdated: false,
    })
}

/// A leader with a proved backup from this morning, with these changes.
fn reply(changes: &Value) -> Reply {
    let mut state = json!({
        "leads": true, "check": true, "repository": "/r", "access": "writes", "read_at": NOW, "backups": [backup(9)],
        "restorable": {"from": ago(9), "to": NOW}, "last_proved": ago(8), "next_backup": ago(-15), "next_trial": ago(-160),
    });
    let fields = state.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    let reply = Reply::parse(200, &state);
    assert!(reply.state().is_some(), "{state}");
    reply
}

/// The labels of the findings, with `!` after the urgent ones.
fn labels(replies: Vec<Reply>, is_standby_cluster: bool) -> String {
    let replies = ["a", "b"]
        .map(MemberName::from)
        .into_iter()
        .zip(replies)
        .collect();
    let found = of_cluster(&replies, Some(&"a".into()), is_standby_cluster, NOW);
    let label =
        |one: &Finding| format!("{}{}", one.topic.id(), if one.is_urgent { "!" } else { "" });
    found.iter().map(label).collect::<Vec<_>>().join(" ")
}

fn unchecked(changes: &Value) -> Value {
    let mut changes = changes.clone();
    changes["check"] = json!(false);
    changes
}

#[test]
fn the_owner_can_switch_off_missing_old_and_unproved_backups() {
    let running = json!({"id": 1, "what": "backup", "member": "a", "since": 1, "activity": "", "done_bytes": 0});
    let trial = |hours| json!({"id": 1, "what": "trial", "member": "b", "since": ago(hours), "activity": "", "done_bytes": 0});
    for (changes, expected) in [
        (json!({}), ""),
        (json!({"running": trial(2)}), ""),
        (json!({"running": trial(25)}), "unproved"),
        (json!({"repository": null, "last_proved": null}), "missing"),
        (json!({"backups": [], "restorable": null}), "missing"),
        (json!({"abandoned": ["L"]}), "missing"),
        (json!({"next_backup": NOW}), ""),
        (json!({"next_backup": ago(2)}), "old"),
        (json!({"next_backup": ago(2), "running": running}), ""),
        (json!({"next_backup": ago(25), "running": running}), "old"),
        (json!({"next_backup": null}), ""),
        (
            json!({"next_backup": null, "backups": [backup(200)]}),
            "old",
        ),
        (json!({"last_proved": null}), "unproved"),
        (json!({"next_trial": ago(2)}), "unproved"),
        (
            json!({"next_trial": null, "last_proved": ago(900)}),
            "unproved",
        ),
        (json!({"repository": null, "restore_method": true}), ""),
        (
            json!({"repository": null, "restore_method": true, "last_proved": null}),
            "unproved",
        ),
    ] {
        assert_eq!(labels(vec![reply(&changes)], false), expected, "{changes}");
        assert_eq!(
            labels(vec![reply(&unchecked(&changes))], false),
            "",
            "{changes}"
        );
    }
}

#[test]
fn failures_are_findings_whatever_the_owner_has_set() {
    let trial = |no_room| json!({"id": 1, "member": "b", "at": 1, "seconds": 1, "error": "e", "no_room": no_room});
    let gap = |hours, after| json!({"at": ago(hours), "cause": "c", "has_backup_after": after});
    let mut damaged = backup(9);
    damaged["has_damaged_pages"] = json!(true);
    for (changes, expected) in [
        (json!({"backups": [damaged]}), "damaged!"),
        (json!({"error": "e"}), "unusable!"),
        (json!({"error": "e", "repository": null}), "unusable!"),
        (json!({"read_at": null}), "unchecked"),
        (json!({"leads": false}), "unchecked"),
        (json!({"access": "unknown"}), "unchecked"),
        (json!({"awaits_restart": true}), "restart"),
        (
            json!({"awaits_restart": true, "archive_mode_is_off": true}),
            "archive-off!",
        ),
        (
            json!({"last_backup_attempt": {"id": 1, "at": 1, "error": "e"}}),
            "backup-failed",
        ),
        (json!({"last_trial": trial(false)}), "trial-failed!"),
        (json!({"last_trial": trial(true)}), "trial-failed"),
        (json!({"gap": gap(30, false)}), "gap!"),
        (json!({"gap": gap(30, true)}), "gap"),
        (
            json!({"gap": gap(30, true), "restorable": {"from": ago(25), "to": NOW}}),
            "",
        ),
        (json!({"disk_full_in": 86400}), "disk"),
        (json!({"disk_full_in": 60, "error": "e"}), "unusable!"),
    ] {
        for changes in [unchecked(&changes), changes] {
            assert_eq!(labels(vec![reply(&changes)], false), expected, "{changes}");
        }
    }
}

#[test]
fn a_primary_that_only_reads_fails_unless_it_wants_no_backups() {
    let reader = json!({"access": {"reads": {"owner": "o"}}});
    assert_eq!(labels(vec![reply(&reader)], false), "reader!");
    assert_eq!(labels(vec![reply(&unchecked(&reader))], false), "reader");
}

#[test]
fn a_standby_cluster_is_expected_to_read() {
    let reader = reply(&json!({"access": {"reads": {"owner": "o"}}, "last_proved": null}));
    assert_eq!(labels(vec![reader], true), "");
    assert_eq!(labels(vec![reply(&json!({}))], true), "missing");
}

#[test]
fn a_member_that_would_not_continue_the_backups_is_named() {
    let none = json!({"repository": null, "check": false});
    for (leader, standby, expected) in [
        (json!({}), reply(&json!({"leads": false})), ""),
        (json!({}), reply(&json!({"repository": "/s"})), "differs"),
        (json!({}), reply(&json!({"error": "e"})), "unusable!"),
        (
            json!({"error": "e"}),
            reply(&json!({"error": "in other words"})),
            "unusable!",
        ),
        (
            json!({}),
            reply(&json!({"repository": null, "error": "e"})),
            "unusable!",
        ),
        (json!({}), Reply::Patroni, "differs"),
        (json!({}), Reply::Older, "differs"),
        (none, Reply::Older, ""),
    ] {
        assert_eq!(
            labels(vec![reply(&leader), standby], false),
            expected,
            "{leader}"
        );
    }
}

#[test]
fn another_document_is_not_taken_for_a_state() {
    assert_eq!(
        Reply::parse(503, &json!({"state": "running"})),
        Reply::Older
    );
    for (status, document) in [
        (200, json!({})),
        (401, Value::Null),
        (200, json!({"leads": 3})),
    ] {
        assert!(
            matches!(Reply::parse(status, &document), Reply::Unanswered(_)),
            "{document}"
        );
    }
}

#[test]
fn the_summary_does_not_present_an_old_listing_as_current() {
    let text = |changes| summary(reply(&changes).state().unwrap());
    let period = "restorable from 1970-04-10 15:00:00 UTC to 1970-04-11 00:00:00 UTC; last proved at 1970-04-10 16:00:00 UTC";
    let checked = format!("{period}; checked at 1970-04-11 00:00:00 UTC");
    assert_eq!(text(json!({})), checked);
    let stale = text(json!({"error": "e", "read_at": ago(1)}));
    assert_eq!(stale, format!("as of 1970-04-10 23:00:00 UTC: {period}"));
}

#[test]
fn a_leader_that_is_no_primary_yet_does_not_deny_the_backups() {
    let reply = reply(&json!({"restorable": null, "is_unjudged": true}));
    let state = reply.state().unwrap();
    assert!(summary(state).starts_with("the restorable period is unknown"));
    let found = of_leader(&"a".into(), state, false, NOW);
    assert_eq!(
        Vec::from_iter(found.iter().map(|one| one.topic)),
        [Topic::Unchecked]
    );
}
