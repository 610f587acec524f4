//! The first start of a last leader that was shut down cleanly.

use crate::fixture::*;

fn record(change: Value) -> String {
    let mut record = object(
        json!({"v": 1, "epoch": 3, "owner": "node1", "session": "old", "seq": 1,
        "state": "released", "final": [1, 100], "l_ms": 1000, "w_ms": 2000, "members": ["node1", "node2"]}),
    );
    record.extend(object(change));
    Value::Object(record).to_string()
}

/// A new agent of node1. node2 has a key, and has responded with this status.
fn stopped(status: Option<PeerStatus>) -> Fixture {
    let mut scene = scene("node1", json!({}), json!({})).down();
    (scene.keys).retain(|(key, _)| key == "initialize" || key == "members/node2");
    (scene.m.role, scene.o.dcs.watching_since) = (Role::default(), Some(NOW));
    scene.o.postgres.clean_stop = CleanStop::Last;
    let control = scene.o.postgres.control.as_mut().expect("control");
    (control.state, control.checkpoint_end) = (ControlState::ShutDown, Some(Lsn(100)));
    let answer = PeerAnswer {
        asked_at: NOW,
        status,
        ..PeerAnswer::default()
    };
    scene.o.peers.insert("node2".into(), answer);
    scene.key("record", Some(&record(json!({}))))
}

fn standby(change: impl FnOnce(&mut PeerStatus)) -> Fixture {
    let mut status = PeerStatus {
        timeline: Some(Timeline(1)),
        position: Lsn(100),
        epoch: Epoch(3),
        ..PeerStatus::default()
    };
    change(&mut status);
    stopped(Some(status))
}

fn found(found: CleanStop) -> Fixture {
    stopped(None).with(|scene| scene.o.postgres.clean_stop = found)
}

#[test]
fn it_takes_the_lock_before_postgres_starts() {
    let alone = found(CleanStop::NoWitness).key("members/node2", None);
    let alone = alone.key("record", Some(&record(json!({"members": ["node1"]}))));
    for scene in [stopped(None), standby(|_| {}), alone] {
        assert_eq!(scene.job(), ("race-claim".into(), None));
    }
}

#[test]
fn it_waits_for_the_examination_and_for_the_other_members() {
    let unasked = stopped(None).with(|scene| scene.o.peers.clear());
    for scene in [found(CleanStop::Checking), unasked] {
        let (rule, job) = scene.job();
        assert!(rule != "race-claim" && job.is_none(), "{rule}");
    }
}

#[test]
fn in_any_doubt_it_starts_in_recovery() {
    let with_record = |change| stopped(None).key("record", Some(&record(change)));
    let late = |scene: &mut Fixture| scene.o.now = NOW + Duration::from_secs(30);
    let request = r#"{"leader": "node1", "member": "node2"}"#;
    for (what, scene) in [
        ("no unlogged table", found(CleanStop::Unknown)),
        ("no witness", found(CleanStop::NoWitness)),
        ("a reverted disk", with_record(json!({"final": [1, 200]}))),
        ("a start by hand", with_record(json!({"final": [1, 50]}))),
        ("no clean stop", with_record(json!({"final": null}))),
        ("another leader", with_record(json!({"owner": "node2"}))),
        ("an emptied etcd", stopped(None).key("record", None)),
        (
            "a restored etcd",
            stopped(None).with(|s| s.o.postgres.wal_epoch = Epoch(4)),
        ),
        (
            "a signal file",
            stopped(None).with(|s| s.o.postgres.signal_file = true),
        ),
        ("a switchover", stopped(None).key("failover", Some(request))),
        ("no claim in time", found(CleanStop::Checking).with(late)),
        ("a standby is ahead", standby(|s| s.position = Lsn(101))),
        (
            "a later timeline",
            standby(|s| s.timeline = Some(Timeline(2))),
        ),
        ("a later epoch", standby(|s| s.epoch = Epoch(4))),
        ("a primary", standby(|s| s.is_primary = true)),
    ] {
        assert_eq!(scene.job().0, "start-alone", "{what}");
    }
}

#[test]
fn it_stays_down_in_pause() {
    let scene = stopped(None).with(|scene| scene.s.cluster.pause = true);
    let (rule, job) = scene.job();
    assert!(rule != "race-claim" && job.is_none(), "{rule}");
}

#[test]
fn it_waits_for_the_watch_if_the_response_to_its_claim_comes_first() {
    let mut scene = stopped(None);
    scene.m = scene.decide().1;
    scene.o.guardian.epoch = Epoch(4);
    let result = TaskResult::Txn(TxnOutcome::Committed(Revision(9)));
    (scene.o.outcomes).insert(Task::Lock, Outcome { at: NOW, result });
    assert_eq!(scene.job(), ("race-claim".into(), None));
    scene.o.now = NOW + Duration::from_secs(5);
    assert_eq!(scene.job().0, "start-alone");
}
