use super::*;
use crate::config::ClusterConfig;
use serde_json::json;

fn parse(document: Value) -> ClusterConfig {
    ClusterConfig::parse(document.as_object().expect("an object"))
}

#[test]
fn every_profile_keeps_the_safety_condition() {
    for profile in PROFILES {
        for ttl in [20, 30, 31, 300] {
            let read = parse(json!({"ttl": ttl, "garden": {"profile": profile}}));
            assert_eq!(read.native.problem(), None, "{profile}, ttl {ttl}");
            assert!(
                read.notes.iter().all(|n| !n.contains("garden")),
                "{:?}",
                read.notes
            );
        }
    }
    let patient = parse(json!({"garden": {"profile": "ttl"}})).native;
    assert_eq!((patient.wait_ms, patient.lease_ms), (30_000, 29_430));
}

#[test]
fn the_short_lease_applies_only_if_the_primary_may_continue_without_etcd() {
    let lease = |document: Value| parse(document).native.lease_ms;
    assert_eq!(lease(json!({})), 6_000);
    assert_eq!(lease(json!({"failsafe_mode": true})), 6_000);
    assert_eq!(lease(json!({"failsafe_mode": false})), 8_000);
    assert_eq!(lease(json!({"garden": {"quiet_lease": false}})), 8_000);
    assert_eq!(lease(json!({"garden": {"wait_ms": 9_000}})), 8_000);
    assert_eq!(
        lease(json!({"garden": {"profile": "fast", "quiet_lease": false}})),
        5_000
    );
}

#[test]
fn lease_times_that_could_allow_two_primaries_are_rejected() {
    let read = parse(json!({"garden": {"wait_ms": 8_500}}));
    assert_eq!(read.native, NativeConfig::safe());
    assert!(
        read.notes.iter().any(|note| note.contains("wait_ms=8500")),
        "{:?}",
        read.notes
    );
}

#[test]
fn invalid_lease_times_change_no_other_setting() {
    let read = parse(json!({"garden": {"wait_ms": 1, "quiet_lease": false}})).native;
    assert_eq!((read.wait_ms, read.quiet_lease), (8_600, false));
}

#[test]
fn an_invalid_value_is_reported_and_changes_no_other_setting() {
    let read = parse(json!({"garden": {
        "record_lease": "perhaps", "suspect_ms": "2000", "renew_ms": [], "quorum_failover": "off",
    }}));
    let expected = NativeConfig {
        suspect_ms: 2_000,
        quorum_failover: false,
        ..NativeConfig::safe()
    };
    assert_eq!(read.native, expected);
    assert_eq!(
        read.notes,
        [
            "garden.record_lease: expected true or false; using true",
            "garden.renew_ms: expected a whole number; using 500",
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
            assert!(length - native.reserve(length) - native.extend_every() > patience);
            assert!(native.suspect_ms > ms && native.adaptive);
        }
    }
    let native = parse(json!({})).native;
    assert_eq!(
        (native.lease_ms, native.wait_ms, native.suspect_ms),
        (6_000, 6_600, 4_625)
    );
}

#[test]
fn an_explicit_profile_or_time_takes_precedence_over_patience() {
    let fast = parse(json!({"garden": {"profile": "fast", "patience": "9s"}}));
    assert!(fast.notes.concat().contains("remove the profile"));
    let fast = fast.native;
    assert_eq!(
        (fast.lease_ms, fast.suspect_ms, fast.adaptive),
        (5_000, 1_500, false)
    );
    let own = parse(json!({"garden": {"suspect_ms": 6_000}})).native;
    assert_eq!(
        (own.lease_ms, own.suspect_ms, own.adaptive),
        (8_000, 6_000, false)
    );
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
fn the_takeover_wait_follows_the_fencing_time_unless_it_is_set() {
    let times = |garden: Value| {
        let read = parse(json!({"garden": garden}));
        (read.native.fence_ms, read.native.wait_ms, read.notes.len())
    };
    assert_eq!(times(json!({"fence_ms": 2000})), (2000, 10_200, 0));
    assert_eq!(
        times(json!({"fence_ms": 2000, "profile": "fast"})),
        (2000, 7200, 0)
    );
    assert_eq!(
        times(json!({"fence_ms": 2000, "wait_ms": 9000})),
        (500, 8600, 1)
    );
    assert_eq!(times(json!({"fence_ms": i64::MAX})), (500, 8600, 1));
}
