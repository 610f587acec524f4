//! A primary that runs on without its agent.

use super::scene::*;
use std::sync::Arc;

/// Its agent was stopped in pause, so nothing ends it when the pause does.
#[test]
fn nobody_takes_over_from_a_primary_that_runs_on_without_its_agent() {
    let rule = |dynamic: Value, streams: bool, lost_in_pause: bool| {
        let free = scene("node2", dynamic, json!({})).key("leader", None);
        let free = free.with(|scene| {
            scene.m.paused_at = Some(NOW - Duration::from_secs(20));
            let ago = if lost_in_pause { 15 } else { 2 };
            scene.m.race.free_since = Some(NOW - Duration::from_secs(ago));
            scene.m.last_locked = Some(Arc::new(LastLocked {
                leader: Some("node1".into()),
                ..LastLocked::default()
            }));
            if !streams && let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.receiver = None;
            }
        });
        free.job().0
    };
    assert_eq!(rule(json!({}), true, true), "race-unattended");
    assert_eq!(rule(paused(), true, true), "race-unattended");
    assert_eq!(rule(json!({}), false, true), "race-ask");
    assert_eq!(rule(paused(), false, true), "paused-free");
    assert_eq!(
        rule(json!({}), true, false),
        "race-ask",
        "it has a deadline"
    );
}

/// The watch has broken, or this agent was restarted, long after the pause.
#[test]
fn a_standby_that_has_lost_sight_of_the_pause_still_waits() {
    let rule = |host: Option<Host>, request: Option<&str>| {
        let free = scene("node2", json!({}), json!({})).key("failover", request);
        let record = json!({"v": 1, "epoch": 1, "owner": "node1", "session": "other", "seq": 7, "state": "held",
            "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"]});
        let free = free
            .key("record", Some(&record.to_string()))
            .key("leader", None);
        let free = free.with(|scene| {
            let modified = Revision(5);
            let since = NOW - Duration::from_secs(60);
            scene.o.dcs.record_seen = Some(RecordSeen { modified, since });
            scene.m.last_locked = Some(Arc::new(LastLocked {
                leader: Some("node1".into()),
                ..LastLocked::default()
            }));
            let answer = |host| PeerAnswer {
                asked_at: NOW,
                status: None,
                host,
            };
            let answers = host.map(|host| ("node1".into(), answer(host)));
            scene.o.peers.extend(answers);
        });
        free.job().0
    };
    assert_eq!(rule(Some(Host::Refuses), None), "race-unattended");
    assert_eq!(rule(Some(Host::Silent), None), "race-ask");
    let named = Some(r#"{"member": "node2"}"#);
    assert_eq!(rule(None, named), "race-ask");
    assert_eq!(rule(Some(Host::Refuses), named), "race-unattended");
    let insists = Some(r#"{"member": "node2", "old_primary_is_down": true}"#);
    assert_eq!(rule(None, insists), "race-candidate");
}
