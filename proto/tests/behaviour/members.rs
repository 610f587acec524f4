//! One member alone: starts, restarts, promotions that fail.

use crate::fixture::*;

/// This matters in a cluster of one member, where no other member could bootstrap instead.
#[test]
fn a_bootstrap_that_was_killed_is_begun_again() {
    let left = |what: &str| {
        let mut left = scene("node2", json!({}), json!({})).down();
        left.keys.clear();
        left.m = Memory {
            began: Some(MonoTime(0)),
            ..Memory::default()
        };
        left.o.postgres.control = None;
        left.o.postgres.data_dir = DataDir::Unfinished(what.into());
        left.job().0
    };
    assert_eq!(left("bootstrap of garden"), "bootstrap-race");
    let mut runs = scene("node2", json!({}), json!({}));
    runs.o.postgres.data_dir = DataDir::Unfinished("bootstrap of garden".into());
    assert!(matches!(runs.job().1, Some(Job::Stop { .. })), "its server");
    assert_eq!(left("rewind"), "left-alone", "this may be the last copy");
}

#[test]
fn an_already_running_server_calls_on_start_once() {
    let fresh = scene("node2", json!({}), json!({})).with(|scene| {
        scene.m.server.defer_callback();
        scene.m.role = Role::default();
    });
    let (decision, memory) = fresh.decide();
    let started = |action: &Action| matches!(action, Action::Callback { event, role } if event == "on_start" && role == "replica");
    assert!(decision.actions.iter().any(started), "{decision:?}");
    let again = fresh.with(|scene| scene.m = memory);
    let (decision, _) = again.decide();
    assert!(!decision.actions.iter().any(started), "{decision:?}");
}

#[test]
fn a_member_with_an_unusable_required_watchdog_is_no_candidate() {
    let free = scene("node2", json!({}), json!({}))
        .key("leader", None)
        .with(|scene| scene.o.watchdog_failed = true);
    assert_eq!(free.job().0, "race-not-allowed");
}

#[test]
fn a_standby_that_rejects_its_agent_is_no_candidate() {
    let reason = |locked_out: bool| {
        let mut free = scene("node2", json!({}), json!({})).key("leader", None);
        if let Sql::Sample(sample) = &mut free.o.postgres.sql {
            (sample.closed, sample.locked_out) = (true, locked_out);
        }
        free.job().0
    };
    assert_eq!(reason(true), "race-not-allowed");
    assert_ne!(reason(false), "race-not-allowed");
}

/// The conditions are evaluated at the scheduled time.
#[test]
fn a_scheduled_restart_keeps_its_conditions() {
    let outcome =
        |role: Option<&str>, below: Option<u32>, pending: bool, late_ms: i64, start: &str| {
            let due = scene("node2", json!({}), json!({})).with(|scene| {
                scene.o.requests.scheduled_restart = Some(ScheduledRestart {
                    schedule: "then".into(),
                    at: WallTime(scene.o.wall.0 - late_ms),
                    postmaster_start_time: Some(start.into()),
                    role: role.map(str::to_owned),
                    below_version: below,
                    timeout: None,
                    restart_pending: pending,
                    raw: Map::new(),
                });
            });
            due.job().0
        };
    assert_eq!(outcome(None, None, false, 10, "then"), "restart");
    assert_eq!(
        outcome(Some("replica"), Some(160_000), false, 10, "then"),
        "restart"
    );
    for kept_out in [
        outcome(Some("primary"), None, false, 10, "then"),
        outcome(None, Some(150_000), false, 10, "then"),
        outcome(None, None, true, 10, "then"),
        outcome(None, None, false, 60_000, "then"),
        outcome(None, None, false, 10, "restarted since"),
        outcome(None, None, false, -5_000, "then"),
    ] {
        assert_eq!(kept_out, "following");
    }
}

/// The lease is about to expire, so PostgreSQL would be started and stopped repeatedly (L10).
#[test]
fn a_leader_that_has_almost_no_lease_left_starts_nothing() {
    let at = |seconds: u64| {
        let crashed = scene("node1", json!({}), json!({})).down().with(|scene| {
            scene.o.now = NOW + Duration::from_secs(seconds);
            scene.o.dcs.confirmed = false;
            scene.m.role.become_replica();
        });
        let (decision, _) = crashed.decide();
        (crashed.job(), decision.wake_at.since(crashed.o.now))
    };
    let ((rule, job), _) = at(10);
    assert_eq!(rule, "start-for-promotion");
    assert!(matches!(job, Some(Job::StartStandby { .. })), "{job:?}");
    let ((rule, job), wake) = at(25);
    assert_eq!((rule.as_str(), job), ("lease-spent", None));
    assert!(
        wake < Duration::from_secs(5),
        "it looks again when the lease is over: {wake:?}"
    );
}

/// The deadline has passed, but etcd still has the lease. Rewriting `/leader` would loop until the next keepalive is
/// answered (L10).
#[test]
fn a_leader_key_on_our_session_is_not_rewritten() {
    let over = |session: i64| {
        let over = scene("node1", json!({}), json!({})).down().with(|scene| {
            scene.o.now = NOW + Duration::from_secs(40);
            (scene.o.dcs.confirmed_at, scene.o.postgres.sql_at) = (scene.o.now, scene.o.now);
            scene.o.dcs.session.as_mut().expect("given").id = LeaseId(session);
        });
        let (decision, _) = over.decide();
        let writes = |action: &Action| {
            matches!(
                action,
                Action::Write {
                    task: Task::Lock,
                    ..
                }
            )
        };
        let writes = decision.actions.iter().any(writes);
        (decision.reason.rule().to_owned(), writes)
    };
    assert_eq!(over(1), ("inherit".into(), false));
    assert_eq!(over(7), ("inherit".into(), true), "an earlier life's");
}

/// With a full disk, each start as a standby succeeds and each promotion fails. If a start reset the count of failed
/// promotions, the member would keep the lock for minutes (L10).
#[test]
fn a_leader_whose_promotions_fail_after_each_start_steps_aside() {
    let leader = scene("node1", json!({}), json!({})).with(|scene| {
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.in_recovery = true;
        }
        scene.o.postgres.signal_file = true;
        scene.m.role.become_replica();
    });
    let ended = leader.clone().down();
    let mut id = 0;
    let mut now = NOW;
    let mut memory = leader.m.clone();
    let mut after = |scene: &Fixture, job: Job, end: JobEnd| {
        id += 1;
        // Longer than any pause before the next attempt.
        now = now + Duration::from_secs(20);
        let mut scene = scene.clone();
        scene.m = memory.clone();
        scene.o.now = now;
        (scene.o.dcs.confirmed_at, scene.o.postgres.sql_at) = (now, now);
        if let Some(session) = &mut scene.o.dcs.session {
            session.sent_at = now;
        }
        scene.o.finished = Some(proto::core::seen::Finished {
            id: JobId(id),
            job,
            at: now,
            end,
        });
        let (decision, after) = scene.decide();
        memory = after;
        decision.reason.rule().to_owned()
    };
    let mut rules = Vec::new();
    for _ in 0..3 {
        let promote = Job::Promote {
            epoch: Epoch(1),
            above: Timeline(1),
            advance_past: None,
        };
        let failed = JobEnd::Failed(proto::core::seen::Failure::Other("it ended".into()));
        rules.push(after(&ended, promote, failed));
        let start = Job::StartStandby {
            follow: Upstream::None,
            timeout: Duration::from_secs(60),
        };
        rules.push(after(&leader, start, JobEnd::Done));
    }
    let released: Vec<_> = rules.iter().map(|rule| rule == "release-start").collect();
    assert_eq!(
        released,
        [false, false, false, false, false, true],
        "{rules:?}"
    );
}

/// An expired member key must not switch the lock back to `/leader`, which is lost with the etcd lease.
#[test]
fn a_leader_without_a_key_of_its_own_goes_on_leading_by_the_record() {
    let compatible = |ours: bool, theirs: bool| {
        let capable = json!({"protocol": proto::core::PROTOCOL, "record": true, "fence": true});
        let held = json!({
            "v": 1, "epoch": 1, "owner": "node1", "session": "life", "seq": 7, "state": "held",
            "l_ms": 2500, "w_ms": 2900, "members": ["node1", "node2", "node3"],
        });
        let scene = scene("node1", json!({}), json!({})).key("record", Some(&held.to_string()));
        let scene = scene.with(|scene| {
            for (key, value) in &mut scene.keys {
                if key.starts_with("members/") && (theirs || key != "members/node2") {
                    let mut member = object(serde_json::from_str(value).expect("a member"));
                    member.insert("garden".into(), capable.clone());
                    *value = Value::Object(member).to_string();
                }
            }
            scene.keys.retain(|(key, _)| ours || key != "members/node1");
            scene.o.dcs.held = Some(HeldRecord {
                epoch: Epoch(1),
                sent_at: NOW,
                length: Duration::from_millis(2500),
                modified: Revision(5),
                seq: 7,
                unvouched: false,
            });
        });
        let switches = |action: &Action| match action {
            Action::Write { txn, .. } => txn.then.iter().any(|op| match op {
                Op::Put { value, .. } => value.contains("\"state\":\"compatible\""),
                Op::Delete(_) => false,
            }),
            _ => false,
        };
        scene.decide().0.actions.iter().any(switches)
    };
    assert!(!compatible(true, true));
    assert!(!compatible(false, true), "nobody else is a Patroni");
    assert!(compatible(true, false), "node2 is one");
}

#[test]
fn a_member_publishes_its_site() {
    let (decision, _) = scene("node2", json!({}), json!({}))
        .with(|scene| scene.s.site = Some("west".into()))
        .decide();
    let published = decision.actions.iter().find_map(|action| match action {
        Action::Write {
            task: Task::Member,
            txn,
        } => txn.then.first(),
        _ => None,
    });
    let Some(Op::Put { value, .. }) = published else {
        panic!("{decision:?}");
    };
    assert!(value.contains(r#""site":"west""#), "{value}");
}

/// After all members have failed, the leader may never return. A standby that waited to compare timelines with it could
/// not take over.
#[test]
fn a_stopped_standby_does_not_wait_for_a_leader_that_is_gone() {
    let comes_back = |state: ControlState| {
        let stopped = scene("node2", json!({}), json!({})).down().with(|scene| {
            scene.remember("rewind", RewindState::Check);
            if let Some(control) = &mut scene.o.postgres.control {
                control.state = state;
            }
        });
        let (decision, memory) = stopped.decide();
        assert_eq!(decision.reason.rule(), "check-lineage", "{state:?}");
        let later = stopped.with(|scene| {
            scene.m = memory;
            scene.o.now = NOW + Duration::from_secs(1);
            scene.o.dcs.confirmed_at = scene.o.now;
        });
        later.job()
    };
    let (rule, job) = comes_back(ControlState::InArchiveRecovery);
    assert_eq!(rule, "start-standby");
    let alone = |job: &Job| matches!(job, Job::StartStandby { follow, .. } if !follow.streams());
    assert!(job.as_ref().is_some_and(alone), "{job:?}");
    // A crashed primary waits, because it usually needs a rewind.
    let crashed = comes_back(ControlState::InProduction);
    assert_eq!(crashed, ("check-lineage".into(), None));
}

/// The certificate of the new leader cannot be verified, or the password is wrong. Like Patroni, the agent runs the old
/// primary as a standby without a stream.
#[test]
fn an_old_primary_that_cannot_log_in_to_the_leader_runs_without_a_stream() {
    let returns = |history: &str, result: TaskResult| {
        let crashed = scene("node2", json!({}), json!({}))
            .down()
            .key("history", Some(history))
            .with(|scene| {
                scene.remember("rewind", RewindState::Check);
                let control = scene.o.postgres.control.as_mut().expect("given");
                control.state = ControlState::InProduction;
                control.checkpoint = Lsn(50);
                let outcome = Outcome { at: NOW, result };
                scene.o.outcomes.insert(Task::Lineage, outcome);
            });
        let (decision, memory) = crashed.decide();
        let later = crashed.with(|scene| {
            scene.m = memory;
            scene.o.now = NOW + Duration::from_secs(10);
            scene.o.dcs.confirmed_at = scene.o.now;
        });
        (decision.reason, later)
    };
    let refused = || TaskResult::Refused("invalid peer certificate".into());
    let (reason, later) = returns(r#"[[1,80,"why","then","node1"]]"#, refused());
    let told =
        "not streaming, because this member cannot log in to node1: invalid peer certificate";
    assert_eq!(
        (reason.rule(), reason.to_string().as_str()),
        ("wait-login", told)
    );
    let (rule, job) = later.job();
    assert_eq!(rule, "start-standby");
    let alone = |job: &Job| matches!(job, Job::StartStandby { follow, .. } if !follow.streams());
    assert!(job.as_ref().is_some_and(alone), "{job:?}");
    // The running standby still reports why it does not stream.
    let runs = scene("node2", json!({}), json!({})).doubts().with(|scene| {
        scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
        scene.o.outcomes = later.o.outcomes.clone();
    });
    assert_eq!(runs.job(), ("wait-login".into(), None));

    // `/history` shows that its WAL has diverged, so pg_rewind must run first.
    let (reason, later) = returns(r#"[[1,40,"why","then","node1"]]"#, refused());
    let told = reason.to_string();
    assert!(
        told.contains("ended at 0/28") && told.contains("peer certificate"),
        "{told}"
    );
    assert_eq!(later.job(), ("diverged".into(), None));

    // An unreachable leader does not count as a refused login.
    let silent = TaskResult::Failed("no answer".into());
    let (_, later) = returns("[]", silent);
    assert_eq!(later.job(), ("check-lineage".into(), None));
}

#[test]
fn a_new_leader_wakes_only_the_patroni_members_that_stream_from_it() {
    let ours = json!({"garden": {"protocol": 1, "record": true, "fence": true}});
    let tagged = |tags: Value| json!({"tags": tags});
    let mut view = ClusterView::default();
    for (name, mut record) in [
        ("leader", json!({})),
        ("plain", json!({})),
        ("ours", ours),
        ("archive", tagged(json!({"nostream": true}))),
        ("cascading", tagged(json!({"replicatefrom": "plain"}))),
        ("orphan", tagged(json!({"replicatefrom": "gone"}))),
    ] {
        record["api_url"] = name.into();
        let entry = proto::dcs::MemberEntry {
            record: proto::dcs::MemberRecord::parse(&record.to_string()).expect("a member"),
            lease: LeaseId(1),
            modified: Revision(1),
        };
        view.members.insert(name.into(), entry);
    }
    let leader = "leader".into();
    let woken = proto::core::judge::cascade::patroni_followers(&view, &leader);
    assert_eq!(Vec::from_iter(woken), ["orphan", "plain"]);
}
