//! The journal format of a member's memory: all fields in one flat object.

use crate::fixture::*;

/// Every field, each with a non-default value.
const WRITTEN: &str = r#"{
    "began": 1, "last_rule": "following", "role": "Replica", "seen_job": 2, "epoch_seen": 3, "paused_at": 4,
    "was_paused": true,
    "last_locked": {"leader": "b", "since": 5, "members": {"b": "http://b"}, "timeline": 6}, "leaving_sync": 7,
    "was_running": true, "callback_called": true, "starting_since": 8, "unreadable_since": 9, "told_to_promote": 10,
    "source_set": true, "orphans_since": 82, "start_failed": true, "failed_starts": 11, "start_not_before": 12,
    "bootstrapping": true, "bootstrapped": true, "bootstrap_failed": ["no space", 13],
    "free_since": 14, "free_of": 15, "race_asked": 16, "race_position": 17, "race_backoff_since": 18,
    "failed_promotions": 19, "not_leading_before": 20, "promotion": {"since": 21, "replayed": 22, "moved_at": 23},
    "last_primary": true, "led": {"epoch": 24, "native": true}, "failsafe_until": 25, "named": true,
    "hold_until": 26, "hold_since": 27, "checkpointed": 28, "checkpoint_for": 29, "checkpoint_at": 30,
    "sync": {"names": "b", "names_set_lsn": 31, "set_at": 32, "from_nothing": true, "former": ["c"],
             "differs_since": 33, "key_taken_at": 34},
    "handover": {"request": 35, "switchover": true, "candidate": "b", "since": 36, "written": 73, "stop_ordered": 37,
                 "shutdown": [38, 39], "ended_at": 40, "recovering": true, "given_up": true},
    "request_seen": [41, 42], "refused": {"request": 43, "why": "no member can take over"},
    "stepping_down": {"since": 44, "shutdown": [45, 46], "unpromoted": [74, 75], "election": true},
    "rewind": "Failed", "failed_rewinds": 47, "rewind_again": 48, "not_streaming_since": 49,
    "etcd": {"newest": [76, 77], "outdated": [78, 79]},
    "stalls": {"last_at": 80, "took_over_at": 81}, "trouble": "disk_full", "asked_for": {"secs": 6, "nanos": 0},
    "doubt": {"heard": 61, "challenges": 2},
    "suspicion": {"since": 50, "promised_at": 51, "quorum_since": 54},
    "slots_missing_since": 55, "slot_copies": 56, "no_slot_copy_before": 57,
    "restart_asked": {"id": 58, "since": 59, "start": 60}, "restart_wish_done": 61,
    "reinit_asked": {"id": 62, "since": 63, "start": null}, "reinit_wish_done": 64,
    "member_written": 65, "status_written": 66, "slots_done": 67, "retained": {"tenure": 68, "seen": {"b": 69}},
    "slot_history": {"cdc": {"managed": true, "unused": [83, 84], "warned_unknown": true, "warned_unused": true}},
    "logged_garbled": {"record": 70}, "failsafe_members": {"b": "http://b"}, "time_forgotten": 71, "arm_ordered": 72,
    "unlocked_since": 85, "compared_with": ["b", 86], "checkpoint_needed": [87, 88],
    "stream": {"position": 89, "moved_at": 90}, "contact_at": 91, "request_read_at": 92,
    "commits_locally": true, "open_at": 93, "leader_failed_at": 94,
    "aborts": {"count": 95, "works": ["b", 96], "has_worked": true, "is_aborting": true}
}"#;

fn object(text: &str) -> Map<String, Value> {
    serde_json::from_str(text).expect("an object")
}

/// `kept` with only the fields that `written` has: a later version may have more.
fn as_far_as(written: &Value, kept: &Value) -> Value {
    match (written, kept) {
        (Value::Object(fields), Value::Object(_)) => {
            let fields = fields
                .iter()
                .map(|(name, value)| (name.clone(), as_far_as(value, &kept[name])));
            fields.collect()
        }
        _ => kept.clone(),
    }
}

/// Fields of released versions that no rule reads any more.
const RETIRED: [&str; 6] = [
    "race_asked",
    "sql_asked",
    "found_alive",
    "set_at",
    "from_nothing",
    "former",
];

/// Asserts that every field of `written` survives deserializing and serializing.
fn assert_is_kept(written: &Map<String, Value>) {
    let memory: Memory = serde_json::from_value(written.clone().into()).expect("a memory");
    let again = serde_json::to_value(&memory).expect("an object");
    for (field, value) in written
        .iter()
        .filter(|(name, _)| !RETIRED.contains(&name.as_str()))
    {
        let kept = again.get(field).unwrap_or(&Value::Null);
        let mut value = value.clone();
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|name, _| !RETIRED.contains(&name.as_str()));
        }
        assert_eq!(as_far_as(&value, kept), value, "{field}");
    }
}

#[test]
fn each_field_is_read_from_a_journal_and_written_as_it_was() {
    let written = object(WRITTEN);
    assert_is_kept(&written);
    let today = serde_json::to_value(Memory::default()).expect("an object");
    let today = today.as_object().expect("an object");
    let missing: Vec<_> = today.keys().filter(|k| !written.contains_key(*k)).collect();
    assert!(missing.is_empty(), "not tried here: {missing:?}");
}

#[test]
fn decision_inputs_from_the_released_version_are_read_completely() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus/decision");
    let mut read = 0;
    for file in std::fs::read_dir(corpus).expect("the corpus") {
        let text = std::fs::read_to_string(file.expect("a file").path()).expect("read");
        let moment = object(&text);
        assert_is_kept(moment["memory"].as_object().expect("an object"));
        serde_json::from_value::<Settings>(moment["settings"].clone()).expect("settings");
        serde_json::from_value::<Observation>(moment["observation"].clone()).expect("facts");
        read += 1;
    }
    assert!(read > 20, "{read}");
}

#[test]
fn every_decision_of_a_released_version_has_a_name_that_is_still_known() {
    for name in include_str!("released_reasons.txt").split_whitespace() {
        // Without its fields, a known decision may fail for another reason.
        if let Err(error) = serde_json::from_value::<proto::core::Reason>(name.into()) {
            assert!(!error.to_string().starts_with("unknown variant"), "{name}");
        }
    }
}
