//! A timeline that no leader had, because somebody has promoted a server by hand.

use crate::fixture::*;

/// A standby of node1, started for timeline 1, while node1 is on timeline `leader`.
fn bound(dynamic: Value, leader: u32) -> Fixture {
    let record = json!({
        "conn_url": conn_url("node1"), "api_url": "http://node1:8008/patroni",
        "state": "running", "role": "primary", "timeline": leader,
    });
    scene("node2", dynamic, json!({}))
        .key("members/node1", Some(&record.to_string()))
        .with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.target_timeline = Some(Timeline(1));
            }
        })
}

#[test]
fn a_standby_that_was_started_for_a_timeline_is_restarted_when_the_leader_has_a_newer_one() {
    let (_, job) = bound(json!({}), 1).job();
    assert_eq!(job, None);
    let (rule, job) = bound(json!({}), 3).job();
    assert_eq!(rule, "restart-timeline");
    assert!(
        matches!(&job, Some(Job::Restart { follow, request: None, .. }) if follow.streams()),
        "{job:?}"
    );
    let (_, job) = bound(paused(), 3).job();
    assert_eq!(job, None, "nothing is restarted in pause");
}

#[test]
fn the_timeline_that_counts_is_the_leaders() {
    for leader in [1, 3] {
        let (decision, _) = bound(json!({}), leader).decide();
        assert_eq!(decision.standing.leaders_timeline, Some(Timeline(leader)));
    }
    let (decision, _) = scene("node2", far(), json!({})).decide();
    let led = decision.standing.leaders_timeline;
    assert_eq!(
        led, None,
        "a standby cluster follows whoever its source follows"
    );
}

/// The archive may hold a higher timeline, and there is no `/history` to show that no leader created it.
#[test]
fn a_leader_in_a_cluster_without_a_failover_starts_on_its_own_timeline() {
    let (decision, _) = scene("node1", json!({}), json!({})).decide();
    assert_eq!(decision.standing.leaders_timeline, Some(Timeline(1)));
}

/// node2 after a promotion by hand to timeline 2, while node1 has led since epoch 1.
fn promoted_by_hand(state: ControlState) -> Fixture {
    let known = json!({
        "scope": "garden", "system": SYSTEM, "listed": {"node2": "http://node2:8008/patroni"},
        "record": {"v": 1, "epoch": 1, "owner": "node1", "session": "s", "seq": 0, "state": "held",
            "l_ms": 6000, "w_ms": 6600, "members": []},
    });
    scene("node2", json!({}), json!({})).down().with(|scene| {
        scene.o.remembered = serde_json::from_value(known).expect("the file's format");
        let postgres = &mut scene.o.postgres;
        (postgres.wal_epoch, postgres.signal_file) = (Epoch(1), false);
        let control = postgres.control.as_mut().expect("a control file");
        (control.state, control.min_recovery_timeline) = (state, Timeline(2));
    })
}

#[test]
fn a_promotion_by_hand_is_stored_however_the_server_has_stopped() {
    use ControlState::*;
    let stored = |scene: Fixture| scene.decide().0.standing.remember?.by_hand;
    for state in [InProduction, InCrashRecovery, ShuttingDown, ShutDown] {
        assert_eq!(stored(promoted_by_hand(state)), Some(Timeline(2)));
    }
    assert_eq!(stored(promoted_by_hand(ShutDownInRecovery)), None);
    let claim = json!({"timeline": 2, "member": "node2", "lsn": 100, "time": ""}).to_string();
    let reserved = promoted_by_hand(InProduction).key("timeline", Some(&claim));
    assert_eq!(stored(reserved), None);
}

#[test]
fn a_promotion_by_hand_is_remembered_after_a_failed_rewind_and_until_the_standby_streams() {
    let (_, memory) = promoted_by_hand(ControlState::InProduction).decide();
    for streams in [false, true] {
        // After a rewind, the disk's copy counts as missing.
        let standby = scene("node2", json!({}), json!({})).with(|scene| {
            scene.m.by_hand = memory.by_hand;
            scene.o.postgres.wal_epoch = Epoch(1);
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.timeline = Some(Timeline(2));
                sample.receiver.take_if(|_| !streams);
            }
        });
        let standing = standby.decide().0.standing;
        assert_eq!(standing.by_hand, !streams);
        let stored = standing.remember.expect("the file is written again");
        assert_eq!(stored.by_hand.is_some(), !streams);
    }
}

/// With the history file alone, PostgreSQL would replay the old leader's last archived segment beyond the switch point.
#[test]
fn a_standby_uses_the_archive_again_only_on_the_leaders_timeline() {
    let is_off = |timeline| {
        let leader = member("node1", "primary")
            .1
            .replace(r#""timeline":1"#, r#""timeline":2"#);
        let standby = scene("node2", json!({}), json!({})).key("members/node1", Some(&leader));
        let standby = standby.with(|scene| {
            let history = TimelineHistory::parse(Timeline(2), "1\t0/64\tno recovery target\n");
            scene.o.postgres.history = Some((history.expect("a history"), "then".into()));
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                (sample.has_restore_command, sample.timeline) = (true, Some(Timeline(timeline)));
            }
        });
        standby.decide().0.standing.archive_off
    };
    assert_eq!([1, 2].map(is_off), [true, false]);
}
