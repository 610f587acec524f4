//! The first start after `pg_upgrade` and `gardenctl adopt-upgrade`.

use super::scene::*;

fn record(owner: &str, state: &str) -> String {
    let record = json!({"v": 1, "epoch": 3, "owner": owner, "session": "old", "seq": 1, "state": state,
        "l_ms": 1000, "w_ms": 2000, "members": ["node1", "node2", "node3"]});
    record.to_string()
}

/// A new agent of node1 finds a directory that was shut down cleanly, and the record that node1 has released.
fn upgraded() -> Scene {
    let mut scene = scene("node1", json!({}), json!({})).down();
    scene.keys.retain(|(key, _)| key == "initialize");
    scene.m.role = None;
    scene.o.postgres.control.as_mut().expect("control").state = ControlState::ShutDown;
    scene.key("record", Some(&record("node1", "released")))
}

/// The rule that decides if `/initialize` was written at this revision. The record has revision 5.
fn rule(scene: &Scene, initialized: i64) -> String {
    let mut seen = scene.seen();
    let view = seen.dcs.view.as_mut().expect("a view");
    view.initialize_modified = view.initialize.as_ref().map(|_| Revision(initialized));
    decide(&seen, &scene.m, &scene.s).0.reason.rule().to_owned()
}

#[test]
fn an_adopted_upgrade_takes_the_lock_before_postgres_starts() {
    assert_eq!(rule(&upgraded(), 6), "race-claim");
}

#[test]
fn in_any_doubt_an_upgraded_member_starts_in_recovery() {
    assert_eq!(rule(&upgraded(), 4), "start-alone", "an ordinary restart");
    let lost = upgraded().with(|scene| scene.keys.clear());
    let held = upgraded().key("record", Some(&record("node2", "held")));
    let other = upgraded().key("record", Some(&record("node2", "released")));
    let restored = upgraded().with(|scene| scene.o.postgres.wal_epoch = Epoch(4));
    let standby = upgraded().with(|scene| scene.o.postgres.signal_file = true);
    for (what, scene) in [
        ("etcd was lost, and an old primary may still run", lost),
        ("another member holds the record", held),
        ("another member was the last leader", other),
        ("etcd was restored after the first start", restored),
        ("the directory is that of a standby", standby),
    ] {
        assert_ne!(rule(&scene, 6), "race-claim", "{what}");
    }
}
