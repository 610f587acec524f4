//! The choice of a standby's upstream, and standby clusters.

use crate::fixture::*;

#[test]
fn nostream_removes_the_upstream_and_an_unknown_leader_address_keeps_it() {
    let (rule, job) = scene("node2", json!({}), json!({"nostream": true})).job();
    assert_eq!(rule, "change-upstream");
    assert!(
        matches!(
            job,
            Some(Job::Follow {
                follow: Upstream::None
            })
        ),
        "{job:?}"
    );
    let unknown = scene("node2", json!({}), json!({})).key("members/node1", None);
    assert_eq!(unknown.job(), ("following".into(), None));
}

#[test]
fn a_cascade_whose_source_is_unknown_follows_the_leader() {
    let to = |tags: Value| match scene("node2", json!({}), tags).job() {
        (_, Some(Job::Follow { follow })) => follow,
        (_, job) => {
            assert_eq!(job, None);
            follows("node1")
        }
    };
    assert_eq!(to(json!({"replicatefrom": "node3"})), follows("node3"));
    assert_eq!(to(json!({"replicatefrom": "node9"})), follows("node1"));
    assert_eq!(to(json!({"replicatefrom": "node2"})), follows("node1"));
}

/// The other standby may be on the leader's timeline of the same number.
#[test]
fn a_timeline_from_a_promotion_by_hand_is_compared_before_it_follows_another_standby() {
    let cascade = |by_hand: Option<Timeline>| {
        let scene = scene("node2", json!({}), json!({"replicatefrom": "node3"}));
        scene.with(|scene| {
            scene.m.by_hand = by_hand;
            scene.o.postgres.wal_epoch = Epoch(1);
            scene.o.postgres.conf.as_mut().expect("given").upstream = Upstream::None;
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.receiver = None;
            }
        })
    };
    assert_eq!(cascade(None).job().0, "change-upstream");
    assert_eq!(
        cascade(Some(Timeline(1))).job(),
        ("check-lineage".into(), None)
    );
}

/// Otherwise both would be shown as streaming, and neither would ever get WAL.
#[test]
fn standbys_that_name_each_other_follow_the_leader() {
    let to = |others: &[(&str, &str)]| {
        let mut scene = scene("node2", json!({}), json!({"replicatefrom": "node3"}));
        for (name, source) in others {
            let (key, record) = member(
                name,
                if *name == "node1" {
                    "primary"
                } else {
                    "replica"
                },
            );
            let mut record: Value = serde_json::from_str(&record).expect("a member");
            record["tags"] = json!({"replicatefrom": source});
            scene = scene.key(&key, Some(&record.to_string()));
        }
        match scene.job() {
            (_, Some(Job::Follow { follow })) => follow,
            other => {
                assert_eq!(other, ("following".into(), None));
                follows("node1")
            }
        }
    };
    assert_eq!(to(&[("node3", "node2")]), follows("node1"));
    assert_eq!(
        to(&[("node3", "node4"), ("node4", "node2")]),
        follows("node1")
    );
    // The leader's own `replicatefrom` is ignored. So is a cycle among other members, which then stream from the
    // leader.
    assert_eq!(
        to(&[("node3", "node1"), ("node1", "node2")]),
        follows("node3")
    );
    assert_eq!(
        to(&[("node3", "node4"), ("node4", "node3")]),
        follows("node3")
    );
}

#[test]
fn a_standby_cluster_begins_as_a_copy_of_the_remote_primary() {
    let mut won = scene("node2", far(), json!({})).down().with(|scene| {
        scene.o.postgres.data_dir = DataDir::Empty;
        scene.o.postgres.control = None;
        scene.m.bootstrap.claimed();
        if let Some(session) = &mut scene.o.dcs.session {
            session.id = LeaseId(1);
        }
        scene.o.outcomes.insert(
            Task::Initialize,
            Outcome {
                at: NOW,
                result: TaskResult::Txn(TxnOutcome::Committed(Revision(5))),
            },
        );
    });
    won.keys = vec![("initialize".into(), String::new())];
    let (rule, job) = won.job();
    assert_eq!(rule, "clone");
    let Some(job) = job else { panic!("a copy") };
    assert!(
        matches!(&job, Job::Clone { source: Some(from), follow, .. } if *from == remote() && *follow == remote()),
        "{job:?}"
    );
    // The keys are written when the clone has finished.
    let made = won.with(|scene| {
        scene.o.postgres.data_dir = DataDir::Initialised;
        scene.o.finished = Some(proto::core::seen::Finished {
            id: JobId(1),
            job,
            at: NOW,
            end: JobEnd::Done,
        });
    });
    let (decision, memory) = made.decide();
    assert_eq!(decision.reason.rule(), "bootstrap-finish");
    assert!(memory.bootstrap.is_made() && !memory.bootstrap.is_making());
}

#[test]
fn members_of_a_standby_cluster_start_without_asking_a_primary() {
    let doubting = |me| {
        scene(me, far(), json!({}))
            .down()
            .with(|scene| scene.remember("rewind", RewindState::Check))
    };
    let (rule, job) = doubting("node2").job();
    assert_eq!(rule, "start-standby");
    assert!(
        matches!(&job, Some(Job::StartStandby { follow, .. }) if *follow == follows("node1")),
        "{job:?}"
    );
    let (rule, job) = doubting("node1").job();
    assert_eq!(rule, "start-standby");
    assert!(
        matches!(&job, Some(Job::StartStandby { follow, .. }) if *follow == remote()),
        "{job:?}"
    );
}

#[test]
fn a_standby_cluster_rewinds_from_the_remote_primary() {
    for me in ["node1", "node2"] {
        let asks = scene(me, far(), json!({})).doubts();
        let (decision, _) = asks.decide();
        let asked = |action: &Action| matches!(action, Action::AskLineage { upstream, .. } if *upstream == remote());
        assert!(decision.actions.iter().any(asked), "{me}: {decision:?}");
        let (rule, job) = asks
            .with(|scene| {
                scene.m.last_locked = Some(std::sync::Arc::new(proto::core::seen::LastLocked {
                    leader: Some("node1".into()),
                    ..Default::default()
                }));
            })
            .diverged_from("remote member")
            .job();
        assert_eq!(rule, "rewind", "{me}");
        assert!(
            matches!(&job, Some(Job::Rewind { source }) if *source == remote()),
            "{me}: {job:?}"
        );
    }
}

#[test]
fn a_primary_whose_cluster_became_a_standby_cluster_stops_and_follows() {
    let primary = scene("node1", far(), json!({})).with(|scene| {
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.in_recovery = false;
            sample.receiver = None;
        }
        scene.o.guardian.armed = Some(Armed {
            epoch: Epoch(0),
            deadline: NOW + Duration::from_secs(29),
        });
        scene.m.role.become_primary();
    });
    let (_, job) = primary.job();
    assert!(
        matches!(
            job,
            Some(Job::Stop {
                why: StopReason::DemoteCluster,
                ..
            })
        ),
        "{job:?}"
    );
}

/// A stopped standby has no end of WAL, and the handover must not fail for that reason.
#[test]
fn a_standby_leader_hands_over_without_an_end_of_wal() {
    let stopped = scene("node1", far(), json!({}))
        .down()
        .key("failover", Some(r#"{"leader":"node1","member":"node2"}"#))
        .with(|scene| {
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
        });
    let (decision, memory) = stopped.decide();
    assert_eq!(decision.reason.rule(), "releasing");
    assert!(memory.stepping_down.is_some());
}

/// After a manual deletion, `/record` may restart below the epoch on disk. Trying to store the lower epoch would cause
/// a busy loop.
#[test]
fn the_epoch_on_disk_does_not_go_back() {
    let notes = |on_disk: u64| {
        let held = json!({
            "v": 1, "epoch": 2, "owner": "node1", "session": "other", "seq": 7, "state": "held",
            "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"],
        });
        let scene = scene("node2", json!({"synchronous_mode": "quorum"}), json!({}));
        let scene = scene.key("record", Some(&held.to_string())).with(|scene| {
            scene.o.postgres.wal_epoch = Epoch(on_disk);
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.receiver = Some(Receiver {
                    status: "streaming".into(),
                    timeline: Some(Timeline(1)),
                    ..Receiver::default()
                });
            }
        });
        let note = |action: &Action| matches!(action, Action::NoteWalEpoch(_));
        scene.decide().0.actions.iter().any(note)
    };
    assert_eq!([1, 2, 4].map(notes), [true, false, false]);
}

/// node2 follows node3, and node1 leads on timeline 2 or is about to.
fn new_leader() -> Fixture {
    scene("node2", json!({"synchronous_mode": "quorum"}), json!({}))
        .with(|scene| scene.o.postgres.conf.get_or_insert_default().upstream = follows("node3"))
        .key("members/node1", Some(&member("node1", "replica").1))
}

fn cut(scene: &mut Fixture) {
    scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
    if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
        sample.receiver = None;
    }
}

fn told(timeline: u32, position: u64) -> impl Fn(&mut Fixture) {
    move |scene| {
        let status = PeerStatus {
            timeline: Some(Timeline(timeline)),
            position: Lsn(position),
            ..PeerStatus::default()
        };
        let answer = PeerAnswer {
            asked_at: NOW,
            status: Some(status),
            ..PeerAnswer::default()
        };
        scene.o.peers.insert("node1".into(), answer);
    }
}

/// A WAL receiver first reports its replay position, which the primary counts as flushed whatever its timeline. So a
/// standby that is ahead of the new leader would acknowledge commits that it does not have
/// (`real_postgres/jobs.rs::a_diverged_standby_acknowledges_what_it_does_not_have`).
#[test]
fn a_standby_connects_only_to_a_leader_that_is_known_to_have_its_wal() {
    let alone = Job::Follow {
        follow: Upstream::None,
    };
    let checks = |scene: Fixture| {
        let (rule, job) = scene.job();
        assert_eq!(rule, "check-lineage");
        job
    };
    // The comparison would miss WAL that still arrives from the old upstream.
    assert_eq!(checks(new_leader()), Some(alone.clone()));
    assert_eq!(checks(new_leader().with(told(1, 500))), Some(alone));

    let uncompared = new_leader().with(cut);
    assert_eq!(checks(uncompared.clone()), None);
    let asks =
        |action: &Action| matches!(action, Action::AskPeers { peers, .. } if peers.len() == 1);
    assert!(uncompared.decide().0.actions.iter().any(asks));
    assert_eq!(checks(uncompared.clone().with(told(1, 99))), None);
    assert_eq!(checks(uncompared.clone().with(told(2, 500))), None);
    let follow = Job::Follow {
        follow: follows("node1"),
    };
    let has_as_much = uncompared.clone().with(told(1, 100));
    assert_eq!(has_as_much.job(), ("change-upstream".into(), Some(follow)));

    // Once the leader is a primary, its timeline history decides.
    let primary = uncompared.key("members/node1", Some(&member("node1", "primary").1));
    let asks = |action: &Action| matches!(action, Action::AskLineage { .. });
    assert!(primary.decide().0.actions.iter().any(asks));
    assert_eq!(checks(primary.clone()), None);
    let (rule, job) = primary.diverged_from("node1").job();
    assert_eq!(rule, "rewind");
    assert!(matches!(job, Some(Job::Rewind { .. })), "{job:?}");
}

/// A restarted agent does not know which upstream was configured before.
#[test]
fn a_restarted_agent_accepts_a_stream_on_the_leaders_timeline() {
    let found = |timeline: u32| {
        let scene = scene("node2", json!({}), json!({}));
        scene.with(|scene| {
            scene.o.postgres.conf = None;
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql
                && let Some(receiver) = &mut sample.receiver
            {
                receiver.timeline = Some(Timeline(timeline));
            }
        })
    };
    let follow = |upstream| Some(Job::Follow { follow: upstream });
    assert_eq!(
        found(1).job(),
        ("change-upstream".into(), follow(follows("node1")))
    );
    assert_eq!(
        found(2).job(),
        ("check-lineage".into(), follow(Upstream::None))
    );
}

/// The end of a crashed server's WAL is known only after it has started.
#[test]
fn a_crashed_primary_starts_without_an_upstream_until_timelines_are_compared() {
    let crashed = scene("node2", json!({}), json!({})).down().with(|scene| {
        scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
        scene.o.postgres.signal_file = false;
        scene.o.postgres.control.as_mut().expect("given").state = ControlState::InProduction;
        scene.o.lineage = Some(Lineage {
            leader: "node1".into(),
            at: NOW,
            own_checkpoint: Default::default(),
            is_primary: true,
            system_id: SystemId(SYSTEM),
            history: TimelineHistory::parse(Timeline(2), "1\t0/5000\twhy\n").expect("a history"),
        });
    });
    let (rule, job) = crashed.job();
    assert_eq!(rule, "start-standby");
    assert!(
        matches!(&job, Some(Job::StartStandby { follow, .. }) if *follow == Upstream::None),
        "{job:?}"
    );
}

/// Only TCP limits a connecting WAL receiver, and keepalives begin after two hours. The agent's limit applies with or
/// without a leader, during a pause, and without etcd.
#[test]
fn a_wal_receiver_does_not_connect_for_ever() {
    let ends = |scene: Fixture, secs: u64| {
        let hanging = scene.with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.receiver = None;
                sample.connecting = Some(Duration::from_secs(secs));
            }
        });
        let end = |action: &Action| matches!(action, Action::EndReceiver(_));
        hanging.decide().0.actions.iter().any(end)
    };
    let standby = || scene("node2", json!({}), json!({}));
    assert!(!ends(standby(), 9));
    assert!(ends(standby(), 10));
    assert!(ends(standby().key("leader", None), 10));
    assert!(ends(scene("node2", paused(), json!({})), 10));
    let blind = standby().with(|scene| scene.o.dcs.confirmed = false);
    assert!(ends(blind, 10));
    let busy = standby().with(|scene| {
        scene.o.job = Some(RunningJob {
            id: JobId(1),
            job: Job::Follow {
                follow: Upstream::None,
            },
            started: NOW,
            phase: "begun".into(),
            cancelled: false,
            ended: None,
        });
    });
    assert!(!ends(busy, 10), "what it is told next may end it");
}

/// Another member may have led while this one was down, so positions from the previous race must not count.
#[test]
fn positions_from_an_earlier_race_do_not_count() {
    let since = |scene: Fixture| {
        let known = scene.with(|scene| {
            scene.remember("free_since", Some(NOW - Duration::from_secs(1)));
            scene.remember("free_of", Some(Revision(4)));
        });
        known.decide().1.race.free_since()
    };
    let released = json!({
        "v": 1, "epoch": 2, "owner": "node1", "session": "other", "seq": 7, "state": "released",
        "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"],
    });
    let scene = || scene("node2", json!({}), json!({}));
    assert_eq!(since(scene().down()), None, "node1 leads");
    let free = || {
        scene()
            .key("leader", None)
            .key("record", Some(&released.to_string()))
    };
    assert_eq!(since(free()), Some(NOW), "another record than that");
    let same = free().with(|scene| {
        scene.remember("free_since", Some(NOW - Duration::from_secs(1)));
        scene.remember("free_of", Some(Revision(5)));
    });
    assert_eq!(same.decide().1.race.free_since(), same.m.race.free_since());
}

/// Without an upstream, as after etcd was emptied, a rewound server would stay in startup for minutes.
#[test]
fn a_rewound_server_is_not_started_without_an_upstream() {
    let rewound = |state: RewindState| {
        scene("node2", json!({}), json!({}))
            .down()
            .key("leader", None)
            .with(|scene| {
                scene.remember("rewind", state);
                scene.m.role.become_replica();
            })
    };
    assert_eq!(
        rewound(RewindState::Done).job(),
        ("wait-source".into(), None)
    );
    assert_eq!(rewound(RewindState::Check).job().0, "start-alone");
    let (_, job) = rewound(RewindState::Done)
        .key("leader", Some("node1"))
        .job();
    assert!(
        matches!(&job, Some(Job::StartStandby { follow, .. }) if *follow == follows("node1")),
        "{job:?}"
    );
}

/// A standby leader writes nothing, so there is no reason to terminate its sessions when the lease expires.
#[test]
fn a_standby_leader_keeps_running_without_etcd() {
    let leads = |seconds: u64| {
        scene("node1", far(), json!({})).with(|scene| {
            scene.o.now = NOW + Duration::from_secs(seconds);
            scene.o.dcs.confirmed = false;
            scene.m.role.become_standby_leader();
            scene.o.guardian.armed = Some(Armed {
                epoch: Epoch(0),
                deadline: NOW + Duration::from_secs(29),
            });
        })
    };
    let stays = ("following-blind".to_owned(), None);
    assert_eq!(leads(25).job(), stays);
    let (decision, _) = leads(25).decide();
    assert!(decision.actions.contains(&Action::Disarm), "{decision:?}");
    assert_eq!(called(&decision), []);
    assert_eq!(leads(40).job(), stays);
    // S2: a server that accepts writes, or is about to, is stopped before its lease expires.
    let promoted = leads(25).with(|scene| {
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.in_recovery = false;
        }
    });
    let told_to = leads(25).with(|scene| scene.m.server.promotion_signalled(7));
    for writes in [promoted, told_to] {
        let (rule, job) = writes.job();
        assert_eq!(rule, "lease-spent");
        assert!(matches!(job, Some(Job::Stop { .. })), "{job:?}");
        assert!(!writes.decide().0.actions.contains(&Action::Disarm));
    }
}
