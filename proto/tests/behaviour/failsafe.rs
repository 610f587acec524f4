//! Failsafe grants and replication slots while etcd is unavailable.

use crate::fixture::*;
use proto::core::judge::grant;

#[test]
fn a_released_record_ends_a_failsafe_grant() {
    let record = |state: &str, epoch: u64| {
        json!({"v": 1, "owner": "node1", "epoch": epoch, "state": state, "seq": 3, "session": "life",
            "members": ["node1", "node2", "node3"], "w_ms": 10_000, "l_ms": 8_000})
        .to_string()
    };
    let after = |record: &str| {
        scene("node2", json!({"failsafe_mode": true}), json!({}))
            .key("leader", None)
            .key("record", Some(record))
            .with(|scene| {
                scene.o.postgres.wal_epoch = Epoch(4);
                scene.o.failsafe_caller = Some(FailsafeCaller {
                    name: "node1".into(),
                    at: NOW,
                    conn_url: conn_url("node1"),
                    api_url: "http://node1:8008/patroni".into(),
                    slots: Default::default(),
                    grant_length: None,
                });
            })
            .job()
            .0
    };
    assert_eq!(after(&record("released", 4)), "race-ask");
    // A `/record` from a restored etcd does not end our failsafe grant: the primary that received it may still run.
    assert_eq!(after(&record("released", 3)), "race-not-allowed");
}

#[test]
fn in_failsafe_mode_idle_slots_advance_and_none_is_created_or_dropped() {
    let slot = |name: &str| SlotRow {
        name: name.into(),
        restart_lsn: Lsn(50),
        ..SlotRow::default()
    };
    let asked = |caller: Option<u64>| {
        let standby = scene("node2", json!({"failsafe_mode": true}), json!({})).with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.slots = vec![slot("node3"), slot("foreign")];
            }
            scene.o.dcs.confirmed = false;
            scene.o.failsafe_caller = caller.map(|seconds| FailsafeCaller {
                name: "node1".into(),
                at: MonoTime(NOW.0 - seconds * 1_000_000_000),
                conn_url: conn_url("node1"),
                api_url: "http://node1:8008/patroni".into(),
                slots: [("node3".to_owned(), 80), ("node1".to_owned(), 90)].into(),
                grant_length: None,
            });
        });
        let (decision, _) = standby.decide();
        decision
            .actions
            .into_iter()
            .find_map(|action| match action {
                Action::Slots(plan) => Some(plan),
                _ => None,
            })
    };
    let moved = SlotPlan {
        advance: vec![("node3".into(), Lsn(80))],
        ..SlotPlan::default()
    };
    assert_eq!(asked(Some(5)), Some(moved));
    assert_eq!(asked(Some(31)), None, "the grant is over");
    assert_eq!(asked(None), None);
}

#[test]
fn a_failsafe_request_carries_the_slot_positions() {
    let failsafe =
        json!({"node1": "http://node1:8008/patroni", "node2": "http://node2:8008/patroni"});
    let primary = scene("node1", json!({"failsafe_mode": true}), json!({})).with(|scene| {
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.slots = vec![SlotRow {
                name: "node2".into(),
                restart_lsn: Lsn(60),
                ..SlotRow::default()
            }];
        }
        scene.o.dcs.confirmed = false;
    });
    let primary = primary.key("failsafe", Some(&failsafe.to_string()));
    let (decision, _) = primary.decide();
    let told = decision.actions.iter().find_map(|action| match action {
        Action::AskFailsafe { slots, .. } => Some(slots.clone()),
        _ => None,
    });
    let wanted = [("node1".to_owned(), 100), ("node2".to_owned(), 60)].into();
    assert_eq!(told, Some(wanted), "{:?}", decision.reason);
}

/// The primary knows a cascading standby's position only from that member's response.
#[test]
fn a_primary_without_etcd_moves_the_slot_of_a_cascading_member() {
    let (key, record) = member("node3", "replica");
    let mut record: Value = serde_json::from_str(&record).expect("JSON");
    record["tags"] = json!({"replicatefrom": "node2"});
    record["xlog_location"] = json!(90);
    let primary = scene("node1", json!({"failsafe_mode": true}), json!({}))
        .key(&key, Some(&record.to_string()))
        .with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.slots = vec![SlotRow {
                    name: "node3".into(),
                    restart_lsn: Lsn(60),
                    ..SlotRow::default()
                }];
            }
            scene.o.dcs.confirmed = false;
        });
    let (decision, _) = primary.decide();
    let moves = decision.actions.iter().find_map(|action| match action {
        Action::Slots(plan) => Some(plan.clone()),
        _ => None,
    });
    let moved = SlotPlan {
        advance: vec![("node3".into(), Lsn(90))],
        ..SlotPlan::default()
    };
    assert_eq!(moves, Some(moved), "{:?}", decision.reason);
}

/// node1 holds the leader lock in `/record`, and etcd has not answered for `silent` seconds.
fn alone(mode: Value, challenge: Option<u64>, silent: u64) -> Fixture {
    let mut record = json!({"v": 1, "owner": "node1", "epoch": 4, "state": "held", "seq": 3,
        "session": "life", "members": ["node1", "node2"], "w_ms": 700_000, "l_ms": 8_000});
    record["challenge_ms"] = json!(challenge);
    record["vouch_ms"] = json!(10_000);
    let list = r#"{"node1": "http://node1:8008/patroni", "node2": "http://node2:8008/patroni"}"#;
    scene("node1", json!({"failsafe_mode": mode}), json!({}))
        .key("record", Some(&record.to_string()))
        .key("failsafe", Some(list))
        .with(|scene| {
            scene.o.dcs.confirmed = false;
            scene.o.dcs.held = Some(HeldRecord {
                epoch: Epoch(4),
                sent_at: MonoTime(NOW.0 - silent * 1_000_000_000),
                length: Duration::from_secs(8),
                modified: Revision(5),
                seq: 3,
                unvouched: false,
            });
        })
}

/// The duration of the failsafe grant that the leader requests, if it requests one.
fn asks(scene: &Fixture) -> Option<Option<Duration>> {
    let (decision, _) = scene.decide();
    decision.actions.iter().find_map(|action| match action {
        Action::AskFailsafe { grant_length, .. } => Some(*grant_length),
        _ => None,
    })
}

#[test]
fn without_patroni_members_failsafe_mode_is_on_unless_disabled() {
    let wait = Some(Duration::from_millis(8_600));
    assert_eq!(asks(&alone(json!(null), Some(8_600), 3)), Some(wait));
    assert_eq!(asks(&alone(json!(true), Some(8_600), 3)), Some(wait));
    assert_eq!(asks(&alone(json!(false), Some(8_600), 3)), None);
    assert_eq!(
        asks(&alone(json!(null), None, 3)),
        None,
        "a member of another kind gives no grants"
    );
}

/// All members gave a failsafe grant a second ago.
#[test]
fn a_failsafe_grant_extends_the_deadline_by_the_lease_length() {
    let until = |silent: u64| {
        let scene = alone(json!(null), Some(8_600), silent).with(|scene| {
            let asked = MonoTime(NOW.0 - 1_000_000_000);
            scene.m.leading.granted(asked + Duration::from_secs(3));
            let result = TaskResult::Failsafe {
                accepted: true,
                sent_at: asked,
            };
            scene
                .o
                .outcomes
                .insert(Task::AskFailsafe, Outcome { at: NOW, result });
        });
        let (decision, memory) = scene.decide();
        let until = memory.leading.failsafe_until().expect("granted");
        (decision.reason.rule(), NOW.until(until).as_secs())
    };
    assert_eq!(until(3), ("failsafe", 7));
    assert_eq!(until(600), ("failsafe", 7), "ten minutes without etcd");
    // A member that has joined meanwhile takes over when `/record` has been unchanged for 700 s.
    assert_eq!(until(680), ("failsafe", 2));
}

#[test]
fn a_granting_member_waits_as_long_as_the_primary_has_requested() {
    let rule = |grant_length: Option<u64>, asked: u64| {
        let scene = scene("node2", json!({}), json!({})).key("leader", None);
        let scene = scene.with(|scene| {
            scene.o.failsafe_caller = Some(FailsafeCaller {
                name: "node1".into(),
                at: MonoTime(NOW.0 - asked * 1_000_000_000),
                conn_url: conn_url("node1"),
                api_url: "http://node1:8008/patroni".into(),
                slots: Default::default(),
                grant_length: grant_length.map(Duration::from_secs),
            });
        });
        scene.job().0
    };
    assert_eq!(rule(Some(9), 8), "race-not-allowed");
    assert_eq!(rule(Some(9), 10), "race-ask");
    assert_eq!(rule(None, 10), "race-not-allowed");
    assert_eq!(rule(None, 31), "race-ask");
}

/// All members here run Patroni, which honours failsafe mode only if it is configured.
#[test]
fn by_default_no_failsafe_grant_is_given_while_a_patroni_member_exists() {
    let answer = |mode: Value, etcd: bool| {
        let mut scene = scene("node2", json!({"failsafe_mode": mode}), json!({}));
        scene.o.dcs.confirmed = etcd;
        grant::answer(&scene.seen(), &scene.m, &scene.s, &"node1".into()).is_ok()
    };
    assert!(!answer(json!(null), true));
    assert!(answer(json!(null), false), "nobody is known to have come");
    assert!(answer(json!(true), true));
}

/// Others read the position of a primary in `/status`.
#[test]
fn a_primary_that_leads_by_record_seldom_writes_its_position_into_its_own_key() {
    let own_key = |scene: &Fixture| {
        let (decision, _) = scene.decide();
        decision.actions.iter().find_map(|action| match action {
            Action::Write {
                task: Task::Member,
                txn,
            } => match txn.then.first()? {
                proto::dcs::Op::Put { value, .. } => Some(value.clone()),
                proto::dcs::Op::Delete(_) => None,
            },
            _ => None,
        })
    };
    let writes_after = |leader: Fixture, seconds: u64| {
        let leader = leader.with(|scene| scene.o.dcs.confirmed = true);
        let written = own_key(&leader).expect("the first key");
        let moved = leader.key("members/node1", Some(&written)).with(|scene| {
            scene.m.housekeeping.member_written = Some(NOW - Duration::from_secs(seconds));
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.flush_lsn.0 += 1000;
            }
        });
        own_key(&moved).is_some()
    };
    let by_record = || alone(Value::Null, Some(8_600), 0);
    assert!(!writes_after(by_record(), 59));
    assert!(writes_after(by_record(), 60));
    let beside_patroni = || scene("node1", json!({}), json!({}));
    assert!(!writes_after(beside_patroni(), 9));
    assert!(writes_after(beside_patroni(), 10));
}
