//! Handling of a primary that keeps running without its agent, and without a deadline.

use crate::fixture::*;
use std::sync::Arc;

/// The agent was stopped during a pause, so nothing stops the primary when the pause ends.
#[test]
fn nobody_takes_over_from_a_primary_that_runs_on_without_its_agent() {
    let rule = |dynamic: Value, streams: bool, lost_in_pause: bool| {
        let free = scene("node2", dynamic, json!({})).key("leader", None);
        let free = free.with(|scene| {
            scene.m.paused_at = Some(NOW - Duration::from_secs(20));
            let ago = if lost_in_pause { 15 } else { 2 };
            scene.remember("free_since", Some(NOW - Duration::from_secs(ago)));
            scene.m.last_locked = Some(Arc::new(LastLocked {
                leader: Some("node1".into()),
                ..LastLocked::default()
            }));
            if !streams && let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.receiver = None;
            }
        });
        free.job().0
    };
    assert_eq!(rule(json!({}), true, true), "race-unattended");
    assert_eq!(rule(paused(), true, true), "race-unattended");
    assert_eq!(rule(json!({}), false, true), "race-ask");
    assert_eq!(rule(paused(), false, true), "paused-free");
    assert_eq!(
        rule(json!({}), true, false),
        "race-ask",
        "it has a deadline"
    );
}

/// The watch has broken, or this agent was restarted, long after the pause.
#[test]
fn a_standby_that_has_forgotten_the_pause_still_waits_for_the_unattended_primary() {
    let rule = |host: Option<Host>, request: Option<&str>| {
        let free = scene("node2", json!({}), json!({})).key("failover", request);
        let record = json!({"v": 1, "epoch": 1, "owner": "node1", "session": "other", "seq": 7, "state": "held",
            "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"]});
        let free = free
            .key("record", Some(&record.to_string()))
            .key("leader", None);
        let free = free.with(|scene| {
            let modified = Revision(5);
            let since = NOW - Duration::from_secs(60);
            scene.o.dcs.record_seen = Some(RecordSeen { modified, since });
            scene.m.last_locked = Some(Arc::new(LastLocked {
                leader: Some("node1".into()),
                ..LastLocked::default()
            }));
            let answer = |host| PeerAnswer {
                asked_at: NOW,
                status: None,
                host,
                ..PeerAnswer::default()
            };
            let answers = host.map(|host| ("node1".into(), answer(host)));
            scene.o.peers.extend(answers);
        });
        free.job().0
    };
    assert_eq!(rule(Some(Host::Refuses), None), "race-unattended");
    assert_eq!(rule(Some(Host::Silent), None), "race-ask");
    let named = Some(r#"{"member": "node2"}"#);
    assert_eq!(rule(None, named), "race-ask");
    assert_eq!(rule(Some(Host::Refuses), named), "race-unattended");
    let insists = Some(r#"{"member": "node2", "old_primary_is_down": true}"#);
    assert_eq!(rule(None, insists), "race-candidate");
}

#[test]
fn a_candidate_does_not_execute_the_failover_from_a_backup_that_it_refuses() {
    let rule = |is_restored: bool| {
        let insists = Some(r#"{"member": "node2", "old_primary_is_down": true}"#);
        let free = scene("node2", paused(), json!({})).key("failover", insists);
        let free = free.key("leader", None).with(|scene| {
            if is_restored {
                scene.m.leader_request.note_read(Revision(1), None, false);
                scene.m.leader_request.keys_lost();
            }
        });
        free.job().0
    };
    assert_eq!(rule(false), "race-candidate");
    assert_eq!(rule(true), "paused-free");
}

#[test]
fn a_last_leader_that_runs_as_a_standby_prevents_no_election() {
    let rule = |is_primary| {
        let free = scene("node2", json!({}), json!({})).key("leader", None);
        let free = free.diverged_from("node1").with(|scene| {
            scene.m.paused_at = Some(NOW);
            scene.m.last_locked = Some(Arc::new(LastLocked {
                leader: Some("node1".into()),
                ..LastLocked::default()
            }));
            scene.o.lineage.as_mut().expect("a lineage").is_primary = is_primary;
        });
        free.job().0
    };
    assert_eq!([rule(true), rule(false)], ["race-unattended", "race-ask"]);
}

/// An idle agent's last decision may be from long before the end of the pause.
#[test]
fn the_wait_after_a_pause_counts_from_its_end() {
    let record = json!({"v": 1, "epoch": 1, "owner": "node1", "session": "other", "seq": 7, "state": "held",
        "l_ms": 6000, "w_ms": 6600, "members": ["node1", "node2", "node3"]});
    let standby = scene("node2", paused(), json!({})).key("record", Some(&record.to_string()));
    let mut standby = standby.with(|scene| {
        let (modified, since) = (Revision(5), NOW - Duration::from_secs(60));
        scene.o.dcs.record_seen = Some(RecordSeen { modified, since });
    });
    standby.m = standby.decide().1;
    standby.s = settings("node2", json!({}), json!({}));
    let races = [9, 15, 16].map(|seconds| {
        let now = NOW + Duration::from_secs(seconds);
        (
            standby.o.now,
            standby.o.dcs.confirmed_at,
            standby.o.postgres.sql_at,
        ) = (now, now, now);
        let (decision, memory) = standby.decide();
        standby.m = memory;
        decision.reason.rule().starts_with("race-")
    });
    assert_eq!(races, [false, false, true]);
}

#[test]
fn after_a_pause_a_primary_stops_if_it_cannot_get_the_lock() {
    let rule = |seconds| {
        let primary = scene("node1", json!({}), json!({})).key("leader", None);
        let primary = primary.with(|scene| {
            scene.m.leading.was_primary();
            scene.remember("free_since", Some(NOW - Duration::from_secs(60)));
            scene
                .m
                .fencing
                .note_unlocked(true, NOW - Duration::from_secs(60));
            scene.m.paused_at = Some(NOW - Duration::from_secs(seconds));
        });
        primary.job().0
    };
    assert_eq!([rule(9), rule(10)], ["race-claim", "no-lock"]);
}

#[test]
fn a_server_that_does_not_answer_a_new_agent_gets_a_deadline_after_the_pause() {
    let arms = |dynamic| {
        let leader = scene("node1", dynamic, json!({})).with(|scene| {
            scene.m.role = Role::default();
            scene.o.postgres.sql = Sql::Silent;
        });
        let actions = leader.decide().0.actions;
        actions
            .iter()
            .any(|action| matches!(action, Action::Arm { .. }))
    };
    assert_eq!([arms(paused()), arms(json!({}))], [false, true]);
}

#[test]
fn a_primary_gets_a_deadline_after_the_pause_during_a_restart_or_with_a_silent_disk() {
    let restarts = |scene: &mut Fixture| {
        let job = Job::Restart {
            timeout: Duration::from_secs(300),
            request: Some(9),
            follow: Upstream::None,
        };
        scene.o.job = Some(super::requests::running(job, NOW));
    };
    for change in [restarts, disk_is_silent] {
        let leader = scene("node1", json!({}), json!({})).with(change);
        let actions = leader.decide().0.actions;
        assert!(
            actions.iter().any(|a| matches!(a, Action::Arm { .. })),
            "{actions:?}"
        );
    }
}

fn disk_is_silent(scene: &mut Fixture) {
    scene.o.postgres.data_dir = DataDir::Unreadable(DISK_SILENT.into());
}

#[test]
fn a_primary_that_does_not_answer_is_stopped_when_another_member_leads() {
    let is_stopped = |me: &str, change: fn(&mut Fixture)| {
        let silent = scene(me, json!({}), json!({})).key("leader", Some("node3"));
        let silent = silent.with(|scene| scene.o.postgres.sql = Sql::Silent);
        matches!(silent.with(change).job().1, Some(Job::Stop { .. }))
    };
    let changes: [fn(&mut Fixture); 3] = [
        |_| {},
        |scene| scene.m.role = Role::default(),
        disk_is_silent,
    ];
    assert_eq!(changes.map(|change| is_stopped("node1", change)), [true; 3]);
    assert_eq!(
        changes.map(|change| is_stopped("node2", change)),
        [false; 3]
    );
}

/// node2 has the most WAL, and needs the vote of node3. The lock has been free for `seconds`.
fn election(state: &str, seconds: u64, voter: PeerStatus) -> Fixture {
    let record = json!({"v": 1, "epoch": 1, "owner": "node1", "session": "other", "seq": 7, "state": state,
        "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"]});
    let sync = r#"{"leader": "node1", "sync_standby": "node2,node3", "quorum": 1}"#;
    let free = scene("node2", json!({"synchronous_mode": "quorum"}), json!({}))
        .key("record", Some(&record.to_string()))
        .key("leader", None)
        .key("sync", Some(sync));
    free.disconnected().with(|scene| {
        let (modified, since) = (Revision(5), NOW - Duration::from_secs(600));
        scene.o.dcs.record_seen = Some(RecordSeen { modified, since });
        scene.remember("free_of", Some(modified));
        scene.remember("free_since", Some(NOW - Duration::from_secs(seconds)));
        let voter = PeerStatus {
            timeline: Some(Timeline(1)),
            position: Lsn(50),
            ..voter
        };
        for (name, status) in [("node1", None), ("node3", Some(voter))] {
            let answer = PeerAnswer {
                asked_at: NOW,
                status,
                ..PeerAnswer::default()
            };
            scene.o.peers.insert(name.into(), answer);
        }
    })
}

#[test]
fn a_vote_counts_only_if_the_voter_can_confirm_no_commit_of_the_old_primary() {
    for (state, in_pause, seconds, attached, streaming, rule) in [
        ("released", true, 1, false, false, "race-claim"),
        ("released", true, 60, true, false, "race-await-voter"),
        ("held", true, 60, true, false, "race-await-voter"),
        ("held", false, 1, true, false, "race-await-voter"),
        ("held", false, 60, true, true, "race-await-voter"),
        // The guardian or the agent has stopped the old primary, and the voter may lack etcd.
        ("held", false, 60, true, false, "race-claim"),
        ("released", false, 60, true, false, "race-claim"),
    ] {
        let voter = PeerStatus {
            attached,
            streaming,
            ..PeerStatus::default()
        };
        let mut key: Value = serde_json::from_str(&member("node1", "primary").1).expect("JSON");
        key["pause"] = in_pause.into();
        let scene = election(state, seconds, voter).key("members/node1", Some(&key.to_string()));
        assert_eq!(
            scene.job().0,
            rule,
            "{state} {in_pause} {seconds} {streaming}"
        );
    }
}

#[test]
fn a_voter_disconnects_even_if_its_agent_does_not_know_the_upstream() {
    let restarted =
        election("released", 1, PeerStatus::default()).with(|scene| scene.o.postgres.conf = None);
    let follow = Upstream::None;
    assert_eq!(
        restarted.job(),
        ("race-disconnect".into(), Some(Job::Follow { follow }))
    );
}
