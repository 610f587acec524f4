//! A primary whose disk hangs, and what the log says about a primary without a standby.

use crate::fixture::*;
use proto::core::decision::{LeaseGoal, LogLevel};
use proto::dcs::Key;

/// The decision after the fixture's state has lasted for `seconds`.
fn after(scene: &Fixture, seconds: u64) -> Decision {
    let (_, memory) = scene.decide();
    let later = scene.clone().with(|scene| {
        scene.m = memory;
        scene.o.now = NOW + Duration::from_secs(seconds);
        (scene.o.dcs.confirmed_at, scene.o.postgres.sql_at) = (scene.o.now, scene.o.now);
        if let Some(session) = &mut scene.o.dcs.session {
            session.sent_at = scene.o.now;
        }
    });
    later.decide().0
}

#[test]
fn a_leader_whose_killed_processes_do_not_end_lets_its_lease_end() {
    let gives_up = |dynamic: Value, seconds| {
        let leader = scene("node1", dynamic, json!({})).down();
        let leader = leader.with(|scene| scene.o.postgres.process = Process::Orphans);
        matches!(
            after(&leader, seconds).standing.goal,
            LeaseGoal::Session { .. }
        )
    };
    assert!(!gives_up(json!({}), 29));
    assert!(gives_up(json!({}), 30));
    assert!(!gives_up(
        json!({"garden": {"primary_stall_timeout": 0}}),
        30
    ));
    assert!(!gives_up(paused(), 30));
}

#[test]
fn a_restart_of_a_hanging_primary_gives_way_to_a_failover() {
    let is_cancelled = |seconds, request: Option<&str>, standby_responds: bool| {
        let leader = scene("node1", json!({}), json!({})).key("failover", request);
        let leader = leader.with(|scene| {
            scene.o.health.cannot_write_since = Some(NOW - Duration::from_secs(seconds));
            scene.o.job = Some(RunningJob {
                id: JobId(5),
                job: Job::Restart {
                    timeout: Duration::from_secs(300),
                    request: Some(9),
                    follow: Upstream::None,
                },
                phase: "checkpoint".into(),
                started: NOW,
                cancelled: false,
                ended: None,
            });
            for name in ["node2", "node3"] {
                let status = standby_responds.then(|| PeerStatus {
                    position: Lsn(100),
                    timeline: Some(Timeline(1)),
                    ..PeerStatus::default()
                });
                let answer = PeerAnswer {
                    asked_at: NOW,
                    status,
                    ..PeerAnswer::default()
                };
                scene.o.peers.insert(name.into(), answer);
            }
        });
        let actions = leader.decide().0.actions;
        actions.contains(&Action::Cancel(JobId(5)))
    };
    assert!(!is_cancelled(10, None, true));
    assert!(is_cancelled(10, Some(r#"{"member": "node2"}"#), true));
    assert!(is_cancelled(30, None, true));
    assert!(!is_cancelled(30, None, false));
}

#[test]
fn a_new_primary_warns_of_its_missing_standby_after_the_patience() {
    let warns = |seconds| {
        let leader = scene("node1", json!({"synchronous_mode": true}), json!({}));
        after(&leader, seconds).actions.iter().any(|action| {
            matches!(action, Action::Log { level: LogLevel::Warning, text } if text.contains("no synchronous standby"))
        })
    };
    assert_eq!([warns(3), warns(4)], [false, true]);
}

/// The leader has killed PostgreSQL for this request, and one of the two voters does not respond.
fn killed_for(request: &str) -> Fixture {
    let sync = r#"{"leader": "node1", "sync_standby": "node2,node3", "quorum": 1}"#;
    let quorum = json!({"synchronous_mode": "quorum"});
    let killed = super::requests::asked(request, quorum).key("sync", Some(sync));
    killed.down().with(|scene| {
        scene
            .o
            .peers
            .get_mut(&"node3".into())
            .expect("asked")
            .status = None;
        scene
            .m
            .leader_request
            .seen_since(Revision(5), NOW - Duration::from_secs(30));
        scene.m.handover = Some(Handover {
            may_choose_again: false,
            checkpoint: None,
            request: Revision(5),
            switchover: false,
            candidate: Some("node2".into()),
            since: NOW,
            written: Lsn(100),
            stop_ordered: Some(NOW),
            shutdown: None,
            ended_at: Some(NOW),
            recovering: false,
            given_up: false,
            killed: true,
            backlog: None,
            no_stream_since: None,
        });
    })
}

/// Without the second voter no member would win an election, and the cluster would stay without a leader.
#[test]
fn a_killed_leader_leaves_an_operators_failover_in_place() {
    let stays = |killed: Fixture| {
        let actions = killed.decide().0.actions;
        let writes = actions.iter().filter_map(|action| match action {
            Action::Write { txn, .. } => Some(&txn.then),
            _ => None,
        });
        let writes: Vec<&Op> = writes.flatten().collect();
        assert!(writes.contains(&&Op::Delete(Key::Leader)), "{writes:?}");
        !writes.contains(&&Op::put(Key::Failover, "{}"))
    };
    let killed = killed_for(super::requests::FAILOVER);
    assert!(stays(killed.clone()));
    // Two of three voters could elect a leader, but not in pause.
    let sync = r#"{"leader": "node1", "sync_standby": "node2,node3,node4", "quorum": 1}"#;
    let electable = killed.key("sync", Some(sync)).with(|scene| {
        let answer = scene.o.peers[&"node2".into()].clone();
        scene.o.peers.insert("node4".into(), answer);
        scene.keys.push(member("node4", "replica"));
    });
    assert!(!stays(electable.clone()));
    assert!(stays(electable.with(|scene| scene.s.cluster.pause = true)));
}

/// A request that is removed while the leader has the lock counts as refused, and REST would answer 503.
#[test]
fn a_killed_leader_removes_the_request_only_together_with_the_lock() {
    let actions = killed_for(super::requests::SWITCHOVER).decide().0.actions;
    let clears = actions.iter().filter_map(|action| match action {
        Action::Write { txn, .. } if txn.then.contains(&Op::put(Key::Failover, "{}")) => Some(txn),
        _ => None,
    });
    let releases = clears.map(|txn| txn.then.contains(&Op::Delete(Key::Leader)));
    assert_eq!(releases.collect::<Vec<_>>(), [true], "{actions:?}");
}

#[test]
fn a_failover_from_a_stalled_primary_is_not_called_manual() {
    let sentence = |stalled: bool| {
        let leader = super::requests::asked(r#"{"member": "node2"}"#, json!({}));
        let leader = leader.with(|scene| {
            scene.o.health.cannot_write_since = stalled.then(|| NOW - Duration::from_secs(30));
        });
        leader.decide().0.reason.to_string()
    };
    let end = "failover: demoting myself, node2 takes over";
    assert_eq!(sentence(false), format!("manual {end}"));
    assert_eq!(sentence(true), format!("automatic {end}"));
}

#[test]
fn a_stopped_standby_no_longer_publishes_the_temporary_nosync_tag() {
    let publishes_nosync = |standby: Fixture| {
        let standby = standby.with(|scene| {
            scene.o.requests.shutdown = true;
            scene.m.leaving_sync = Some(NOW);
        });
        format!("{:?}", standby.decide().0.actions).contains("nosync")
    };
    let sync = r#"{"leader": "node1", "sync_standby": "node2"}"#;
    let standby =
        scene("node2", json!({"synchronous_mode": true}), json!({})).key("sync", Some(sync));
    assert!(publishes_nosync(standby.clone()));
    assert!(!publishes_nosync(standby.down()));
}

#[test]
fn an_old_position_of_a_voter_that_may_not_lead_does_not_cancel_an_operators_failover() {
    let killed = killed_for(super::requests::FAILOVER).with(|scene| {
        for (_, value) in scene
            .keys
            .iter_mut()
            .filter(|(key, _)| key.starts_with("members/"))
        {
            let mut record: Value = serde_json::from_str(value).expect("JSON");
            record["garden"] = json!({"protocol": 1, "record": true, "fence": true});
            *value = record.to_string();
        }
        let mut answer = scene.o.peers[&"node2".into()].clone();
        let status = answer.status.as_mut().expect("node2 responds");
        (status.watchdog_failed, status.age) = (true, Duration::from_secs(1));
        scene.o.peers.insert("node3".into(), answer);
    });
    let releases = killed
        .decide()
        .0
        .actions
        .into_iter()
        .filter_map(|action| match action {
            Action::Write { txn, .. } if txn.then.contains(&Op::Delete(Key::Leader)) => Some(txn),
            _ => None,
        });
    let clears = releases.map(|txn| txn.then.contains(&Op::put(Key::Failover, "{}")));
    assert_eq!(clears.collect::<Vec<_>>(), [false]);
}
