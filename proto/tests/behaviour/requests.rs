//! What operators ask for is carried out now, refused with the reason, or dropped with a line in the log.

use crate::fixture::*;
use proto::core::seen::StopMode;

/// PostgreSQL is running but rejects connections: `the database system is starting up`.
fn hanging(me: &str) -> Fixture {
    scene(me, json!({}), json!({})).with(|scene| {
        scene.o.postgres.sql = Sql::Rejecting;
        scene.remember("starting_since", Some(NOW - Duration::from_secs(40)));
    })
}

fn copy_request(scene: &mut Fixture) {
    scene.o.requests.reinitialize = Some(RequestedReinit {
        id: 9,
        from_leader: false,
        skip_source_check: false,
    });
}

/// `restore_command` hangs on a dead archive, so only restarting or reinitializing helps.
#[test]
fn a_standby_that_hangs_while_it_starts_is_restarted_or_copied_at_once() {
    assert_eq!(hanging("node2").job(), ("starting".into(), None));
    let (_, job) = hanging("node2").with(copy_request).job();
    assert!(
        matches!(
            job,
            Some(Job::Reinitialize {
                request: Some(9),
                ..
            })
        ),
        "{job:?}"
    );
    let (_, job) = hanging("node2").with(requested_restart).job();
    assert!(
        matches!(
            job,
            Some(Job::Restart {
                request: Some(9),
                ..
            })
        ),
        "{job:?}"
    );
}

/// A restart needs neither etcd nor a leader.
#[test]
fn a_standby_is_restarted_while_etcd_is_away() {
    for hangs in [false, true] {
        let (_, job) = scene("node2", json!({}), json!({}))
            .with(|scene| {
                scene.o.dcs.confirmed = false;
                if hangs {
                    scene.o.postgres.sql = Sql::Rejecting;
                }
            })
            .with(requested_restart)
            .job();
        assert!(matches!(job, Some(Job::Restart { .. })), "{job:?}");
    }
}

/// The agent waits for a start that does not end, for as long as `primary_start_timeout` says.
#[test]
fn a_start_that_hangs_gives_way_to_a_restart() {
    let waits = hanging("node2").with(|scene| {
        scene.o.job = Some(running(
            Job::StartStandby {
                follow: follows("node1"),
                timeout: Duration::from_secs(300),
            },
            NOW - Duration::from_secs(40),
        ));
    });
    let cancels = |scene: &Fixture| {
        let (decision, _) = scene.decide();
        let cancels = |action: &Action| matches!(action, Action::Cancel(_));
        decision.actions.iter().any(cancels)
    };
    assert!(!cancels(&waits));
    assert!(cancels(&waits.with(requested_restart)));
}

fn answers(decision: &Decision) -> Vec<RequestOutcome> {
    let answer = |action: &Action| match action {
        Action::Answer { outcome, .. } => Some(outcome.clone()),
        _ => None,
    };
    decision.actions.iter().filter_map(answer).collect()
}

/// PostgreSQL would fail to start with its current files, so it is not stopped, and the caller gets the reason.
#[test]
fn a_restart_is_refused_if_postgres_would_not_start_again() {
    let refused = scene("node2", json!({}), json!({}))
        .with(requested_restart)
        .with(|scene| {
            scene.o.finished = Some(Finished {
                id: JobId(5),
                job: Job::Restart {
                    timeout: Duration::from_secs(300),
                    request: Some(9),
                    follow: follows("node1"),
                },
                at: NOW,
                end: JobEnd::Failed(Failure::Other("line 3".into())),
            });
        });
    let (decision, memory) = refused.decide();
    assert_eq!(
        answers(&decision),
        [RequestOutcome::Refused("line 3".into())]
    );
    assert!(!memory.starts.last_failed());
}

/// Without a leader there is no source. The request must not run unexpectedly hours later.
#[test]
fn a_reinit_that_cannot_start_now_is_not_run_later() {
    let waits = scene("node2", json!({}), json!({}))
        .key("leader", None)
        .with(copy_request);
    let (decision, memory) = waits.decide();
    assert_eq!(answers(&decision), []);
    let waits_since_now = memory.clone();
    let later = waits.with(|scene| {
        scene.m = memory;
        scene.o.now = NOW + Duration::from_secs(6);
        scene.o.dcs.confirmed_at = scene.o.now;
    });
    let (decision, memory) = later.decide();
    assert!(
        matches!(&answers(&decision)[..], [RequestOutcome::Refused(_)]),
        "{decision:?}"
    );
    let led = scene("node2", json!({}), json!({})).with(copy_request);
    let refused = led.clone().with(|scene| scene.m = memory);
    assert_eq!(refused.job(), ("following".into(), None));
    // An agent that has stalled meanwhile does not run the request late either.
    let thawed = led.with(|scene| {
        scene.m = waits_since_now;
        scene.o.now = NOW + Duration::from_secs(6);
    });
    assert_eq!(thawed.job(), ("following".into(), None));
}

// --- switchover and failover --------------------------------------------------------------------------

/// node1 leads, and node2 has answered.
pub fn asked(request: &str, dynamic: Value) -> Fixture {
    scene("node1", dynamic, json!({}))
        .key("failover", Some(request))
        .with(|scene| {
            if !request.contains("leader") {
                // A failover has had its checkpoint.
                let done = Outcome {
                    at: NOW,
                    result: TaskResult::Done,
                };
                scene.o.outcomes.insert(Task::Checkpoint, done);
            }
            for name in ["node2", "node3"] {
                let status = PeerStatus {
                    position: Lsn(100),
                    timeline: Some(Timeline(1)),
                    ..PeerStatus::default()
                };
                let answer = PeerAnswer {
                    asked_at: NOW + Duration::from_millis(1),
                    status: Some(status),
                    ..PeerAnswer::default()
                };
                scene.o.peers.insert(name.into(), answer);
                if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                    sample.wal_senders.push(WalSender {
                        application_name: name.into(),
                        ..WalSender::default()
                    });
                }
            }
            scene.o.guardian.armed = Some(Armed {
                epoch: Epoch(0),
                deadline: NOW + Duration::from_secs(29),
            });
        })
}

pub const SWITCHOVER: &str = r#"{"leader":"node1","member":"node2"}"#;
pub const FAILOVER: &str = r#"{"member":"node2"}"#;

/// The login may fail because of a password, `pg_hba.conf` or the connection limit. A clean shutdown needs no login.
#[test]
fn a_leader_that_its_agent_cannot_log_in_to_hands_over() {
    for dynamic in [json!({}), paused()] {
        for request in [SWITCHOVER, FAILOVER] {
            let (rule, job) = asked(request, dynamic.clone())
                .with(|scene| scene.o.postgres.sql = Sql::Silent)
                .job();
            assert_eq!(rule, "handover-stop", "{request}");
            let fast = |job: &Job| {
                matches!(
                    job,
                    Job::Stop {
                        mode: StopMode::Fast,
                        ..
                    }
                )
            };
            assert!(job.as_ref().is_some_and(fast), "{job:?}");
        }
    }
}

/// A password that was changed in SQL alone is wrong everywhere: with synchronous commits nobody could be promoted.
#[test]
fn a_synchronous_switchover_needs_a_working_login_on_the_leader() {
    let synchronous = json!({"synchronous_mode": true});
    let rule = |request: &str| {
        let scene = asked(request, synchronous.clone());
        scene
            .with(|scene| scene.o.postgres.sql = Sql::Silent)
            .job()
            .0
    };
    assert_eq!(rule(SWITCHOVER), "handover-refused");
    assert_ne!(rule(FAILOVER), "handover-refused", "whoever insists may");
}

pub fn running(job: Job, started: MonoTime) -> RunningJob {
    RunningJob {
        id: JobId(3),
        job,
        started,
        phase: "starting".into(),
        cancelled: false,
        ended: None,
    }
}

/// Crash recovery may take an hour, and `primary_start_timeout` may allow it.
#[test]
fn a_leader_in_a_long_crash_recovery_is_replaced_by_hand() {
    let recovers = |request: &str, seconds: u64| {
        asked(request, json!({"primary_start_timeout": 3600})).with(|scene| {
            let since = NOW - Duration::from_secs(seconds);
            scene.o.postgres.sql = Sql::Rejecting;
            scene.remember("starting_since", Some(since));
            let job = Job::StartPrimary {
                timeout: Duration::from_secs(3600),
            };
            scene.o.job = Some(running(job, since));
        })
    };
    let at_once = |job: &Job| {
        matches!(
            job,
            Job::Stop {
                mode: StopMode::Immediate,
                ..
            }
        )
    };
    for request in [SWITCHOVER, FAILOVER] {
        let (decision, memory) = recovers(request, 60).decide();
        let cancels = |action: &Action| matches!(action, Action::Cancel(_));
        assert!(decision.actions.iter().any(cancels), "{decision:?}");
        let busy = recovers(request, 60).with(|scene| {
            scene.m = memory;
            scene.o.job = None;
            scene.o.postgres.sql = Sql::Silent;
        });
        assert!(busy.job().1.as_ref().is_some_and(at_once), "{request}");
        let (rule, job) = recovers(request, 60).with(|scene| scene.o.job = None).job();
        assert_eq!(rule, "handover-stop");
        assert!(job.as_ref().is_some_and(at_once), "{job:?}");
        // A short recovery is awaited, because then no commit is lost.
        let (decision, _) = recovers(request, 1).decide();
        assert_eq!(decision.reason.rule(), "job-running");
    }
}

// --- a stop with an archiver that is behind -----------------------------------------------------------

/// node1 is stopping: its shutdown checkpoint is written, and its archiver is still running.
fn archiving(why: StopReason, position: u64) -> Fixture {
    asked(SWITCHOVER, json!({})).with(|scene| {
        scene.o.postgres.sql = Sql::Rejecting;
        let stop = Job::Stop {
            mode: StopMode::Fast,
            checkpoint_first: true,
            timeout: None,
            why,
        };
        scene.o.job = Some(RunningJob {
            phase: "stopping".into(),
            ended: Some((Timeline(1), Lsn(150))),
            ..running(stop, NOW)
        });
        for answer in scene.o.peers.values_mut() {
            if let Some(status) = &mut answer.status {
                status.position = Lsn(position);
            }
        }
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

fn lets_go(decision: &Decision) -> bool {
    let lets_go = |action: &Action| {
        matches!(action, Action::Write { task: Task::Lock, txn }
            if txn.then.iter().any(|op| matches!(op, Op::Delete(proto::dcs::Key::Leader))))
    };
    decision.actions.iter().any(lets_go)
}

/// Waiting for the archiver's backlog could leave the cluster without a primary for hours.
#[test]
fn the_lock_is_released_without_waiting_for_the_archiver() {
    for (position, gone) in [(149, false), (150, true)] {
        let (decision, _) = archiving(StopReason::Switchover, position).decide();
        assert_eq!(lets_go(&decision), gone, "{decision:?}");
        let told = archiving(StopReason::Shutdown, position).with(|scene| {
            scene.m.handover = None;
            scene.o.requests.shutdown = true;
        });
        let (decision, _) = told.decide();
        assert_eq!(lets_go(&decision), gone, "{decision:?}");
    }
}

/// The guardian would kill the archiver at the deadline, and what it had not archived would be missing for ever.
#[test]
fn the_guardian_is_disarmed_for_an_archiver_that_outlasts_the_lock() {
    let disarms = |scene: &Fixture| {
        let (decision, _) = scene.decide();
        decision.actions.contains(&Action::Disarm)
    };
    let holds = archiving(StopReason::Switchover, 149);
    assert!(!disarms(&holds), "it is the leader's still");
    let gone = holds.key("leader", Some("node2"));
    assert!(disarms(&gone));
    let writes = gone.with(|scene| {
        if let Some(job) = &mut scene.o.job {
            job.ended = None;
        }
    });
    assert!(!disarms(&writes), "its sessions may not have ended yet");
}

#[test]
fn no_clients_are_routed_to_a_stopping_leader() {
    let until = |phase: &str| {
        let stops = archiving(StopReason::Switchover, 149).with(|scene| {
            if let Some(job) = &mut scene.o.job {
                (job.ended, job.phase) = (None, phase.into());
            }
        });
        stops.decide().0.standing.leader_until
    };
    assert!(until("checkpoint").is_some(), "it serves still");
    assert_eq!(until("stopping"), None);
    assert_eq!(until("stopping immediately"), None);
}

/// The candidate does not get the end of WAL. The old leader does not wait for its archiver before it restarts as the
/// primary.
#[test]
fn without_a_successor_the_leader_terminates_its_archiver_and_restarts() {
    let waits = archiving(StopReason::Switchover, 149);
    let (_, memory) = waits.decide();
    let late = waits.with(|scene| {
        scene.m = memory;
        scene.o.now = NOW + Duration::from_secs(5);
    });
    let (decision, memory) = late.decide();
    assert_eq!(decision.reason.rule(), "handover-back");
    assert!(decision.actions.contains(&Action::Cancel(JobId(3))));
    let (rule, job) = late
        .key("failover", Some("{}"))
        .with(|scene| {
            scene.m = memory;
            scene.o.job = None;
        })
        .job();
    assert_eq!(rule, "handover-back");
    let quits = |job: &Job| {
        matches!(
            job,
            Job::Stop {
                mode: StopMode::Immediate,
                ..
            }
        )
    };
    assert!(job.as_ref().is_some_and(quits), "{job:?}");
}

/// The timeout also applies to asynchronous clusters.
#[test]
fn primary_stop_timeout_bounds_the_stop_of_an_agent() {
    for (seconds, limit) in [(0, None), (20, Some(Duration::from_secs(20)))] {
        let told =
            scene("node1", json!({"primary_stop_timeout": seconds}), json!({})).with(|scene| {
                (scene.o.requests.shutdown, scene.o.requests.urgency) = (true, Urgency::Now)
            });
        let Some(Job::Stop { timeout, .. }) = told.job().1 else {
            panic!("no stop");
        };
        assert_eq!(timeout, limit);
    }
}

#[test]
fn a_stopping_agent_waits_for_its_first_check_of_postgres_but_not_for_ever() {
    let rule = |has_checked: bool| {
        let stops = scene("node2", json!({}), json!({})).with(|scene| {
            scene.o.requests.shutdown = true;
            // A check on a disk that hangs ends without finding the process.
            scene.o.postgres = Default::default();
            if has_checked {
                scene.o.postgres.sql_at = NOW;
            }
            scene.m.began = Some(NOW - Duration::from_secs(60));
        });
        stops.decide().0.reason
    };
    assert_eq!(rule(false), proto::core::Reason::NotLookedYet);
    assert_eq!(rule(true), proto::core::Reason::ShutdownDone);
}

/// The leader's own writes enter its view ahead of the watch, so a new request may be older than that view.
#[test]
fn only_a_revision_that_has_gone_back_shows_a_request_from_a_backup() {
    let is_refused = |before: Option<i64>| {
        let scene = asked(SWITCHOVER, json!({})).with(|scene| {
            let known = &mut scene.m.leader_request;
            known.note_read(Revision(before.unwrap_or(0)), None, false);
            if before.is_none() {
                known.keys_lost();
            }
        });
        let refusal = scene.decide().1.leader_request.refused().cloned();
        refusal.is_some_and(|refusal| refusal.why.contains("backup"))
    };
    let revision = asked(SWITCHOVER, json!({}))
        .seen()
        .dcs
        .view
        .expect("given")
        .revision;
    assert!(!is_refused(Some(revision.0)));
    assert!(is_refused(Some(revision.0 + 1)) && is_refused(None));
}

/// Nothing shows that the candidate has the last commits.
#[test]
fn a_switchover_that_the_leader_has_not_completed_ends_in_an_election() {
    let rule = |state: &str| {
        let record = json!({"v": 1, "epoch": 1, "owner": "node1", "session": "other", "seq": 7, "state": state,
            "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"]});
        let free = scene("node2", json!({}), json!({}))
            .key(
                "failover",
                Some(r#"{"leader": "node1", "member": "node2"}"#),
            )
            .key("record", Some(&record.to_string()))
            .key("leader", None);
        let free = free.with(|scene| {
            let (modified, since) = (Revision(5), NOW - Duration::from_secs(60));
            scene.o.dcs.record_seen = Some(RecordSeen { modified, since });
        });
        free.job().0
    };
    assert_eq!(rule("released"), "race-candidate");
    assert_eq!(rule("held"), "race-ask");
}

// --- requests that cannot be started ---

/// The leader's restart takes minutes, and the caller's request would time out long before it ends.
#[test]
fn a_switchover_that_cannot_be_begun_is_refused_with_the_reason() {
    let restarts = asked(SWITCHOVER, json!({})).with(|scene| {
        let job = Job::Restart {
            timeout: Duration::from_secs(300),
            request: None,
            follow: Upstream::None,
        };
        scene.o.job = Some(running(job, NOW));
    });
    let clears = |decision: &Decision| {
        decision.actions.iter().any(|action| {
            matches!(action, Action::Write { task: Task::Failover, txn }
                if txn.then == [Op::put(proto::dcs::Key::Failover, "{}")])
        })
    };
    let (decision, memory) = restarts.decide();
    assert!(!clears(&decision));
    let later = restarts.with(|scene| {
        scene.m = memory;
        scene.o.now = NOW + Duration::from_secs(11);
    });
    let (decision, memory) = later.decide();
    assert!(clears(&decision), "{decision:?}");
    let refused = memory.leader_request.refused().expect("a reason");
    assert_eq!(refused.why, "restart is in progress");
    // The watch has not shown yet that the request is removed, and PostgreSQL is up again.
    let up = later.with(|scene| {
        scene
            .m
            .leader_request
            .refuse(refused.request, refused.why.clone());
        scene.o.job = None;
    });
    assert_eq!(up.job().1, None);
}

// --- scripts that move an address with the primary ----------------------------------------------------

/// A bad parameter in `postgresql.auto.conf` keeps PostgreSQL down. Callbacks must move the address before another
/// member takes over.
#[test]
fn a_leader_that_fails_to_start_is_reported_to_callbacks_as_demoted() {
    let down = |change: fn(&mut Fixture)| scene("node1", json!({}), json!({})).down().with(change);
    let demoted = [("on_role_change", "demoted")];
    let gives_up = down(|scene| scene.remember("failed_starts", 3));
    let (decision, memory) = gives_up.decide();
    assert_eq!(decision.reason.rule(), "release-start");
    assert_eq!(called(&decision), demoted);
    let again = gives_up.with(|scene| scene.m = memory);
    assert_eq!(called(&again.decide().0), [], "once");
    let deposed = down(|_| {}).key("leader", Some("node2"));
    assert_eq!(called(&deposed.decide().0), demoted);
}

/// Like Patroni, report the previous role, except after a handover, when another member may already lead.
#[test]
fn on_stop_receives_the_role_of_the_stopped_primary() {
    for (why, role) in [
        (StopReason::Shutdown, "primary"),
        (StopReason::LostLock, "primary"),
        (StopReason::Switchover, "demoted"),
    ] {
        let stopped = archiving(why, 150).down().with(|scene| {
            let running = scene.o.job.take().expect("a job");
            scene.o.finished = Some(Finished {
                id: running.id,
                job: running.job,
                at: NOW,
                end: JobEnd::Stopped { shutdown: None },
            });
        });
        let (decision, _) = stopped.decide();
        assert_eq!(called(&decision).first(), Some(&("on_stop", role)));
    }
}

/// The other cluster may replicate from the archive alone, so archiving must finish. The lock is kept meanwhile.
#[test]
fn demotion_to_a_standby_cluster_has_no_stop_timeout() {
    let demoted = scene("node1", far(), json!({})).with(|scene| {
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.in_recovery = false;
        }
    });
    let (_, job) = demoted.job();
    let Some(Job::Stop {
        timeout: None, why, ..
    }) = job
    else {
        panic!("{job:?}");
    };
    assert_eq!(why, StopReason::DemoteCluster);
}

/// Only a candidate of the leader's own choice is replaced if it does not catch up.
#[test]
fn a_choice_that_changes_while_it_is_written_remains_the_leaders_own() {
    let mut scene = asked(r#"{"leader":"node1"}"#, json!({}));
    scene.m = scene.decide().1;
    let chosen = scene
        .o
        .peers
        .get_mut(&proto::ids::MemberName::from("node2"));
    chosen
        .and_then(|answer| answer.status.as_mut())
        .expect("a response")
        .position = Lsn(99);
    scene.m = scene.decide().1;
    // The first write arrives, with another revision.
    scene.m.handover.as_mut().expect("a handover").request = Revision(4);
    let (_, memory) = scene.key("failover", Some(SWITCHOVER)).decide();
    assert!(memory.handover.expect("a handover").may_choose_again);
}
