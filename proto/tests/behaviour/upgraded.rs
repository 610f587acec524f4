//! The first start after `pg_upgrade` and `gardenctl adopt-upgrade`.

use crate::fixture::*;

fn record(owner: &str, state: &str) -> String {
    let record = json!({"v": 1, "epoch": 3, "owner": owner, "session": "old", "seq": 1, "state": state,
        "l_ms": 1000, "w_ms": 2000, "members": ["node1", "node2", "node3"]});
    record.to_string()
}

/// A restarted agent of node1 finds a cleanly shut down data directory, and the lock in `/record` released by node1.
fn upgraded() -> Fixture {
    let mut scene = scene("node1", json!({}), json!({})).down();
    scene.keys.retain(|(key, _)| key == "initialize");
    scene.m.role = Role::default();
    scene.o.postgres.control.as_mut().expect("control").state = ControlState::ShutDown;
    scene.key("record", Some(&record("node1", "released")))
}

/// The rule that decides if `/initialize` was written at this revision. The record has revision 5.
fn rule(scene: &Fixture, initialized: i64) -> String {
    let mut seen = scene.seen();
    let view = seen.dcs.view.as_mut().expect("a view");
    view.initialize_modified = view.initialize.as_ref().map(|_| Revision(initialized));
    decide(&seen, &scene.m, &scene.s).0.reason.rule().to_owned()
}

#[test]
fn an_adopted_upgrade_takes_the_lock_before_postgres_starts() {
    assert_eq!(rule(&upgraded(), 6), "race-claim");
}

/// A start in recovery would empty the unlogged tables.
#[test]
fn its_start_waits_for_the_response_if_the_watch_shows_the_claim_first() {
    let mut scene = upgraded().key("record", Some(&record("node1", "held")));
    scene.m.role.become_primary();
    assert_eq!(rule(&scene, 4), "start-alone", "the response was lost");
    scene.o.in_flight.insert(Task::Lock);
    assert_eq!(rule(&scene, 4), "race-claim");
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

/// node1 has claimed the lock, and its guardian has confirmed the deadline.
fn about_to_start(dynamic: Value) -> Fixture {
    let mut scene = scene("node1", dynamic, json!({})).down();
    scene.o.postgres.control.as_mut().expect("control").state = ControlState::ShutDown;
    for action in scene.decide().0.actions {
        if let Action::Arm { epoch, deadline } = action {
            scene.o.guardian.armed = Some(Armed { epoch, deadline });
        }
    }
    scene
}

#[test]
fn an_upgraded_primary_in_strict_mode_starts_with_the_placeholder() {
    let placeholder = proto::core::judge::standby_names::placeholder();
    for (strict, expected) in [(true, placeholder), (false, String::new())] {
        let dynamic = json!({"synchronous_mode": true, "synchronous_mode_strict": strict});
        let mut scene = about_to_start(dynamic);
        scene.o.postgres.conf = None;
        let mut actions = scene.decide().0.actions.into_iter();
        let names = actions.find_map(|action| match action {
            Action::Configure(wanted) => wanted.sync_names().map(str::to_owned),
            _ => None,
        });
        assert_eq!(names, Some(expected), "strict: {strict}");
    }
}

#[test]
fn a_failed_watchdog_prevents_the_start_of_a_primary_but_stops_none() {
    let fails = |scene: &mut Fixture| scene.o.watchdog_failed = true;
    let (_, job) = about_to_start(json!({})).job();
    assert!(matches!(job, Some(Job::StartPrimary { .. })), "{job:?}");
    let stopped = about_to_start(json!({})).with(fails);
    assert_eq!(stopped.job(), (String::from("release-watchdog"), None));
    let running = || scene("node1", json!({}), json!({}));
    assert_eq!(running().with(fails).job(), running().job());
}
