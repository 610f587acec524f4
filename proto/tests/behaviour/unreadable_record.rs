//! `/record` cannot be parsed, although etcd works.

use crate::fixture::*;

fn standby() -> Fixture {
    scene("node2", json!({}), json!({})).key("record", Some("rubbish"))
}

/// The advice for an outage of etcd would lead the operator astray.
#[test]
fn a_running_standby_names_the_record() {
    assert_eq!(standby().job(), ("stop-record".into(), None));
    let cut_off = standby().with(|scene| scene.o.dcs.confirmed = false);
    assert_eq!(cut_off.job(), ("following-blind".into(), None));
}

#[test]
fn the_agent_can_still_be_stopped() {
    let stopped = standby().down();
    assert_eq!(stopped.job(), ("stop-record".into(), None));
    let asked = stopped.with(|scene| scene.o.requests.shutdown = true);
    let exits = |action: &Action| matches!(action, Action::Exit { code: 0, .. });
    assert!(asked.decide().0.actions.iter().any(exits));
}
