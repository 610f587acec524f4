//! Which changes pause the poolers, and which member resumes them. The simulator tests the whole sequence.

use super::requests::{FAILOVER, SWITCHOVER, asked};
use crate::fixture::*;
use proto::core::seen::{OpenHold, PoolerOrder};
use proto::dcs::HoldRecord;

const OPEN: &str = r#"{"by": "node1", "change": "switchover", "started_at": "then",
    "paused": [{"console": "pool:6432", "databases": ["app"]}]}"#;

fn poolers() -> Value {
    json!({"garden": {"poolers": [{"console": "pool:6432", "databases": ["app"]}]}})
}

fn resumes(scene: &Fixture) -> bool {
    let resume = |action: &Action| matches!(action, Action::Poolers(PoolerOrder::Resume { .. }));
    scene.decide().0.actions.iter().any(resume)
}

#[test]
fn a_switchover_waits_for_the_hold_and_a_failover_does_not() {
    let rule = |request, dynamic| asked(request, dynamic).after_tasks().after_tasks().job().0;
    assert_eq!(rule(SWITCHOVER, poolers()), "handover-prepare");
    assert_eq!(rule(FAILOVER, poolers()), "handover-stop");
    assert_eq!(rule(SWITCHOVER, json!({})), "handover-stop");
}

#[test]
fn the_leader_keeps_the_field_now_when_it_names_the_candidate() {
    let (decision, _) = asked(r#"{"leader": "node1", "now": true}"#, poolers()).decide();
    let actions = format!("{:?}", decision.actions);
    assert!(actions.contains(r#"\"node2\",\"now\":true"#), "{actions}");
}

#[test]
fn a_standby_resumes_after_the_limit_even_without_etcd_and_without_the_setting() {
    let seen = scene("node2", json!({}), json!({})).key("hold", Some(OPEN));
    assert!(!resumes(&seen));
    let memory = seen.decide().1;
    let later = seen.with(|scene| {
        scene.m = memory;
        scene.o.now = NOW + Duration::from_secs(9);
        scene.o.dcs.confirmed = false;
    });
    assert!(resumes(&later));
}

/// The member was frozen, and another one resumed the poolers before this member's `PAUSE` was sent.
#[test]
fn a_member_whose_pause_came_late_resumes_although_the_hold_is_over() {
    let record: HoldRecord = serde_json::from_str(OPEN).expect("a record");
    let over = HoldRecord {
        paused: Vec::new(),
        ..record.clone()
    };
    for unused in [true, false] {
        let scene = scene("node2", poolers(), json!({})).key("hold", Some(&over.to_value()));
        let scene = scene.with(|scene| {
            let open = OpenHold::new(record.clone(), NOW);
            scene.m.hold.open = Some(OpenHold { unused, ..open });
        });
        assert_eq!(resumes(&scene), unused);
    }
}

/// The leader has started the checkpoint that precedes pausing the poolers. It still runs 3 s later.
fn in_checkpoint(scene: Fixture) -> Fixture {
    let memory = scene.decide().1;
    assert!(memory.preparation.is_some(), "{memory:?}");
    scene.with(|scene| {
        scene.m = memory;
        scene.o.now = NOW + Duration::from_secs(2);
        scene.o.dcs.confirmed_at = scene.o.now;
        scene.o.in_flight.insert(Task::Checkpoint);
    })
}

fn orders(scene: &Fixture, wanted: fn(&Action) -> bool) -> bool {
    scene.decide().0.actions.iter().any(wanted)
}

#[test]
fn an_agent_that_stops_in_a_paused_cluster_resumes_its_poolers_first() {
    let exit = |action: &Action| matches!(action, Action::Exit { .. });
    let mut dynamic = poolers();
    dynamic["pause"] = json!(true);
    let stops = asked(SWITCHOVER, dynamic).with(|scene| scene.o.requests.shutdown = true);
    assert!(orders(&stops, exit));
    let holds = stops.key("hold", Some(OPEN)).with(|scene| {
        let record = serde_json::from_str(OPEN).expect("a record");
        scene.m.hold.open = Some(OpenHold {
            unused: true,
            ..OpenHold::new(record, NOW)
        });
    });
    assert!(resumes(&holds) && !orders(&holds, exit));
    assert!(orders(&holds, |action| matches!(action, Action::Disarm)));
}

#[test]
fn the_candidate_is_asked_again_after_the_checkpoint() {
    let pooler = |action: &Action| matches!(action, Action::Poolers(_));
    let over = in_checkpoint(asked(SWITCHOVER, poolers())).with(|scene| scene.o.in_flight.clear());
    assert!(orders(&over, |a| matches!(a, Action::AskPeers { .. })));
    assert!(!orders(&over, pooler));
    for alive in [true, false] {
        let answered = over.clone().with(|scene| {
            scene.m = over.decide().1;
            scene.o.now = scene.o.now + Duration::from_millis(1);
            for answer in scene.o.peers.values_mut() {
                answer.asked_at = scene.o.now;
                answer.status = answer.status.take().filter(|_| alive);
            }
        });
        assert_eq!(orders(&answered, pooler), alive);
        assert_eq!(answered.decide().1.hold.attempt.is_some(), alive);
    }
}

/// No standby streams, so the leader must update its synchronous standbys even during the switchover.
#[test]
fn synchronous_standbys_are_managed_during_the_checkpoint() {
    let mut dynamic = poolers();
    dynamic["synchronous_mode"] = json!(true);
    let sync = r#"{"leader":"node1","sync_standby":"node2"}"#;
    let waits = in_checkpoint(asked(SWITCHOVER, dynamic).key("sync", Some(sync)));
    let idle = waits.clone().key("failover", None).decide().1;
    let (decision, memory) = waits.decide();
    assert_eq!(decision.reason.rule(), "handover-prepare");
    assert_ne!(idle.sync, Memory::default().sync);
    assert_eq!(memory.sync, idle.sync);
    let mut dropped = waits.key("sync", Some(r#"{"leader":"node1","sync_standby":"node3"}"#));
    dropped.o.in_flight.clear();
    let dropped = dropped.after_tasks();
    assert_eq!(dropped.job().0, "handover-refused");
    assert_eq!(dropped.decide().1.hold.attempt, None);
    assert_eq!(dropped.job().1, None);
}

#[test]
fn a_slow_monitoring_query_does_not_end_the_hold() {
    let slow = in_checkpoint(asked(SWITCHOVER, poolers()))
        .with(|scene| scene.o.postgres.sql = Sql::Silent);
    assert_eq!(slow.job(), ("handover-prepare".into(), None));
}

#[test]
fn a_failover_request_ends_the_wait_of_an_agent_that_stops() {
    let leader = asked(SWITCHOVER, poolers()).key("failover", None);
    let waits = in_checkpoint(leader.with(|scene| scene.o.requests.shutdown = true));
    assert_eq!(waits.job().1, None);
    let (_, job) = waits.key("failover", Some(FAILOVER)).job();
    assert!(matches!(job, Some(Job::Stop { .. })), "{job:?}");
}

/// The postmaster rejects sessions before its recovery begins. A handover would lose asynchronous commits.
#[test]
fn a_crash_during_the_preparation_ends_a_switchover_and_a_restart() {
    let switches = asked(SWITCHOVER, json!({}));
    for scene in [
        switches
            .clone()
            .key("failover", None)
            .with(requested_restart),
        switches,
    ] {
        let crashed = in_checkpoint(scene).with(|scene| scene.o.postgres.sql = Sql::Rejecting);
        assert_eq!(crashed.job().1, None);
        let actions = format!("{:?}", crashed.decide().0.actions);
        assert!(
            actions.contains("has failed during the preparation"),
            "{actions}"
        );
    }
}

#[test]
fn asynchronous_commits_end_before_a_stopping_agent_may_be_killed() {
    let leader = asked(SWITCHOVER, json!({})).key("failover", None);
    let waits = in_checkpoint(leader.with(|scene| scene.o.requests.shutdown = true));
    let late = waits.after_tasks();
    assert_eq!(late.job().0, "shutdown-stop");
    let awaited = late.with(|scene| scene.o.requests.urgency = Urgency::Awaited);
    assert_eq!(awaited.job().0, "shutdown-prepare");
}
