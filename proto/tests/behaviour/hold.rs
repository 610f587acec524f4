//! Which changes hold clients, and who ends a hold. The simulator tests whole holds.

use super::requests::{FAILOVER, SWITCHOVER, asked};
use super::scene::*;
use proto::core::seen::{OpenHold, PoolerOrder};
use proto::dcs::HoldRecord;

const OPEN: &str = r#"{"by": "node1", "change": "switchover", "started_at": "then",
    "paused": [{"console": "pool:6432", "databases": ["app"]}]}"#;

fn poolers() -> Value {
    json!({"garden": {"poolers": [{"console": "pool:6432", "databases": ["app"]}]}})
}

fn resumes(scene: &Scene) -> bool {
    let resume = |action: &Action| matches!(action, Action::Poolers(PoolerOrder::Resume { .. }));
    scene.decide().0.actions.iter().any(resume)
}

#[test]
fn a_switchover_waits_for_the_hold_and_a_failover_does_not() {
    let rule = |request, dynamic| asked(request, dynamic).job().0;
    assert_eq!(rule(SWITCHOVER, poolers()), "handover-prepare");
    assert_eq!(rule(FAILOVER, poolers()), "handover-stop");
    assert_eq!(rule(SWITCHOVER, json!({})), "handover-stop");
}

#[test]
fn the_leader_keeps_the_field_now_when_it_names_the_candidate() {
    let (decision, _) = asked(r#"{"leader": "node1", "now": true}"#, poolers()).decide();
    let actions = format!("{:?}", decision.actions);
    assert!(actions.contains(r#"\"node2\",\"now\":true"#), "{actions}");
}

#[test]
fn a_standby_resumes_after_the_limit_even_without_etcd_and_without_the_setting() {
    let seen = scene("node2", json!({}), json!({})).key("hold", Some(OPEN));
    assert!(!resumes(&seen));
    let memory = seen.decide().1;
    let later = seen.with(|scene| {
        scene.m = memory;
        scene.o.now = NOW + Duration::from_secs(9);
        scene.o.dcs.confirmed = false;
    });
    assert!(resumes(&later));
}

/// The member was frozen, and another one ended the hold before the `PAUSE` was sent.
#[test]
fn a_member_whose_pause_came_late_resumes_although_the_hold_is_over() {
    let record: HoldRecord = serde_json::from_str(OPEN).expect("a record");
    let over = HoldRecord {
        paused: Vec::new(),
        ..record.clone()
    };
    for unused in [true, false] {
        let scene = scene("node2", poolers(), json!({})).key("hold", Some(&over.to_value()));
        let scene = scene.with(|scene| {
            let open = OpenHold::new(record.clone(), NOW);
            scene.m.hold.open = Some(OpenHold { unused, ..open });
        });
        assert_eq!(resumes(&scene), unused);
    }
}
