//! etcd was emptied, and knows nothing of the cluster (S23).

use crate::fixture::*;
use proto::core::seen::LastLocked;
use std::collections::BTreeMap;

/// node1 runs as the primary of three, and finds etcd emptied a moment ago. Quorum failover was possible before.
fn emptied(dynamic: Value) -> Fixture {
    let mut scene = scene("node1", dynamic, json!({}));
    scene.keys.clear();
    scene.m.epoch_seen = Epoch(1);
    scene.m.leading.was_primary();
    let url = |name: &&str| ((*name).into(), format!("http://{name}:8008/patroni"));
    scene.m.last_locked = Some(
        LastLocked {
            leader: Some("node1".into()),
            members: ["node1", "node2", "node3"].iter().map(url).collect(),
            ..LastLocked::default()
        }
        .into(),
    );
    scene.remember("free_since", Some(NOW - Duration::from_millis(200)));
    scene.o.guardian.armed = Some(Armed {
        epoch: Epoch(1),
        deadline: NOW + Duration::from_secs(4),
    });
    scene
}

fn quorum() -> Value {
    json!({"synchronous_mode": "quorum"})
}

/// Sets each member's response: the highest epoch that it knows, or `None` for no response.
fn told(answers: &[(&str, Option<u64>)]) -> impl Fn(&mut Fixture) + use<> {
    let answer = |epoch: Option<u64>| PeerAnswer {
        asked_at: NOW,
        status: epoch.map(|epoch| PeerStatus {
            timeline: Some(Timeline(1)),
            epoch: Epoch(epoch),
            ..PeerStatus::default()
        }),
        ..PeerAnswer::default()
    };
    let answers: BTreeMap<_, _> = answers
        .iter()
        .map(|(name, epoch)| ((*name).into(), answer(*epoch)))
        .collect();
    move |scene| scene.o.peers = answers.clone()
}

fn claims(scene: &Fixture) -> bool {
    let lock =
        |action: &Action| matches!(action, Action::Write { task, .. } if *task == Task::Lock);
    scene.decide().0.actions.iter().any(lock)
}

/// A quorum failover may have happened while the primary was stalled, before etcd was emptied. If the old primary
/// remained the leader, the other members would discard the newer commits.
#[test]
fn a_running_primary_queries_the_members_before_reclaiming_the_lock() {
    let unasked = emptied(quorum());
    let (decision, _) = unasked.decide();
    assert_eq!(decision.reason.rule(), "race-ask");
    let asks =
        |action: &Action| matches!(action, Action::AskPeers { peers, .. } if peers.len() == 2);
    assert!(decision.actions.iter().any(asks), "{decision:?}");
    assert!(!claims(&unasked));

    let nobody_led = emptied(quorum()).with(told(&[("node2", Some(1)), ("node3", Some(1))]));
    assert!(claims(&nobody_led));
    let one_silent = emptied(quorum()).with(told(&[("node2", Some(1)), ("node3", None)]));
    assert!(claims(&one_silent), "it alone holds nothing acknowledged");
    let all_silent = emptied(quorum()).with(told(&[("node2", None), ("node3", None)]));
    assert!(!claims(&all_silent));
    assert_eq!(all_silent.job().0, "race-ask");

    let led = emptied(quorum()).with(told(&[("node2", Some(2)), ("node3", None)]));
    assert!(!claims(&led));
    let (rule, job) = led.job();
    assert_eq!(rule, "no-lock");
    assert!(matches!(job, Some(Job::Stop { .. })), "{job:?}");
}

/// `/record` may be found missing before the rest of the new etcd is read. Stopping at once would cause an outage of
/// `ttl`.
#[test]
fn a_primary_whose_record_has_vanished_waits_for_the_reason_while_its_lease_lasts() {
    let held = json!({"v": 1, "epoch": 1, "owner": "node1", "session": "life", "seq": 7, "state": "held",
        "l_ms": 5000, "w_ms": 5600, "members": ["node1", "node2", "node3"]});
    let rule = |left: u64| {
        let vanished = emptied(json!({})).key("record", Some(&held.to_string()));
        let vanished = vanished.with(|scene| {
            scene.o.dcs.confirmed = false;
            scene.o.guardian.armed = Some(Armed {
                epoch: Epoch(1),
                deadline: NOW + Duration::from_millis(left),
            });
        });
        let (rule, job) = vanished.job();
        (rule, job.is_some())
    };
    assert_eq!(rule(4_000), ("leading-blind".into(), false));
    assert_eq!(rule(400), ("lease-spent".into(), true));
}

#[test]
fn a_primary_that_hears_from_nobody_stops_before_its_lease_ends() {
    let silent = told(&[("node2", None), ("node3", None)]);
    let late = emptied(quorum()).with(silent).with(|scene| {
        scene.o.guardian.armed = Some(Armed {
            epoch: Epoch(1),
            deadline: NOW + Duration::from_millis(400),
        });
    });
    let (rule, job) = late.job();
    assert_eq!(rule, "no-lock");
    assert!(matches!(job, Some(Job::Stop { .. })), "{job:?}");
}

/// In these cases no member can have taken over before the lease has expired.
#[test]
fn without_quorum_failover_or_in_pause_the_primary_reclaims_the_lock_at_once() {
    let no_votes = json!({"synchronous_mode": "quorum", "garden": {"quorum_failover": false}});
    let no_record = json!({"synchronous_mode": "quorum", "garden": {"record_lease": false}});
    for dynamic in [json!({}), no_votes, no_record, paused()] {
        assert!(claims(&emptied(dynamic.clone())), "{dynamic}");
    }
}

/// A restarted former primary must not win if another member has led since.
#[test]
fn a_former_primary_does_not_lead_if_a_peer_knows_a_later_epoch() {
    let restarted = |epoch: u64| {
        let answers = told(&[("node2", Some(epoch)), ("node3", Some(1))]);
        emptied(quorum()).with(answers).with(|scene| {
            scene.remember("free_since", Some(NOW - Duration::from_secs(40)));
            scene.o.dcs.watching_since = Some(NOW - Duration::from_secs(40));
            scene.o.guardian.armed = None;
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.in_recovery = true;
                sample.receive_lsn = Lsn(100);
                sample.replay_lsn = Lsn(100);
            }
        })
    };
    assert!(claims(&restarted(1)));
    let outdated = restarted(2);
    assert!(!claims(&outdated));
    assert!(!outdated.decide().1.leading.last_primary());
}

/// After `/record` is deleted, reusing a lower epoch would exclude members with a higher one on disk from quorum
/// failover.
#[test]
fn the_next_epoch_exceeds_all_epochs_that_peers_know() {
    let epoch = |told_of: Option<u64>| {
        let scene = scene("node1", json!({}), json!({})).with(told(&[("node2", told_of)]));
        let scene = scene.with(|scene| {
            for (_, value) in scene
                .keys
                .iter_mut()
                .filter(|(k, _)| k.starts_with("members/"))
            {
                let mut member = object(serde_json::from_str(value).expect("a member"));
                let ours =
                    json!({"protocol": proto::core::PROTOCOL, "record": true, "fence": true});
                member.insert("garden".into(), ours);
                *value = Value::Object(member).to_string();
            }
        });
        let (decision, _) = scene.decide();
        decision.actions.iter().find_map(|action| match action {
            Action::Write { txn, .. } => txn.then.iter().find_map(|op| match op {
                Op::Put { key, value, .. } if *key == proto::dcs::Key::Record => {
                    let record: Value = serde_json::from_str(value).expect("a record");
                    record["epoch"].as_u64()
                }
                _ => None,
            }),
            _ => None,
        })
    };
    assert_eq!(epoch(None), Some(1));
    assert_eq!(epoch(Some(5)), Some(6));
}

/// A restarted standby whose data directory last ran as a primary. Its wait after the loss of etcd is over.
fn restarted(led: Option<u64>, followed: u64) -> Fixture {
    let answers = told(&[("node2", Some(1)), ("node3", Some(1))]);
    emptied(quorum()).with(answers).with(|scene| {
        scene.remember("free_since", Some(NOW - Duration::from_secs(40)));
        scene.o.dcs.watching_since = Some(NOW - Duration::from_secs(40));
        scene.o.guardian.armed = None;
        scene.o.postgres.wal_epoch = Epoch(followed);
        scene.o.postgres.led = led.map(|epoch| Led {
            epoch: Epoch(epoch),
            native: true,
        });
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.in_recovery = true;
        }
    })
}

/// After a manual promotion, a stop and a restart of the agent, the data directory looks like that of the last primary.
#[test]
fn a_standby_that_was_promoted_by_hand_is_not_the_last_primary() {
    assert!(claims(&restarted(Some(1), 1)));
    assert!(!claims(&restarted(None, 1)));
    assert!(claims(&restarted(None, 0)), "of the time before records");
    let running = |led: Option<u64>| {
        restarted(led, 1).with(|scene| {
            scene.remember("free_since", Some(NOW - Duration::from_millis(200)));
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.in_recovery = false;
            }
        })
    };
    assert!(claims(&running(Some(1))));
    assert!(!claims(&running(None)));
    assert_eq!(running(None).job().0, "no-lock");
}

/// Each epoch has one leader, so a member on a newer timeline that knows no later epoch was promoted manually.
#[test]
fn the_last_leader_does_not_yield_to_a_manually_created_timeline() {
    let newer = |epoch: u64, native: bool| {
        restarted(Some(2), 2).with(|scene| {
            scene.m.epoch_seen = Epoch(2);
            scene.o.postgres.led.as_mut().expect("given").native = native;
            let answer = scene.o.peers.get_mut(&"node2".into()).expect("given");
            let status = answer.status.as_mut().expect("given");
            (status.epoch, status.timeline) = (Epoch(epoch), Some(Timeline(2)));
            status.position = Lsn(500);
        })
    };
    let ordered = |scene: Fixture| {
        scene.with(|scene| {
            for (name, role) in [("node1", "replica"), ("node2", "replica")] {
                let (key, value) = member(name, role);
                let mut value = object(serde_json::from_str(&value).expect("a member"));
                let capable =
                    json!({"protocol": proto::core::PROTOCOL, "record": true, "fence": true});
                value.insert("garden".into(), capable);
                scene.keys.push((key, Value::Object(value).to_string()));
            }
        })
    };
    assert!(claims(&ordered(newer(2, true))));
    assert!(
        !claims(&ordered(newer(3, true))),
        "it knows of a later leader"
    );
    assert!(
        !claims(&ordered(newer(2, false))),
        "by /leader others may have led since"
    );
    assert!(!claims(&ordered(newer(0, true))), "a Patroni knows of none");
}

/// `/record` was deleted, and a manually promoted standby lacks votes. If the last primary deferred to that standby's
/// newer timeline, the cluster would have no leader.
#[test]
fn the_last_leader_leads_again_after_its_record_was_deleted() {
    let deleted =
        |history: &str, capable: bool, epoch: u64| {
            let scene = scene("node1", json!({}), json!({}));
            let scene = scene.key("leader", None).with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.in_recovery = true;
            }
            scene.o.postgres.wal_epoch = Epoch(1);
            scene.o.postgres.led = Some(Led {
                epoch: Epoch(1),
                native: true,
            });
            scene.remember("free_since", Some(NOW - Duration::from_millis(200)));
            for name in ["node2", "node3"] {
                let status = PeerStatus {
                    epoch: Epoch(epoch),
                    timeline: Some(Timeline(2)),
                    position: Lsn(500),
                    ..PeerStatus::default()
                };
                let answer = PeerAnswer {
                    asked_at: NOW - Duration::from_millis(100),
                    status: Some(status), ..PeerAnswer::default() };
                scene.o.peers.insert(name.into(), answer);
            }
            for name in ["node1", "node2", "node3"] {
                let (key, value) = member(name, "replica");
                let mut value = object(serde_json::from_str(&value).expect("a member"));
                if capable {
                    let ours =
                        json!({"protocol": proto::core::PROTOCOL, "record": true, "fence": true});
                    value.insert("garden".into(), ours);
                }
                scene.keys.push((key, Value::Object(value).to_string()));
            }
        });
            claims(&scene.key("history", Some(history).filter(|lines| !lines.is_empty())))
        };
    assert!(deleted("", true, 1));
    assert!(!deleted("", true, 2), "it knows of a later leader");
    assert!(
        !deleted(r#"[[1,400,"by node2"]]"#, true, 1),
        "promoted since"
    );
    assert!(!deleted("", false, 1), "a Patroni may have been promoted");
}

/// node2 did not reach etcd while `/record` existed. The isolated primary keeps running until its lease expires.
#[test]
fn a_member_that_never_saw_the_deleted_record_waits_while_the_primary_has_a_key() {
    let waits = |first: &str, watched_s: u64| {
        let scene = scene("node2", json!({}), json!({})).key("leader", None);
        let scene = scene.with(|scene| {
            for (name, role) in [("node1", first), ("node2", "replica"), ("node3", "replica")] {
                let (key, value) = member(name, role);
                let mut value = object(serde_json::from_str(&value).expect("a member"));
                let ours =
                    json!({"protocol": proto::core::PROTOCOL, "record": true, "fence": true});
                value.insert("garden".into(), ours);
                scene.keys.push((key, Value::Object(value).to_string()));
            }
            scene.m.etcd.record_missing(NOW - Duration::from_secs(600));
            scene.o.dcs.watching_since = Some(NOW - Duration::from_secs(watched_s));
        });
        let reason = scene.decide().0.reason.to_string();
        reason.contains("/record was deleted")
    };
    assert!(waits("primary", 29));
    assert!(!waits("primary", 30));
    assert!(!waits("replica", 0), "as after a stop of the whole cluster");
}

/// The lock may look expired while the real primary continues under a failsafe grant.
#[test]
fn a_standby_that_was_promoted_by_hand_takes_no_free_lock() {
    let held = json!({
        "v": 1, "epoch": 1, "owner": "node2", "session": "other", "seq": 7, "state": "released",
        "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"],
    });
    let running = |led: Option<u64>| {
        let scene = scene("node1", json!({}), json!({}));
        scene
            .key("leader", None)
            .key("record", Some(&held.to_string()))
            .with(|scene| {
                scene.o.postgres.wal_epoch = Epoch(1);
                scene.o.postgres.led = led.map(|epoch| Led {
                    epoch: Epoch(epoch),
                    native: true,
                });
            })
    };
    assert!(claims(&running(Some(1))));
    assert!(!claims(&running(None)));
    assert!(matches!(running(None).job().1, Some(Job::Stop { .. })));
}

/// There are no epochs while `/leader` is the lock. If the leader forgot its last epoch and etcd
/// were emptied again, it would mistake itself for manually promoted and stop.
#[test]
fn a_leader_in_compatible_mode_remembers_its_last_epoch() {
    let before = Led {
        epoch: Epoch(3),
        native: true,
    };
    let leads = scene("node1", json!({}), json!({})).with(|scene| {
        scene.m.leading.leads_in(before);
        scene.o.postgres.led = Some(before);
        scene.o.postgres.wal_epoch = Epoch(3);
    });
    let (decision, memory) = leads.decide();
    assert_eq!(decision.reason.rule(), "leading");
    assert_eq!(memory.leading.led().map(|led| led.epoch), Some(Epoch(3)));
    let forgets = |action: &Action| matches!(action, Action::NoteLed(led) if led.epoch < Epoch(3));
    assert!(!decision.actions.iter().any(forgets), "{decision:?}");
}
