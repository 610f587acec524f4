//! Failsafe grants across restarts of the agent (S20).

use crate::fixture::*;
use std::collections::BTreeMap;

#[test]
fn a_member_without_a_stored_failsafe_grant_does_not_wait() {
    let rule = |granted: StoredGrant| {
        scene("node2", json!({"failsafe_mode": true}), json!({}))
            .key("leader", None)
            .with(|scene| {
                scene.m.began = Some(NOW);
                scene.o.postgres.stored_grant = granted;
            })
            .job()
            .0
    };
    let ago = |seconds: u64| StoredGrant::At(MonoTime(NOW.0 - seconds * 1_000_000_000));
    assert_eq!(rule(StoredGrant::Unknown), "race-not-allowed");
    assert_eq!(rule(StoredGrant::Nothing), "race-ask");
    assert_eq!(rule(ago(5)), "race-not-allowed");
    assert_eq!(rule(ago(31)), "race-ask");
}

#[test]
fn an_expired_failsafe_grant_is_removed_from_disk() {
    let forgets = |granted: StoredGrant, mode: bool, asked: Option<u64>| {
        let scene = scene("node2", json!({"failsafe_mode": mode}), json!({})).with(|scene| {
            scene.o.postgres.stored_grant = granted;
            scene.o.failsafe_caller = asked.map(|seconds| FailsafeCaller {
                name: "node1".into(),
                at: MonoTime(NOW.0 - seconds * 1_000_000_000),
                conn_url: conn_url("node1"),
                api_url: "http://node1:8008/patroni".into(),
                slots: BTreeMap::new(),
                grant_length: None,
            });
        });
        let (decision, _) = scene.decide();
        let forgets = |action: &Action| matches!(action, Action::ForgetGrant { .. });
        decision.actions.iter().any(forgets)
    };
    let long_ago = StoredGrant::At(MonoTime(1));
    assert!(forgets(long_ago, true, None));
    assert!(
        forgets(StoredGrant::Unknown, true, None),
        "this agent has been there for long"
    );
    assert!(
        !forgets(long_ago, true, Some(5)),
        "it is asked again and again"
    );
    assert!(!forgets(StoredGrant::At(NOW), true, None));
    assert!(!forgets(StoredGrant::Nothing, true, None));
    assert!(
        !forgets(StoredGrant::Unknown, false, None),
        "nobody will ask"
    );
}

#[test]
fn a_failed_removal_of_a_grant_is_not_retried_at_once() {
    let mut scene = scene("node2", json!({"failsafe_mode": true}), json!({}));
    let mut orders = 0;
    for _ in 0..40 {
        let (decision, memory) = scene.decide();
        let forgets = |action: &&Action| matches!(action, Action::ForgetGrant { .. });
        orders += decision.actions.iter().filter(forgets).count();
        scene.m = memory;
        scene.o.now = scene.o.now + Duration::from_secs(1);
    }
    assert_eq!(orders, 2);
}
