//! The roles reported to callbacks, which often move a virtual IP address.

use crate::fixture::*;

/// A role that was only inferred from the data directory must not be reported as a role change.
#[test]
fn after_a_reboot_a_former_primary_calls_on_start() {
    let calls = |earlier_call: bool| {
        let off = scene("node2", json!({}), json!({})).down().with(|scene| {
            scene.o.postgres.signal_file = false;
            scene.m.role = Role::default();
            if !earlier_call {
                scene.m.server.defer_callback();
            }
        });
        let (_, memory) = off.decide();
        let up = scene("node2", json!({}), json!({})).with(|scene| {
            scene.m = memory;
            scene.o.finished = Some(Finished {
                id: JobId(1),
                job: Job::StartStandby {
                    follow: follows("node1"),
                    timeout: Duration::from_secs(300),
                },
                at: NOW,
                end: JobEnd::Done,
            });
        });
        let (decision, _) = up.decide();
        let calls = called(&decision).into_iter();
        calls
            .map(|(event, role)| format!("{event} {role}"))
            .collect::<Vec<_>>()
    };
    assert_eq!(calls(false), ["on_start replica"]);
    assert_eq!(calls(true), ["on_role_change replica"], "told of its stop");
}

/// Without the callback, a virtual IP address would stay on both nodes.
#[test]
fn a_replaced_standby_leader_calls_on_role_change() {
    let replaced =
        scene("node2", far(), json!({})).with(|scene| scene.m.role.become_standby_leader());
    let (decision, memory) = replaced.decide();
    assert_eq!(called(&decision), [("on_role_change", "replica")]);
    let again = replaced.with(|scene| scene.m = memory);
    assert_eq!(called(&again.decide().0), [], "once");
}

#[test]
fn reinitializing_calls_on_stop_once() {
    let copying = scene("node2", json!({}), json!({})).down().with(|scene| {
        scene.m.server.note_running();
        scene.o.job = Some(RunningJob {
            id: JobId(5),
            job: Job::Reinitialize {
                source: follows("node1"),
                follow: follows("node1"),
                basebackup_only: false,
                request: Some(1),
                second_copies: Vec::new(),
            },
            phase: "basebackup".into(),
            started: NOW,
            cancelled: false,
            ended: None,
        });
    });
    let (decision, memory) = copying.decide();
    assert_eq!(called(&decision), [("on_stop", "replica")]);
    assert_eq!(
        called(&copying.with(|scene| scene.m = memory).decide().0),
        []
    );
}

fn ended(job: Job, end: JobEnd) -> Option<Finished> {
    let (id, at) = (JobId(1), NOW);
    Some(Finished { id, job, at, end })
}

/// A script that configures a pooler asks `/cluster` for the leader.
#[test]
fn on_start_follows_the_keys_of_a_new_cluster() {
    let mut made = scene("node1", json!({}), json!({}));
    made.keys = vec![("initialize".into(), String::new())];
    made.o.finished = ended(Job::Bootstrap, JobEnd::Done);
    let (decision, memory) = made.decide();
    assert_eq!(called(&decision), []);
    let published = scene("node1", json!({}), json!({})).with(|scene| scene.m = memory);
    let (decision, memory) = published.decide();
    assert_eq!(called(&decision), [("on_start", "primary")]);
    let again = published.with(|scene| scene.m = memory);
    assert_eq!(called(&again.decide().0), [], "once");
}

#[test]
fn a_primary_that_a_new_agent_finds_is_announced_only_as_the_leader() {
    let found = scene("node1", paused(), json!({})).with(|scene| scene.m.server.defer_callback());
    assert_eq!(called(&found.decide().0), [("on_start", "primary")]);
    for leader in [None, Some("node2")] {
        let other = found.clone().key("leader", leader);
        assert_eq!(called(&other.decide().0), [], "{leader:?}");
    }
}

#[test]
fn a_clone_calls_on_start_when_it_accepts_connections() {
    let mut clone = scene("node2", json!({}), json!({}));
    let job = Job::Clone {
        source: Some(follows("node1")),
        follow: follows("node1"),
        basebackup_only: false,
    };
    clone.o.finished = ended(job, JobEnd::StillStarting);
    let sample = std::mem::replace(&mut clone.o.postgres.sql, Sql::Rejecting);
    let (decision, memory) = clone.decide();
    assert_eq!(called(&decision), []);
    (clone.m, clone.o.postgres.sql) = (memory, sample);
    assert_eq!(called(&clone.decide().0), [("on_start", "replica")]);
}
