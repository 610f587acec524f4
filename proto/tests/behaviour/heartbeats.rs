//! What a standby does while the leader's heartbeats come, and when they do not.

use crate::fixture::*;

fn ago(millis: u64) -> MonoTime {
    NOW - Duration::from_millis(millis)
}

/// node1 leads and rewrites `/record` only on request. The key has been unchanged for `stood` milliseconds.
fn under_quiet_record(me: &str, more: Value, stood: u64) -> Fixture {
    let mut record = json!({"v": 1, "owner": "node1", "epoch": 3, "state": "held", "seq": 3,
        "session": "other", "members": ["node1", "node2"], "l_ms": 5000, "w_ms": 604_800_000,
        "challenge_ms": 5600, "vouch_ms": 10_000});
    for (key, value) in object(more) {
        record[key] = value;
    }
    scene(me, json!({}), json!({}))
        .key("record", Some(&record.to_string()))
        .with(|scene| {
            scene.o.dcs.record_seen = Some(RecordSeen {
                modified: Revision(5),
                since: ago(stood),
            });
        })
}

/// What node2 does about the leader, who was last heard of so many milliseconds ago.
fn reaction(heard: u64, lease_left: Option<u64>) -> &'static str {
    let scene = under_quiet_record("node2", json!({}), 60_000).with(|scene| {
        scene.m.doubt.confirmed(None, None, ago(heard));
        let seen = lease_left.map(|left| HeartbeatSeen {
            at: ago(heard),
            next: Duration::from_millis(625),
            lease_left: Duration::from_millis(left),
        });
        let heartbeats = &mut scene.o.heartbeats;
        heartbeats.extend(seen.map(|seen| ("node1".into(), seen)));
    });
    let reacts = |action: &Action| match action {
        Action::AskPeers { .. } => Some("asks"),
        Action::Write { task, .. } if *task == Task::Challenge => Some("challenges"),
        _ => None,
    };
    let actions = scene.decide().0.actions;
    actions.iter().find_map(reacts).unwrap_or("waits")
}

#[test]
fn a_standby_asks_the_leader_only_when_its_heartbeat_is_missing() {
    assert_eq!(reaction(740, Some(4_000)), "waits");
    assert_eq!(reaction(750, Some(4_000)), "asks");
    assert_eq!(reaction(875, Some(4_000)), "challenges");
    assert_eq!(reaction(10, None), "asks", "the connection has ended");
    assert_eq!(reaction(10, Some(2_000)), "asks", "its lease runs out");
}

/// Heartbeats are forgotten long before the lock is free, so the election cannot look at them.
#[test]
fn an_outage_of_etcd_is_remembered_until_the_leader_is_heard_again() {
    let is_remembered = |heard: u64| {
        let scene = under_quiet_record("node2", json!({}), 60_000).with(|scene| {
            scene.m.without_etcd_at = Some(ago(300));
            let seen = HeartbeatSeen {
                at: ago(heard),
                next: Duration::from_millis(625),
                lease_left: Duration::from_secs(4),
            };
            scene.o.heartbeats.insert("node1".into(), seen);
        });
        scene.decide().1.without_etcd_at.is_some()
    };
    assert!(is_remembered(400));
    assert!(!is_remembered(200));
}

#[test]
fn a_member_that_the_record_does_not_name_waits_longer_after_a_challenge() {
    let races = |me, stood| {
        let challenged = json!({"challenger": "node2", "w_ms": 18_100});
        let (rule, _) = under_quiet_record(me, challenged, stood).job();
        rule.starts_with("race")
    };
    assert!(!races("node2", 6_500));
    assert!(races("node2", 6_600));
    assert!(!races("node3", 18_000));
    assert!(races("node3", 18_100));
}

/// Until a renewal shows that the key is not from a backup, each restart of this agent delays a failover.
#[test]
fn a_standby_that_remembers_a_longer_lease_asks_for_a_renewal() {
    let challenges = |lease: u64| {
        let earlier = under_quiet_record("node2", json!({"l_ms": lease}), 60_000);
        let mut scene = under_quiet_record("node2", json!({}), 60_000);
        scene.o.remembered = earlier.decide().0.standing.remember;
        scene.o.dcs.watching_since = Some(ago(60_000));
        let seen = HeartbeatSeen {
            at: ago(10),
            next: Duration::from_millis(625),
            lease_left: Duration::from_secs(4),
        };
        scene.o.heartbeats.insert("node1".into(), seen);
        let mut actions = scene.decide().0.actions.into_iter();
        actions
            .any(|action| matches!(action, Action::Write { task, .. } if task == Task::Challenge))
    };
    assert_eq!([5_000, 20_000].map(challenges), [false, true]);
}
