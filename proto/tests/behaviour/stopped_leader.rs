//! An asynchronous standby that lacks the last commits of a leader that has shut down.

use crate::fixture::*;

const LEADERS_END: Lsn = Lsn(5000);

/// node1 is back as a standby at this position, and its PostgreSQL rejects its agent.
fn locked_out_leader(position: Lsn) -> Fixture {
    let record = json!({
        "v": 1, "owner": "node1", "session": "former", "epoch": 1, "state": "released",
        "l_ms": 6000, "w_ms": 6600, "final": [1, LEADERS_END], "seq": 1, "members": ["node1", "node2"],
    });
    let mut scene = scene("node2", json!({}), json!({}))
        .key("leader", None)
        .key("members/node3", None)
        .key("record", Some(&record.to_string()));
    let status = PeerStatus {
        position,
        timeline: Some(Timeline(1)),
        locked_out: true,
        ..PeerStatus::default()
    };
    let answer = PeerAnswer {
        asked_at: NOW,
        status: Some(status),
        ..PeerAnswer::default()
    };
    scene.o.peers.insert("node1".into(), answer);
    scene
}

/// The time until node2 claims the lock.
fn wait_for_claim(mut scene: Fixture) -> Duration {
    let began = scene.o.now;
    for _ in 0..100 {
        scene.o.postgres.sql_at = scene.o.now;
        scene.o.dcs.session.as_mut().expect("a session").sent_at = scene.o.now;
        if scene.job().0 == "race-claim" {
            return scene.o.now.since(began);
        }
        scene = scene.after_tasks();
    }
    panic!("no claim: {:?}", scene.decide().0.reason);
}

#[test]
fn a_leader_that_returns_locked_out_gets_ttl() {
    let scene = locked_out_leader(LEADERS_END);
    let ttl = scene.s.cluster.timing.ttl();
    assert_eq!(wait_for_claim(scene), ttl);
}

/// Corrected access rules reach the members one after the other, long after the lock has become free.
#[test]
fn the_standbys_own_lockout_does_not_use_up_that_time() {
    let mut scene = locked_out_leader(LEADERS_END);
    let ttl = scene.s.cluster.timing.ttl();
    let sample = std::mem::replace(&mut scene.o.postgres.sql, Sql::Silent);
    for _ in 0..2 * ttl.as_secs() {
        scene = scene.after_tasks();
    }
    scene.o.postgres.sql = sample;
    assert_eq!(wait_for_claim(scene.clone()), ttl);
    for answer in scene.o.peers.values_mut() {
        answer.status = None;
    }
    assert_eq!(wait_for_claim(scene), ttl, "the leader is being restarted");
}

#[test]
fn a_leader_that_returns_without_its_last_commits_is_not_awaited() {
    assert_eq!(wait_for_claim(locked_out_leader(Lsn(100))), Duration::ZERO);
}
