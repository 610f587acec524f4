//! Which member may take over, after the lease has expired or in a quorum failover, and what disqualifies a member.

use crate::fixture::*;
use proto::dcs::{CutOffRecord, RECORD_VERSION};

const EPOCH: Epoch = Epoch(3);

fn ours(name: &str, tags: &Value) -> (String, String) {
    let role = if name == "node1" {
        "primary"
    } else {
        "replica"
    };
    let record = json!({
        "conn_url": conn_url(name), "api_url": format!("http://{name}:8008/patroni"),
        "state": "running", "role": role, "version": "4.1.4", "timeline": 1, "tags": tags,
        "garden": {"protocol": 1, "record": true, "fence": true},
    });
    (format!("members/{name}"), record.to_string())
}

/// node1 is unresponsive and both standbys have disconnected from it, with these WAL positions and tags.
fn cut_off(me: &str, more: Value, ends: [u64; 2], tags: [Value; 2]) -> Fixture {
    let mut dynamic = json!({"synchronous_mode": "quorum"});
    for (key, value) in object(more) {
        dynamic[key] = value;
    }
    let own = if me == "node2" { &tags[0] } else { &tags[1] };
    let record = json!({"v": 1, "owner": "node1", "epoch": EPOCH, "state": "held", "seq": 3, "session": "other",
        "members": ["node1", "node2", "node3"], "w_ms": 8600, "l_ms": 8000});
    let sync = json!({"leader": "node1", "sync_standby": "node2,node3", "quorum": 1});
    let (name, node1) = ours("node1", &json!({}));
    let mut scene = scene(me, dynamic, own.clone())
        .key(&name, Some(&node1))
        .key("record", Some(&record.to_string()))
        .key("sync", Some(&sync.to_string()))
        .with(|scene| {
            scene.m.suspicion.cuts_off(NOW, 3);
            scene.o.postgres.cut_off_epoch = Some(EPOCH);
            scene.o.postgres.wal_epoch = EPOCH;
            scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
        });
    for ((name, end), tags) in ["node2", "node3"].into_iter().zip(ends).zip(&tags) {
        let cut_off = CutOffRecord {
            v: RECORD_VERSION,
            epoch: EPOCH,
            wal_epoch: EPOCH,
            timeline: Timeline(1),
            lsn: Lsn(end),
            backlog: 0,
        };
        let (key, member) = ours(name, tags);
        scene = scene
            .key(&key, Some(&member))
            .key(&format!("fence/{name}"), Some(&cut_off.to_value()));
    }
    scene
}

fn rules(more: &Value, ends: [u64; 2], tags: [Value; 2]) -> [String; 2] {
    ["node2", "node3"].map(|me| cut_off(me, more.clone(), ends, tags.clone()).job().0)
}

#[test]
fn quorum_failover_prefers_the_same_candidate_as_the_leader_race() {
    let plain = || json!({});
    let chosen = |ends, tags| rules(&plain(), ends, tags);
    let (second, third) = (
        ["fenced-claim", "leave-to-promised"],
        ["leave-to-promised", "fenced-claim"],
    );
    assert_eq!(chosen([100, 100], [plain(), plain()]), second);
    assert_eq!(chosen([100, 120], [plain(), plain()]), third);
    let preferred = json!({"failover_priority": 2});
    assert_eq!(chosen([100, 100], [plain(), preferred.clone()]), third);
    assert_eq!(
        chosen([120, 100], [plain(), preferred]),
        second,
        "between equals only"
    );
    for barred in [json!({"nofailover": true}), json!({"failover_priority": 0})] {
        assert_eq!(chosen([100, 100], [barred, plain()]), third);
    }
}

#[test]
fn quorum_failover_excludes_the_same_members_as_the_leader_race() {
    let nobody = |more: Value, key: &str, value: &str| {
        for me in ["node2", "node3"] {
            let plain = [json!({}), json!({})];
            let scene = cut_off(me, more.clone(), [100, 100], plain).key(key, Some(value));
            let (decision, _) = scene.decide();
            let claims = |action: &Action| {
                matches!(
                    action,
                    Action::Write {
                        task: Task::Lock,
                        ..
                    }
                )
            };
            assert!(
                !decision.actions.iter().any(claims),
                "{me}: {:?}",
                decision.reason
            );
        }
    };
    // The eligible standby lacks WAL that the other one has, and that may have been acknowledged.
    let tags = [json!({"nofailover": true}), json!({})];
    let found = rules(&json!({}), [120, 100], tags);
    assert_eq!(found, ["race-not-best", "leave-to-promised"]);
    nobody(json!({}), "status", r#"{"optime": 10000000}"#);
    let history = r#"[[1,50,"no recovery target specified","2026-01-01T00:00:00+00:00","node1"]]"#;
    nobody(json!({"check_timeline": true}), "history", history);
    let failsafe = r#"{"node1": "http://node1:8008/patroni"}"#;
    nobody(json!({"failsafe_mode": true}), "failsafe", failsafe);
}

#[test]
fn a_quorum_waits_for_a_member_that_cannot_lead_now() {
    let held_back = |change: fn(&mut Fixture)| {
        let tags = [json!({}), json!({})];
        cut_off("node2", json!({"failsafe_mode": true}), [100, 100], tags)
            .with(|scene| scene.o.postgres.stored_grant = StoredGrant::Nothing)
            .with(change)
            .job()
            .0
    };
    assert_eq!(held_back(|_| ()), "fenced-claim");
    assert_eq!(
        held_back(|scene| scene.o.watchdog_failed = true),
        "race-not-allowed"
    );
    assert_eq!(
        held_back(|scene| scene.o.guardian.fit = false),
        "race-not-allowed"
    );
    let lately = |scene: &mut Fixture| scene.m.candidacy.abstain(NOW + Duration::from_secs(9));
    assert_eq!(held_back(lately), "race-not-allowed");
    let granted = |scene: &mut Fixture| scene.o.postgres.stored_grant = StoredGrant::At(NOW);
    assert_eq!(held_back(granted), "race-not-allowed");
}

/// Only node2 has disconnected from the leader and recorded that, five seconds ago.
#[test]
fn a_cut_off_is_withdrawn_when_the_leader_confirms_that_it_leads() {
    let rule = |lease_left: Option<u64>| {
        let record = json!({"v": 1, "owner": "node1", "epoch": EPOCH, "state": "held", "seq": 3,
            "session": "other", "members": ["node1", "node2", "node3"], "w_ms": 604_800_000,
            "l_ms": 8000, "challenge_ms": 8600});
        let tags = [json!({}), json!({})];
        let scene = cut_off("node2", json!({}), [100, 100], tags)
            .key("record", Some(&record.to_string()))
            .key("fence/node3", None)
            .with(|scene| {
                scene
                    .m
                    .suspicion
                    .cuts_off(MonoTime(NOW.0 - 5_000_000_000), 3);
                let status = PeerStatus {
                    lease_left: lease_left.map(Duration::from_secs),
                    ..PeerStatus::default()
                };
                let answer = PeerAnswer {
                    asked_at: NOW,
                    status: Some(status),
                    ..PeerAnswer::default()
                };
                scene.o.peers.insert("node1".into(), answer);
            });
        scene.job().0
    };
    assert_eq!(rule(Some(7)), "withdraw");
    assert_eq!(rule(Some(1)), "wait-promises", "its lease runs out");
    assert_eq!(rule(None), "wait-promises", "it does not lead");
}

/// An etcd server may be lost with the leader's machine, and the new watch then shows the old `/record` again.
#[test]
fn only_a_renewal_since_the_cut_off_prevents_the_takeover() {
    let rule = |renewals: u64| {
        let mut scene = cut_off("node2", json!({}), [100, 100], [json!({}), json!({})]);
        let entry = scene
            .seen()
            .dcs
            .view
            .and_then(|view| view.record)
            .expect("a record");
        let before = NOW - Duration::from_secs(1);
        scene
            .m
            .suspicion
            .cuts_off(before, entry.record.seq - renewals);
        scene.o.dcs.record_seen = Some(RecordSeen {
            modified: entry.modified,
            since: NOW,
        });
        scene.job().0
    };
    assert_eq!([0, 1].map(rule), ["fenced-claim", "race-not-allowed"]);
}

#[test]
fn a_response_since_the_cut_off_still_counts_when_the_leader_is_silent_again() {
    let mut scene = cut_off("node2", json!({}), [100, 100], [json!({}), json!({})]);
    scene.m.suspicion.cuts_off(NOW - Duration::from_secs(1), 3);
    let silent = scene.o.clone();
    let heartbeat = proto::core::seen::HeartbeatSeen {
        at: NOW,
        next: Duration::from_secs(1),
        lease_left: Duration::from_secs(8),
    };
    scene.o.heartbeats.insert("node1".into(), heartbeat);
    (scene.m, scene.o) = (scene.decide().1, silent);
    assert_eq!(scene.job().0, "race-not-allowed");
}

/// The leader may have renewed just before the restart, and counts its isolation from then.
#[test]
fn an_agent_that_finds_a_cut_off_waits_for_the_silence_of_the_leader_again() {
    let rule = |found_ago: u64| {
        let mut scene = cut_off("node2", json!({}), [100, 100], [json!({}), json!({})]);
        scene.m.suspicion = proto::core::seen::Suspicion::default();
        (scene.m.suspicion).cut_off_since(NOW - Duration::from_secs(found_ago), 3);
        scene.job().0
    };
    assert_eq!([1, 8].map(rule), ["race-not-allowed", "fenced-claim"]);
}

/// Nobody has led for a minute. node3 looks at a request that names node2, which answers.
fn asked_for_node2(request: &str) -> Fixture {
    scene("node3", json!({}), json!({}))
        .key("leader", None)
        .key("failover", Some(request))
        .with(|scene| {
            scene.remember("free_since", Some(MonoTime(NOW.0 - 60_000_000_000)));
            let status = |answers: bool| {
                answers.then(|| PeerStatus {
                    position: Lsn(100),
                    timeline: Some(Timeline(1)),
                    ..PeerStatus::default()
                })
            };
            let answer = |name: &str| PeerAnswer {
                asked_at: NOW,
                status: status(name == "node2"),
                ..PeerAnswer::default()
            };
            scene.o.peers = ["node1", "node2"]
                .map(|name| (name.into(), answer(name)))
                .into();
        })
}

#[test]
fn the_grace_period_of_a_named_candidate_starts_with_the_request() {
    let clears = |scene: &Fixture| {
        let (decision, memory) = scene.decide();
        assert_eq!(decision.reason.rule(), "race-leave");
        let cleared = |action: &Action| {
            matches!(
                action,
                Action::Write {
                    task: Task::Failover,
                    ..
                }
            )
        };
        (decision.actions.iter().any(cleared), memory)
    };
    let new = asked_for_node2(r#"{"member": "node2"}"#);
    let (cleared, memory) = clears(&new);
    assert!(!cleared, "it was named a moment ago");
    let later = |seconds: u64| {
        let mut scene = new.clone().with(|scene| scene.m = memory.clone());
        let now = NOW + Duration::from_secs(seconds);
        (scene.o.now, scene.o.postgres.sql_at) = (now, now);
        scene.o.dcs.confirmed_at = now;
        for answer in scene.o.peers.values_mut() {
            answer.asked_at = now;
        }
        scene
    };
    // node2 runs Patroni here, which checks etcd once per cycle of ten seconds.
    assert!(!clears(&later(14)).0);
    assert!(clears(&later(16)).0, "it does not take the lock");
    let member = ours("node2", &json!({}));
    let quick = |seconds| later(seconds).key(&member.0, Some(&member.1));
    assert!(!clears(&quick(4)).0);
    assert!(clears(&quick(6)).0, "one of ours looks at once");
    // A candidate that has just started waits out the old lease, and node3 could not lead instead.
    let behind = |seconds| {
        quick(seconds).with(|scene| {
            let answer = scene.o.peers.get_mut(&"node2".into()).expect("asked");
            answer.status.as_mut().expect("a status").position = Lsn(200);
        })
    };
    assert!(!clears(&behind(34)).0);
    assert!(clears(&behind(36)).0);
}

#[test]
fn a_standby_whose_pre_promote_failed_keeps_serving_reads() {
    let disarms = |end: JobEnd| {
        let scene = scene("node2", json!({}), json!({}))
            .key("leader", None)
            .with(|scene| {
                scene.o.guardian.armed = Some(Armed {
                    epoch: Epoch(0),
                    deadline: NOW + Duration::from_secs(8),
                });
                scene.o.finished = Some(Finished {
                    id: JobId(1),
                    job: Job::Promote {
                        epoch: Epoch(0),
                        above: Timeline(1),
                        advance_past: None,
                    },
                    at: NOW,
                    end,
                });
            });
        let (decision, _) = scene.decide();
        decision.actions.contains(&Action::Disarm)
    };
    assert!(disarms(JobEnd::Failed(Failure::PrePromote("no".into()))));
    // After any other failure, PostgreSQL may have been signalled and may still finish the promotion.
    assert!(!disarms(JobEnd::Failed(Failure::Other(
        "no session".into()
    ))));
    assert!(!disarms(JobEnd::Cancelled));
}

#[test]
fn a_request_that_names_the_member_ends_its_wait_after_a_failed_promotion() {
    let abstains = |request: Option<&str>| {
        let scene = scene("node2", json!({}), json!({}))
            .key("leader", None)
            .key("failover", request)
            .with(|scene| scene.m.candidacy.abstain(NOW + Duration::from_secs(9)));
        scene.decide().1.candidacy.not_before().is_some()
    };
    assert!(abstains(None));
    assert!(abstains(Some(r#"{"leader":"node1","member":"node3"}"#)));
    assert!(!abstains(Some(r#"{"leader":"node1","member":"node2"}"#)));
    assert!(!abstains(Some(r#"{"member":"node2"}"#)));
}

/// A standby that was restarted replays its own WAL, and does not know yet whether it is ahead of the leader.
#[test]
fn a_standby_connects_to_no_new_leader_before_it_knows_its_own_wal() {
    let follows_node1 = |replays: bool, is_primary: bool, by_hand: bool| {
        let (key, not_promoted) = member("node1", "replica");
        let (_, job) = scene("node2", json!({}), json!({}))
            .key(&key, Some(&not_promoted))
            .with(|scene| {
                scene.remember("source_set", true);
                if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                    sample.receiver = None;
                    sample.receive_lsn = Lsn::NONE;
                    sample.lower_bound = replays;
                }
                scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
                let status = PeerStatus {
                    is_primary,
                    by_hand,
                    position: Lsn(100),
                    timeline: Some(Timeline(1)),
                    ..PeerStatus::default()
                };
                let answer = PeerAnswer {
                    asked_at: NOW,
                    status: Some(status),
                    ..PeerAnswer::default()
                };
                scene.o.peers = [("node1".into(), answer)].into();
            })
            .job();
        matches!(job, Some(Job::Follow { follow }) if follow == follows("node1"))
    };
    assert!(follows_node1(false, false, false));
    assert!(!follows_node1(true, false, false));
    // Equal timeline numbers suffice only if the history cannot be compared yet, and a leader has reserved the number.
    assert!(!follows_node1(false, true, false));
    assert!(!follows_node1(false, false, true));
}

#[test]
fn a_peer_that_replays_its_own_wal_is_waited_for_but_not_for_ever() {
    let rule = |dynamic: Value, free: u64| {
        let sync = r#"{"leader": "node1", "sync_standby": "node2,node3", "quorum": 1}"#;
        scene("node3", dynamic, json!({}))
            .key("leader", None)
            .key("sync", Some(sync))
            .disconnected()
            .with(|scene| {
                scene.remember("free_since", Some(MonoTime(NOW.0 - free * 1_000_000_000)));
                let status = PeerStatus {
                    position: Lsn(50),
                    lower_bound: true,
                    timeline: Some(Timeline(1)),
                    ..PeerStatus::default()
                };
                let answer = |status| PeerAnswer {
                    asked_at: NOW,
                    status,
                    ..PeerAnswer::default()
                };
                let peers = [
                    ("node1".into(), answer(None)),
                    ("node2".into(), answer(Some(status))),
                ];
                scene.o.peers = peers.into();
            })
            .job()
            .0
    };
    assert_eq!(rule(json!({}), 9), "race-not-best");
    assert_eq!(rule(json!({}), 11), "race-claim");
    // That peer may be the only one with the last acknowledged commits.
    let quorum = json!({"synchronous_mode": "quorum"});
    assert_eq!(rule(quorum, 600), "race-not-best");
}

/// The promotion failed or the machine lost power, so the reserved timeline never had a leader.
#[test]
fn an_unused_timeline_reservation_disqualifies_no_member() {
    let rule = |key: &str, value: Value| {
        scene("node3", json!({"check_timeline": true}), json!({}))
            .key("leader", None)
            .key(key, Some(&value.to_string()))
            .with(|scene| {
                let silent = PeerAnswer {
                    asked_at: NOW,
                    status: None,
                    ..PeerAnswer::default()
                };
                let peers = ["node1", "node2"].map(|name| (name.into(), silent.clone()));
                scene.o.peers = peers.into();
            })
            .job()
            .0
    };
    let line = |reason: &str| json!([[1, 50, reason, "2026-01-01T00:00:00+00:00", "node2"]]);
    assert_eq!(
        rule("history", line("no recovery target specified")),
        "race-not-best"
    );
    assert_eq!(
        rule("history", line("claimed for a promotion")),
        "race-claim"
    );
    let claim = json!({
        "timeline": 2, "member": "node2", "lsn": 50, "time": "2026-01-01T00:00:00+00:00",
        "system": SYSTEM.to_string(),
    });
    assert_eq!(rule("timeline", claim), "race-claim");
}

/// Clients and other servers are in the site of the last leader. If the standby there does not lead, another one does.
#[test]
fn with_equal_positions_the_standby_in_the_leaders_site_wins() {
    let rule = |site: &str, tags: Value, free: u64| {
        let mut race = scene("node2", json!({}), tags).key("leader", None);
        for (name, site) in [("node1", "west"), ("node2", site), ("node3", "west")] {
            let (key, record) = member(name, "replica");
            let mut record = object(serde_json::from_str(&record).expect("a member"));
            record.insert("site".into(), json!(site));
            race = race.key(&key, Some(&Value::Object(record).to_string()));
        }
        let race = race.with(|scene| {
            scene.remember("free_since", Some(MonoTime(NOW.0 - free * 1_000_000_000)));
            scene.m.last_locked = Some(std::sync::Arc::new(LastLocked {
                leader: Some("node1".into()),
                ..LastLocked::default()
            }));
            let equal = PeerStatus {
                position: Lsn(100),
                timeline: Some(Timeline(1)),
                ..PeerStatus::default()
            };
            scene.o.peers = [("node1", None), ("node3", Some(equal))]
                .map(|(name, status)| {
                    let asked_at = NOW;
                    (
                        name.into(),
                        PeerAnswer {
                            asked_at,
                            status,
                            ..PeerAnswer::default()
                        },
                    )
                })
                .into();
        });
        race.job().0
    };
    assert_eq!(rule("west", json!({}), 1), "race-claim");
    assert_eq!(rule("east", json!({}), 1), "race-not-best");
    assert_eq!(rule("east", json!({}), 17), "race-claim");
    let preferred = json!({"failover_priority": 2});
    assert_eq!(rule("east", preferred, 16), "race-not-best");
}

/// A diverged standby keeps running while it waits for this checkpoint, so it never becomes synchronous before it.
#[test]
fn the_first_checkpoint_does_not_wait_for_a_standby_indefinitely() {
    let mut scene =
        scene("node1", json!({"synchronous_mode": true}), json!({})).key("members/node3", None);
    let mut record =
        proto::dcs::MemberRecord::parse(&member("node2", "replica").1).expect("a member");
    record.capabilities = Some(proto::core::capabilities());
    scene = scene.key("members/node2", Some(&record.to_value()));
    if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
        sample.timeline = Some(Timeline(2));
    }
    let (first, memory) = scene.decide();
    assert!(!first.actions.contains(&Action::Checkpoint));
    (scene.m, scene.o.now) = (memory, NOW + Duration::from_secs(5));
    assert!(scene.decide().0.actions.contains(&Action::Checkpoint));
}

#[test]
fn a_refused_restart_that_no_operator_requested_is_retried_after_a_delay() {
    let mut scene = scene("node2", json!({}), json!({}));
    scene.o.finished = Some(Finished {
        id: JobId(1),
        job: Job::Restart {
            timeout: Duration::ZERO,
            request: None,
            follow: Upstream::None,
        },
        at: NOW,
        end: JobEnd::Failed(Failure::Other("invalid pg_hba.conf".into())),
    });
    assert!(scene.decide().1.starts.not_before() > Some(NOW));
}

#[test]
fn a_server_that_the_guardian_has_refused_is_stopped_except_in_pause() {
    for me in ["node1", "node2"] {
        let unguarded =
            |dynamic| scene(me, dynamic, json!({})).with(|scene| scene.o.postgres.unguarded = true);
        let (rule, job) = unguarded(json!({})).job();
        assert!(
            rule == "unguarded" && matches!(job, Some(Job::Stop { .. })),
            "{rule}"
        );
        assert_eq!(unguarded(paused()).job().1, None);
    }
}

/// Patroni's members learn the last leader's site from there.
#[test]
fn the_leader_keeps_its_site_in_status() {
    let written = |site: Option<&str>| {
        let leader = scene("node1", json!({}), json!({}))
            .key("status", Some(r#"{"optime":100,"current_site":"east"}"#))
            .with(|scene| scene.s.site = site.map(Into::into));
        let of_status = |action| match action {
            Action::Write {
                task: Task::Status,
                txn,
            } => Some(format!("{:?}", txn.then)),
            _ => None,
        };
        let mut actions = leader.decide().0.actions.into_iter();
        actions.find_map(of_status).expect("a write")
    };
    assert!(written(Some("west")).contains(r#"current_site\":\"west"#));
    assert!(!written(None).contains("current_site"));
}
