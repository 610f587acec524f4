//! Pause, and servers that are down.

use crate::fixture::*;
use proto::core::decision::LeaseGoal;

#[test]
fn a_standby_that_is_down_in_pause_is_started_only_when_asked() {
    let down = scene("node2", paused(), json!({})).down();
    assert_eq!(down.job(), ("paused-down".into(), None));
    let (rule, job) = down.clone().with(requested_restart).job();
    assert_eq!(rule, "restart");
    assert!(
        matches!(&job, Some(Job::Restart { request: Some(9), follow, .. }) if *follow == follows("node1")),
        "{job:?}"
    );
    let (rule, job) = down
        .with(|scene| {
            scene.o.requests.reinitialize = Some(RequestedReinit {
                id: 3,
                from_leader: true,
                skip_source_check: false,
            });
        })
        .job();
    assert_eq!(rule, "reinitialize");
    assert!(
        matches!(
            job,
            Some(Job::Reinitialize {
                basebackup_only: true,
                ..
            })
        ),
        "{job:?}"
    );
}

/// Otherwise a manual failover would be impossible: unless a member asks the leader to renew `/record` (a challenge),
/// the lock becomes free only after a week.
#[test]
fn a_leader_that_does_not_answer_is_challenged_in_pause_too() {
    let record = json!({"v": 1, "owner": "node1", "epoch": 4, "state": "held", "seq": 3, "session": "other",
        "members": ["node1", "node2"], "w_ms": 604_800_000, "l_ms": 5000, "challenge_ms": 5600});
    let challenges = |silent_ms: u64| {
        let scene = scene("node2", paused(), json!({}))
            .key("record", Some(&record.to_string()))
            .with(|scene| {
                scene
                    .m
                    .doubt
                    .confirmed(None, None, MonoTime(NOW.0 - silent_ms * 1_000_000));
            });
        let (decision, _) = scene.decide();
        let challenge = |action: &Action| {
            matches!(
                action,
                Action::Write {
                    task: Task::Challenge,
                    ..
                }
            )
        };
        decision.actions.iter().any(challenge)
    };
    assert!(challenges(2_000));
    assert!(!challenges(100));
}

#[test]
fn a_former_primary_is_not_started_as_a_second_one_in_pause() {
    let former = scene("node2", paused(), json!({}))
        .down()
        .with(|scene| scene.o.postgres.signal_file = false)
        .with(requested_restart);
    let (decision, memory) = former.decide();
    let refused = |action: &Action| {
        matches!(
            action,
            Action::Answer {
                request: OperatorRequest::Restart(9),
                outcome: RequestOutcome::Refused(_)
            }
        )
    };
    assert!(decision.actions.iter().any(refused), "{decision:?}");
    assert!(memory.requests.is_restart_done(9));
    // The former primary has handed over, and the candidate has not taken the lock yet.
    let handed_over = former
        .clone()
        .key("leader", None)
        .key("failover", Some(r#"{"leader":"node2","member":"node1"}"#));
    let (decision, _) = handed_over.decide();
    assert!(decision.actions.iter().any(refused), "{decision:?}");
    // Without a leader it first asks whether a standby has more WAL. It proceeds even if none responds.
    let alone = former.key("leader", None);
    assert_eq!(alone.job(), ("paused-down".to_owned(), None));
    let asked = alone.with(others_are_silent);
    assert_eq!(asked.job(), ("race-claim".to_owned(), None));
}

#[test]
fn the_synchronous_standby_stays_listed_while_a_primary_restarts_in_pause() {
    let dynamic = json!({"pause": true, "synchronous_mode": true});
    let scene = scene("node1", dynamic, json!({}))
        .down()
        .key("leader", None);
    let scene = scene.key("sync", Some(r#"{"leader":"node1","sync_standby":"node2"}"#));
    let (decision, _) = scene
        .with(requested_restart)
        .with(others_are_silent)
        .decide();
    let claim = decision.actions.iter().find_map(|action| match action {
        Action::Write {
            task: Task::Lock,
            txn,
        } => Some(txn),
        _ => None,
    });
    let writes_sync = |op: &Op| {
        matches!(
            op,
            Op::Put {
                key: proto::dcs::Key::Sync,
                ..
            }
        )
    };
    assert!(!claim.expect("a claim").then.iter().any(writes_sync));
}

/// S3: if the start failed, `/initialize` without `/sync` would let any standby lead.
#[test]
fn a_primary_does_not_publish_the_cluster_in_an_emptied_etcd_before_it_has_restarted() {
    let publishes = |scene: Fixture| {
        let (decision, _) = scene.key("initialize", None).decide();
        let is_it = |op: &Op| {
            matches!(
                op,
                Op::Put {
                    key: proto::dcs::Key::Initialize,
                    ..
                }
            )
        };
        decision
            .actions
            .iter()
            .any(|action| matches!(action, Action::Write { txn, .. } if txn.then.iter().any(is_it)))
    };
    let running = scene("node1", paused(), json!({}));
    assert!(publishes(running.clone()));
    assert!(!publishes(
        running
            .down()
            .with(requested_restart)
            .with(others_are_silent)
    ));
}

#[test]
fn a_restart_in_pause_waits_for_the_lock_from_a_slow_etcd() {
    let asked = scene("node1", paused(), json!({}))
        .down()
        .with(requested_restart)
        .with(others_are_silent);
    let (_, memory) = asked.clone().key("leader", None).decide();
    let starts_after = |seconds| {
        let granted = asked.clone().with(|scene| {
            scene.m = memory.clone();
            scene.o.now = NOW + Duration::from_secs(seconds);
        });
        granted.job().1.is_some()
    };
    assert_eq!([9, 10].map(starts_after), [true, false]);
}

fn others_are_silent(scene: &mut Fixture) {
    scene.o.postgres.sql_at = NOW;
    for name in ["node1", "node2", "node3"] {
        let silent = PeerAnswer {
            asked_at: NOW,
            ..PeerAnswer::default()
        };
        if scene.s.me.as_str() != name {
            scene.o.peers.insert(name.into(), silent);
        }
    }
}

/// S24: a released lock would permit a failover during the recovery.
#[test]
fn a_stopped_primary_starts_in_pause_only_with_the_lock() {
    let stopped = scene("node1", paused(), json!({})).down();
    assert_eq!(stopped.job(), ("release-pause".to_owned(), None));
    let asked = stopped.with(requested_restart).with(others_are_silent);
    let free = asked.clone().key("leader", None);
    assert_eq!(free.job(), ("race-claim".to_owned(), None));
    let (rule, job) = asked.job();
    assert_eq!(rule, "restart");
    assert!(matches!(job, Some(Job::Restart { .. })), "{job:?}");
}

/// Taking the lock clears `/failover`. The candidate must still keep the lock through all steps of the promotion.
#[test]
fn the_named_candidate_is_promoted_in_pause_step_by_step() {
    let standby = scene("node1", paused(), json!({})).with(|scene| {
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.in_recovery = true;
        }
        scene.o.postgres.signal_file = true;
        scene.m.role.become_replica();
    });
    let free = standby
        .clone()
        .key("leader", None)
        .key("failover", Some(r#"{"leader":"node2","member":"node1"}"#));
    let (decision, memory) = free.decide();
    assert_eq!(decision.reason.rule(), "race-candidate");
    // Taking the lock has cleared `/failover`. No step of the promotion releases the lock.
    let mut mine = standby.clone().with(|scene| scene.m = memory);
    for step in ["prepare-promotion", "promote"] {
        let (decision, memory) = mine.decide();
        assert_eq!(decision.reason.rule(), step);
        let claimed = decision.actions.iter().find_map(|action| match action {
            Action::Write {
                task: Task::History,
                txn,
            } => txn.then.first().cloned(),
            _ => None,
        });
        if let Some(Op::Put { value, .. }) = claimed {
            mine = mine.key("timeline", Some(&value));
        }
        mine = mine.with(|scene| {
            scene.m = memory;
            scene.o.postgres.conf.get_or_insert_default().as_primary = true;
        });
    }
    // Without a request that names it, a standby with the lock gives it back.
    assert_eq!(standby.decide().0.reason.rule(), "release-pause");
}

/// node1 has stopped for a switchover and its WAL ends at 150. node2 has reported `position`.
fn stopped_to_hand_over(dynamic: Value, position: u64) -> Fixture {
    scene("node1", dynamic, json!({}))
        .down()
        .key("failover", Some(r#"{"leader":"node1","member":"node2"}"#))
        .with(|scene| {
            let stop = Job::Stop {
                mode: proto::core::seen::StopMode::Fast,
                checkpoint_first: true,
                timeout: None,
                why: StopReason::Switchover,
            };
            scene.o.finished = Some(proto::core::seen::Finished {
                id: JobId(1),
                job: stop,
                at: NOW,
                end: JobEnd::Stopped {
                    shutdown: Some((Timeline(1), Lsn(150))),
                },
            });
            scene.o.peers.insert(
                "node2".into(),
                PeerAnswer {
                    asked_at: NOW,
                    status: Some(PeerStatus {
                        position: Lsn(position),
                        ..PeerStatus::default()
                    }),
                    ..PeerAnswer::default()
                },
            );
            scene.m.handover = Some(Handover {
                may_choose_again: false,
                checkpoint: None,
                request: Revision(5),
                switchover: true,
                candidate: Some("node2".into()),
                since: NOW,
                written: Lsn::NONE,
                stop_ordered: Some(NOW),
                shutdown: None,
                ended_at: None,
                recovering: false,
                given_up: false,
                killed: false,
                backlog: None,
                no_stream_since: None,
            });
        })
}

#[test]
fn a_switchover_in_pause_waits_for_the_end_of_wal() {
    let rule = |position| stopped_to_hand_over(paused(), position).job().0;
    assert_eq!(rule(149), "handover-wait");
    assert_eq!(rule(150), "releasing");
}

/// L10: neither a candidate that responds immediately nor a nearly expired lease may cause a busy loop.
#[test]
fn waiting_for_the_end_of_wal_is_no_busy_loop() {
    let after = |ms: u64| {
        let waiting = stopped_to_hand_over(json!({}), 149)
            .with(|scene| scene.o.now = NOW + Duration::from_millis(ms));
        let (decision, _) = waiting.decide();
        assert_eq!(decision.reason.rule(), "handover-wait", "{ms} ms");
        let asks = decision
            .actions
            .iter()
            .any(|action| matches!(action, Action::AskPeers { .. }));
        (asks, decision.wake_at.since(waiting.o.now).as_millis())
    };
    assert_eq!(after(2), (false, 18));
    assert_eq!(after(20), (true, 20));
}

#[test]
fn an_abandoned_switchover_is_not_a_crash() {
    let mut scene = stopped_to_hand_over(json!({"primary_start_timeout": 0}), 149);
    scene.o.now = NOW + Duration::from_secs(3);
    let (decision, memory) = scene.decide();
    assert_eq!(decision.reason.rule(), "handover-back");
    scene.m = memory;
    let (rule, _) = scene.key("failover", None).job();
    assert!(!rule.starts_with("crash-"), "{rule}");
}

#[test]
fn a_stopped_leader_does_not_busy_loop_near_the_end_of_its_lease() {
    // The lease is in its last fifth, in which it is no longer renewed.
    let spent = stopped_to_hand_over(json!({}), 149).with(|scene| {
        let session = scene.o.dcs.session.as_mut().expect("a session");
        session.sent_at = NOW - session.ttl.mul_f32(0.9);
    });
    let (decision, _) = spent.decide();
    assert_eq!(decision.reason.rule(), "handover-wait");
    assert_eq!(decision.wake_at.since(NOW).as_millis(), 20);
}

#[test]
fn in_pause_a_diverged_standby_is_rewound_but_nothing_is_thrown_away() {
    let diverged = scene("node2", paused(), json!({}))
        .doubts()
        .diverged_from("node1")
        .with(|scene| {
            scene.m.last_locked = Some(std::sync::Arc::new(proto::core::seen::LastLocked {
                leader: Some("node1".into()),
                ..Default::default()
            }));
        });
    let (rule, job) = diverged.job();
    assert_eq!(rule, "rewind");
    assert!(matches!(job, Some(Job::Rewind { .. })), "{job:?}");
    let wiping = diverged.with(|scene| {
        scene.s.use_pg_rewind = false;
        scene.s.wipe_on_divergence = true;
    });
    assert_eq!(wiping.job(), ("diverged".into(), None));
    let running = wiping.with(|scene| scene.s.cluster.pause = false);
    let (rule, job) = running.job();
    assert_eq!(rule, "copy-anew");
    assert!(matches!(job, Some(Job::Reinitialize { .. })), "{job:?}");
}

/// S18: a standby that can never stream again must not report that it is healthy.
#[test]
fn divergence_is_reported_even_if_no_repair_is_allowed() {
    let stuck = scene("node2", json!({}), json!({})).doubts().with(|scene| {
        scene.s.use_pg_rewind = false;
        scene.m.last_locked = Some(std::sync::Arc::new(proto::core::seen::LastLocked {
            leader: Some("node1".into()),
            ..Default::default()
        }));
    });
    let (decision, _) = stuck.decide();
    assert_eq!(decision.reason.rule(), "following");
    assert!(
        decision
            .actions
            .iter()
            .any(|action| matches!(action, Action::AskLineage { .. })),
        "{:?}",
        decision.actions
    );
    let diverged = stuck.diverged_from("node1");
    assert_eq!(diverged.job(), ("diverged".into(), None));
    let (_, m) = diverged.decide();
    let streams = scene("node2", json!({}), json!({})).with(|scene| scene.m = m);
    assert_eq!(streams.job(), ("following".into(), None));
}

/// A primary has no deadline during a pause, and may learn late that the pause has ended. So time during the pause does
/// not count towards the takeover wait.
#[test]
fn the_takeover_wait_restarts_at_the_end_of_a_pause() {
    let held = json!({
        "v": 1, "epoch": 1, "owner": "node1", "session": "other", "seq": 7, "state": "held",
        "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"],
    });
    let rule = |dynamic: Value, paused_ago: Option<u64>| {
        let scene = scene("node2", dynamic, json!({})).key("record", Some(&held.to_string()));
        let scene = scene.with(|scene| {
            scene.o.dcs.record_seen = Some(RecordSeen {
                modified: Revision(5),
                since: NOW - Duration::from_secs(30),
            });
            scene.m.paused_at = paused_ago.map(|ms| NOW - Duration::from_millis(ms));
        });
        scene.job().0
    };
    assert_eq!(rule(json!({}), None), "race-ask");
    assert_eq!(rule(json!({}), Some(2_000)), "following");
    assert_eq!(rule(json!({}), Some(9_000)), "race-ask");
    // During a pause the lock counts as free, so that an operator can name a candidate. This standby still streams.
    assert_eq!(rule(paused(), Some(0)), "race-unattended");
}

/// etcd has a different system identifier.
fn stranger(dynamic: Value) -> Fixture {
    let held = json!({
        "v": 1, "epoch": 1, "owner": "node1", "session": "life", "seq": 7, "state": "held",
        "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"],
    });
    scene("node1", dynamic, json!({}))
        .key("record", Some(&held.to_string()))
        .key("initialize", Some("7999999999999999999"))
        .with(|scene| {
            scene.o.dcs.held = Some(HeldRecord {
                epoch: Epoch(1),
                sent_at: NOW,
                length: Duration::from_millis(2500),
                modified: Revision(5),
                seq: 7,
                unvouched: false,
            });
        })
}

/// A Patroni member takes a free `/leader`, and would be a second primary.
#[test]
fn a_system_id_mismatch_in_pause_keeps_the_leader_key() {
    let leader = stranger(paused()).key("record", None);
    let (decision, _) = leader.decide();
    assert_eq!(lock_writes(&decision), [] as [&Op; 0]);
    assert!(matches!(decision.standing.goal, LeaseGoal::Leader { .. }));
    assert_eq!(decision.standing.leader_until, None, "nobody is sent here");
    let mut tasks = decision.actions.iter().filter_map(Action::task);
    assert!(!tasks.any(|task| task == Task::Status), "{decision:?}");
    let restarted = leader.with(|scene| {
        scene.o.dcs.session.as_mut().expect("a session").id = LeaseId(9);
    });
    let reattach = Op::put_leased(proto::dcs::Key::Leader, "node1");
    assert_eq!(lock_writes(&restarted.decide().0), [&reattach]);
}

fn lock_writes(decision: &Decision) -> Vec<&Op> {
    let writes = decision.actions.iter().filter_map(|action| match action {
        Action::Write { task, txn } if *task == Task::Lock => Some(&txn.then),
        _ => None,
    });
    writes.flatten().collect()
}

/// If the lock in `/record` were released while the server can write, there would be two primaries after the pause.
#[test]
fn a_system_id_mismatch_in_pause_leaves_the_record_held() {
    let (decision, memory) = stranger(paused()).decide();
    assert_eq!(decision.reason.rule(), "foreign-system");
    let frees = |op: &&Op| match op {
        Op::Put { value, .. } => value.contains("released"),
        _ => true,
    };
    assert!(!lock_writes(&decision).iter().any(frees), "{decision:?}");
    assert_eq!(decision.standing.leader_until, None, "nobody is sent here");
    assert!(memory.stepping_down.is_none());
    // The primary takes the lock again when the identifier is right, and not before.
    let gone = stranger(paused())
        .key("leader", None)
        .with(|scene| scene.o.dcs.held = None);
    let (decision, _) = gone.decide();
    assert_eq!(decision.reason.rule(), "foreign-system");
    assert!(lock_writes(&decision).is_empty());
    let right = gone.key("initialize", Some(&SYSTEM.to_string()));
    assert!(!lock_writes(&right.decide().0).is_empty());
}

#[test]
fn no_agent_leaves_a_primary_without_a_deadline_when_a_pause_has_ended() {
    let exits = |action: &Action| matches!(action, Action::Exit { code: 1, .. });
    let (rule, job) = stranger(json!({})).job();
    assert_eq!(rule, "foreign-system");
    assert!(matches!(job, Some(Job::Stop { .. })), "{job:?}");
    assert!(!stranger(json!({})).decide().0.actions.iter().any(exits));
    let guarded = stranger(json!({})).with(|scene| {
        scene.o.guardian.armed = Some(Armed {
            epoch: Epoch(1),
            deadline: NOW + Duration::from_secs(2),
        });
    });
    assert!(guarded.decide().0.actions.iter().any(exits));
    // Without the lock, no other member waits for the guardian's deadline.
    let free = guarded.key("record", None).key("leader", None);
    assert!(!free.decide().0.actions.iter().any(exits));
    assert!(matches!(free.job().1, Some(Job::Stop { .. })));
}

/// The candidate was changed after the leader had verified that the previous candidate had all its WAL.
#[test]
fn the_candidate_of_a_switchover_in_pause_is_compared_too() {
    let named = |request: &str, position: u64| {
        scene(
            "node2",
            json!({"pause": true, "synchronous_mode": "quorum"}),
            json!({}),
        )
        .key("leader", None)
        .key("failover", Some(request))
        .key(
            "sync",
            Some(r#"{"leader":"node1","sync_standby":"node2,node3","quorum":1}"#),
        )
        .disconnected()
        .with(|scene| {
            scene.remember("free_since", Some(NOW - Duration::from_millis(20)));
            let status = PeerStatus {
                timeline: Some(Timeline(1)),
                position: Lsn(position),
                ..PeerStatus::default()
            };
            for name in ["node1", "node3"] {
                let answer = PeerAnswer {
                    asked_at: NOW,
                    status: (name == "node3").then(|| status.clone()),
                    ..PeerAnswer::default()
                };
                scene.o.peers.insert(name.into(), answer);
            }
        })
        .decide()
        .0
        .reason
        .rule()
    };
    let switchover = r#"{"leader":"node1","member":"node2"}"#;
    assert_eq!(named(switchover, 100), "race-claim");
    assert_eq!(named(switchover, 200), "race-not-best");
    let failover = r#"{"member":"node2"}"#;
    assert_eq!(named(failover, 100), "race-claim");
    assert_eq!(named(failover, 200), "race-not-best");
}

/// A stalled agent may learn of a past pause while it shuts down. Exiting then would leave a primary without a deadline
/// (S2).
#[test]
fn a_pause_does_not_interrupt_a_running_stop() {
    let told = |stopping: bool| {
        let told = scene("node1", paused(), json!({})).with(|scene| {
            scene.o.requests.shutdown = true;
            scene.o.job = stopping.then(|| RunningJob {
                id: JobId(1),
                job: Job::Stop {
                    mode: proto::core::seen::StopMode::Fast,
                    checkpoint_first: false,
                    timeout: None,
                    why: proto::core::seen::StopReason::Shutdown,
                },
                started: NOW,
                phase: "begun".into(),
                cancelled: false,
                ended: None,
            });
        });
        let (decision, _) = told.decide();
        let leaves = |action: &Action| matches!(action, Action::Exit { .. } | Action::Disarm);
        let leaves = decision.actions.iter().any(leaves);
        (decision.reason.rule().to_owned(), leaves)
    };
    assert_eq!(told(true), ("shutdown-stop".into(), false));
    assert_eq!(told(false), ("shutdown-done".into(), true));
}

#[test]
fn in_pause_postgresql_is_stopped_before_its_container_ends() {
    for name in ["node1", "node2"] {
        let stopping = scene(name, paused(), json!({})).with(|scene| {
            scene.o.requests.shutdown = true;
            scene.o.requests.ends_container = true;
        });
        assert!(matches!(stopping.job().1, Some(Job::Stop { .. })));
        assert_eq!(stopping.down().job().0, "shutdown-done");
    }
}

/// If the unresponsive primary were mistaken for a standby, it could write without a deadline while another member
/// leads.
#[test]
fn a_silent_primary_that_cannot_see_etcd_after_a_pause_is_stopped() {
    let silent = |dynamic: Value, role: PgRole| {
        scene("node1", dynamic, json!({})).with(|scene| {
            scene.o.dcs.confirmed = false;
            if let Some(session) = &mut scene.o.dcs.session {
                session.sent_at = NOW - Duration::from_secs(60);
            }
            scene.o.guardian.armed = None;
            scene.o.postgres.sql = Sql::Silent;
            scene.o.postgres.signal_file = role == PgRole::Replica;
            scene.m.role = role.into();
        })
    };
    let (rule, job) = silent(json!({}), PgRole::Primary).job();
    assert_eq!(rule, "lease-spent");
    assert!(
        matches!(&job, Some(Job::Stop { mode, .. }) if *mode == proto::core::seen::StopMode::Immediate),
        "{job:?}"
    );
    let file_laid =
        silent(json!({}), PgRole::Primary).with(|scene| scene.o.postgres.signal_file = true);
    assert_eq!(
        file_laid.job().0,
        "lease-spent",
        "it runs as a primary all the same"
    );
    let stays = ("following-blind".to_owned(), None);
    assert_eq!(silent(paused(), PgRole::Primary).job(), stays);
    assert_eq!(silent(json!({}), PgRole::Replica).job(), stays);
}

/// In pause, node1 runs as the primary of timeline 1, although node2 has led on timeline 2. The lock is free, and node1
/// has last seen it held by `last`.
fn replaced_primary(last: &str) -> Fixture {
    let record = json!({"v": 1, "owner": "node2", "epoch": 3, "state": "released", "seq": 3, "session": "other",
        "members": ["node1", "node2", "node3"], "l_ms": 5000, "w_ms": 5600});
    let history = r#"[[1, 50, "no recovery target specified"]]"#;
    let last = LastLocked {
        leader: Some(last.into()),
        ..LastLocked::default()
    };
    crate::requests::asked("{}", paused())
        .key("leader", None)
        .key("record", Some(&record.to_string()))
        .key("history", Some(history))
        .with(|scene| scene.m.last_locked = Some(last.into()))
}

#[test]
fn a_primary_that_has_missed_its_successor_does_not_take_the_lock_in_pause() {
    assert_eq!(replaced_primary("node1").job().0, "paused-free");
    assert_ne!(replaced_primary("node2").job().0, "paused-free");
}

#[test]
fn a_stopped_primary_that_has_missed_its_successor_is_not_restarted_in_pause() {
    // The successor has reserved its timeline, but has not written `/history`.
    let reserved = r#"{"timeline": 2, "member": "node2", "lsn": 100, "time": ""}"#;
    let scene = replaced_primary("node1")
        .key("history", None)
        .key("timeline", Some(reserved));
    let asked = scene.down().with(requested_restart).with(others_are_silent);
    assert_eq!(asked.job(), ("paused-down".to_owned(), None));
    assert!(asked.decide().1.requests.is_restart_done(9));
}

#[test]
fn a_primary_that_has_never_followed_its_successor_leads_in_pause_only_on_request() {
    let mut scene = replaced_primary("node2");
    let (epoch, native) = (Epoch(2), true);
    scene.o.postgres.wal_epoch = epoch;
    scene.o.postgres.led = Some(proto::core::seen::Led { epoch, native });
    assert_eq!(scene.job().0, "paused-free");
    let named = scene.key("failover", Some(r#"{"member": "node1"}"#));
    assert_eq!(named.job().0, "race-claim");
}

/// Its successor was never promoted. Without the lock, a failover would promote a standby beside it (guarantee S24).
#[test]
fn a_former_leader_on_the_newest_timeline_takes_the_lock_again_in_pause() {
    let rule = |promoted: &str| {
        let history = json!([[
            1,
            50,
            "no recovery target specified",
            "2026-01-01T00:00:00+00:00",
            promoted
        ]]);
        let mut scene = replaced_primary("node1").key("history", Some(&history.to_string()));
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.timeline = Some(Timeline(2));
        }
        scene.o.postgres.wal_epoch = Epoch(2);
        scene.job().0
    };
    assert_eq!(["node1", "node2"].map(rule), ["race-claim"; 2]);
}
