use super::*;
use crate::config::ClusterConfig;
use serde_json::json;

fn parse(document: Value) -> ClusterConfig {
    ClusterConfig::parse(document.as_object().expect("an object"))
}

#[test]
fn the_short_lease_applies_only_if_the_primary_may_continue_without_etcd() {
    let lease = |document: Value| parse(document).native.lease_ms;
    assert_eq!(lease(json!({})), 6_000);
    assert_eq!(lease(json!({"failsafe_mode": true})), 6_000);
    assert_eq!(lease(json!({"failsafe_mode": false})), 8_000);
}

#[test]
fn an_invalid_value_is_reported_and_changes_no_other_setting() {
    let read = parse(json!({"garden": {
        "record_lease": "perhaps", "fence_ms": [], "quorum_failover": "off",
    }}));
    let expected = NativeConfig {
        quorum_failover: false,
        ..NativeConfig::default()
    };
    assert_eq!(read.native, expected);
    assert_eq!(
        read.notes,
        [
            "garden.record_lease: expected true or false; using true",
            "garden.fence_ms: expected whole milliseconds, such as 500 or 2s; using 500",
        ]
    );
}

#[test]
fn derived_lease_times_tolerate_a_stall_as_long_as_patience() {
    for (written, ms) in [
        (json!(1), 1_000),
        (json!("1500ms"), 1_500),
        (json!("4s"), 4_000),
        (json!(7.5), 7_500),
        (json!("5 min"), 300_000),
    ] {
        for failsafe in [true, false] {
            let read = parse(json!({"failsafe_mode": failsafe, "garden": {"patience": written}}));
            assert_eq!(
                (read.native.patience, &read.notes),
                (Millis(ms), &Vec::new())
            );
            let (native, patience) = (read.native, Duration::from_millis(ms));
            let length = Duration::from_millis(native.lease_ms);
            assert!(length - RESERVE - native.extend_every() > patience);
            assert!(native.suspect_ms > ms);
        }
    }
    let native = parse(json!({})).native;
    assert_eq!(
        (native.lease_ms, native.wait_ms, native.suspect_ms),
        (6_000, 6_600, 4_625)
    );
}

/// Each row has the takeover wait and the limit of silence that version 0.5.0 used.
#[test]
fn former_keys_are_read_as_the_smallest_patience_that_makes_no_takeover_sooner() {
    #[rustfmt::skip]
    let rows = [
        (json!({"profile": "tuned"}), 2_900, 1_500, 1_000),
        (json!({"profile": "fast"}), 5_600, 1_500, 3_000),
        (json!({"profile": "safe", "renew_ms": 400}), 8_600, 1_500, 5_900),
        (json!({"profile": "ttl"}), 30_000, 1_500, 27_300),
        (json!({"profile": "misspelt"}), 8_600, 1_500, 5_900),
        (json!({"profile": "fast", "patience": "9s"}), 5_600, 1_500, 9_000),
        (json!({"profile": "fast", "fence_ms": 2_000}), 7_200, 1_500, 3_000),
        (json!({"lease_ms": 20_000, "wait_ms": "21000"}), 21_000, 1_500, 18_300),
        (json!({"suspect_ms": 12_000}), 8_600, 12_000, 11_400),
        (json!({"wait_ms": 1}), 8_600, 1_500, 5_900),
        (json!({"quiet_lease": false}), 8_700, 4_625, 6_000),
        (json!({"quiet_lease": true}), 6_600, 4_625, 4_000),
    ];
    for (garden, wait_ms, suspect_ms, patience) in rows {
        let ClusterConfig { native, notes, .. } = parse(json!({"garden": garden}));
        assert!(native.wait_ms >= wait_ms && native.suspect_ms >= suspect_ms);
        assert_eq!(native.patience, Millis(patience), "{garden}");
        let told = format!("read as garden.patience={}", native.patience);
        assert!(
            matches!(&notes[..], [note] if note.contains(&told)),
            "{notes:?}"
        );
    }
    assert_eq!(parse(json!({"garden": {"profile": null}})).notes, [""; 0]);
}

#[test]
fn a_patience_that_cannot_be_used_is_reported_once() {
    for written in [
        json!(4_000),
        json!("0s"),
        json!("soon"),
        json!(-1),
        json!("NaN"),
        json!([]),
    ] {
        let read = parse(json!({"garden": {"patience": written}}));
        assert_eq!(read.native, parse(json!({})).native);
        assert_eq!(read.notes.len(), 1, "{:?}", read.notes);
    }
}

#[test]
fn a_setting_whose_name_has_a_unit_takes_other_units() {
    let typed = parse(json!({"garden": {
        "fence_ms": "1s", "lost_wal_max_mb": "2gb", "lost_wal_keep_days": "2 weeks", "auto_reinit_after": "1H",
    }}));
    let plain = parse(json!({"garden": {
        "fence_ms": 1000, "lost_wal_max_mb": 2048, "lost_wal_keep_days": 14, "auto_reinit_after": 3600,
    }}));
    assert_eq!((typed.native, typed.notes), (plain.native, Vec::new()));
}

#[test]
fn the_fencing_time_changes_only_the_takeover_wait() {
    for (written, fence_ms, wait_ms, warnings) in [
        (1_000, 1_000, 7_200, 0),
        (300, 500, 6_600, 1),
        (i64::MAX, 600_000, 607_900, 1),
    ] {
        let read = parse(json!({"garden": {"fence_ms": written}}));
        let expected = NativeConfig {
            fence_ms,
            wait_ms,
            ..NativeConfig::default()
        };
        assert_eq!((read.native, read.notes.len()), (expected, warnings));
    }
}

#[test]
fn patronis_name_for_the_synchronized_slots_applies_unless_ours_is_set() {
    let is_on = |top: Value, ours: Value| {
        let key = "manage_synchronized_standby_slots";
        let document = json!({key: top, "garden": {key: ours}});
        let config = crate::config::ClusterConfig::parse(document.as_object().expect("a mapping"));
        config.native.manage_synchronized_standby_slots
    };
    assert!(is_on(json!(true), Value::Null) && is_on(json!(false), json!(true)));
    assert!(!is_on(json!(true), json!(false)) && !is_on(Value::Null, Value::Null));
}
