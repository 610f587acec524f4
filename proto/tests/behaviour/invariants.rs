//! Each invariant rejects a decision from which its precondition was removed.

use crate::fixture::*;
use proto::core::judge::transactions;
use proto::core::{Violation, check};

/// Checks the fixture's decision with other actions, and with the memory from before.
fn with_actions(scene: &Fixture, actions: Vec<Action>) -> Result<(), Violation> {
    let decision = Decision {
        actions,
        ..scene.decide().0
    };
    check(&scene.seen(), &scene.m, &scene.s, &decision)
}

fn armed_leader() -> Fixture {
    let armed = Armed {
        epoch: Epoch(0),
        deadline: NOW + Duration::from_secs(20),
    };
    scene("node1", json!({}), json!({})).with(|scene| scene.o.guardian.armed = Some(armed))
}

#[test]
fn a_primary_needs_a_deadline() {
    assert_eq!(with_actions(&armed_leader(), vec![]), Ok(()));
    assert_eq!(
        with_actions(&scene("node1", json!({}), json!({})), vec![]),
        Err(Violation::Unfenced)
    );
}

#[test]
fn a_start_as_primary_needs_the_lock_and_the_names_of_sync() {
    let start = |scene: Fixture| {
        with_actions(
            &scene.down(),
            vec![Action::Start(Job::StartPrimary {
                timeout: Duration::ZERO,
            })],
        )
    };
    assert_eq!(start(armed_leader()), Ok(()));
    assert_eq!(
        start(armed_leader().key("leader", None)),
        Err(Violation::OpenedUnguarded)
    );
    let sync = r#"{"leader": "node1", "sync_standby": "node2"}"#;
    assert_eq!(
        start(armed_leader().key("sync", Some(sync))),
        Err(Violation::NamesTooWeak)
    );
}

#[test]
fn a_release_needs_a_server_that_cannot_write() {
    let scene = armed_leader();
    let txn = transactions::release(&scene.seen().dcs.view.expect("a view"), &scene.s, None);
    let release = vec![Action::Write {
        task: Task::Lock,
        txn,
    }];
    assert_eq!(
        with_actions(&scene, release.clone()),
        Err(Violation::ReleasedWritable)
    );
    assert_eq!(with_actions(&scene.down(), release), Ok(()));
}

#[test]
fn an_overdue_start_needs_requests_to_the_other_members() {
    let after = |seconds| {
        let mut scene = armed_leader();
        scene.o.postgres.sql = Sql::Rejecting;
        scene.remember("starting_since", NOW - Duration::from_secs(seconds));
        with_actions(&scene, vec![])
    };
    assert_eq!([299, 300].map(after), [Ok(()), Err(Violation::NoSearch)]);
}
