//! The bootstrap of a cluster, from the claim on `/initialize` until its keys are published.

use crate::fixture::*;

/// A member that has just bootstrapped the cluster and holds `/initialize`.
fn made(dynamic: Value) -> Fixture {
    let mut made = scene("node1", dynamic, json!({}));
    made.keys = vec![("initialize".into(), String::new())];
    made.m.bootstrap.created();
    made
}

fn orders(scene: &Fixture) -> (Option<Armed>, bool) {
    let (decision, _) = scene.decide();
    let armed = decision.actions.iter().find_map(|action| match action {
        Action::Arm { epoch, deadline } => Some(Armed {
            epoch: *epoch,
            deadline: *deadline,
        }),
        _ => None,
    });
    let written = |action: &Action| {
        matches!(
            action,
            Action::Write {
                task: Task::Lock,
                ..
            }
        )
    };
    (armed, decision.actions.iter().any(written))
}

/// S2: if the keys are committed and the response is lost, the server must not run without a deadline.
#[test]
fn a_new_cluster_is_published_only_after_the_guardian_is_armed() {
    let made_now = made(json!({}));
    let deadline = NOW + Duration::from_secs(29);
    let armed = Armed {
        epoch: Epoch(0),
        deadline,
    };
    assert_eq!(orders(&made_now), (Some(armed), false));
    let confirmed = made_now.clone().with(|scene| {
        scene.o.guardian.armed = Some(armed);
    });
    assert_eq!(orders(&confirmed), (None, true));
    // S7: the bootstrap marker is removed first, or a restarted agent could discard a published cluster.
    let marked = confirmed.clone().with(|scene| {
        scene.o.postgres.data_dir = DataDir::Unfinished("bootstrap of garden".into());
        scene.o.postgres.control = None;
    });
    assert_eq!(orders(&marked), (None, false));
    assert!(marked.decide().0.actions.contains(&Action::ClearMark));
    // Any attempt may have committed, so a retry does not extend the deadline.
    let renewed = confirmed.with(|scene| {
        scene.o.now = NOW + Duration::from_secs(9);
        if let Some(session) = &mut scene.o.dcs.session {
            session.sent_at = scene.o.now;
        }
    });
    assert_eq!(orders(&renewed), (None, true));
    // The etcd lease was renewed so long ago that it is about to expire.
    let spent = made_now.with(|scene| scene.o.now = NOW + Duration::from_secs(28));
    assert_eq!(orders(&spent), (None, false));
    assert_eq!(orders(&made(paused())), (None, true), "S13");
    // Another member is bootstrapping the cluster.
    let other = made(json!({})).with(|scene| {
        if let Some(session) = &mut scene.o.dcs.session {
            session.id = LeaseId(7);
        }
    });
    assert_eq!(orders(&other), (None, false));
}

/// If the agent simply exited, its server would keep running unmanaged.
#[test]
fn our_bootstrap_is_moved_aside_if_another_member_was_first() {
    let overtaken = made(json!({}))
        .key("initialize", Some("7000000000000000001"))
        .key("leader", Some("node2"));
    let (rule, job) = overtaken.job();
    assert_eq!(rule, "bootstrap-failed");
    let system = SystemId(SYSTEM);
    let set_aside = Job::SetAside {
        system: Some(system),
    };
    assert_eq!(job, Some(set_aside.clone()));
    let marked = overtaken.clone().with(|scene| {
        scene.o.postgres.data_dir = DataDir::Unfinished("bootstrap of garden".into());
        scene.o.postgres.control = None;
    });
    assert_eq!(marked.job().1, Some(Job::SetAside { system: None }));
    let aside = overtaken.clone().down().with(|scene| {
        let (name, record) = member("node2", "primary");
        scene.keys.push((name, record));
        scene.o.postgres.data_dir = DataDir::Empty;
        scene.o.postgres.control = None;
        scene.o.finished = Some(Finished {
            id: JobId(1),
            job: set_aside,
            at: NOW,
            end: JobEnd::Done,
        });
    });
    assert_eq!(aside.job().0, "clone");
    // The directory is moved only once it is known to belong to a different cluster.
    let unknown = overtaken.clone().key("initialize", None);
    assert!(
        matches!(unknown.job().1, Some(Job::Stop { .. })),
        "{unknown:?}"
    );
    assert_eq!(unknown.down().job().1, None);
    // The cluster is ours: our write was committed, and another member leads it by now.
    let ours = overtaken.key("initialize", Some(&SYSTEM.to_string()));
    let (decision, memory) = ours.decide();
    assert_eq!(decision.reason.rule(), "bootstrap-finish");
    assert!(!memory.bootstrap.is_made());
}

/// S7: if the directory cannot be moved, PostgreSQL is killed and the data stays in place.
#[test]
fn postgres_is_fenced_if_a_bootstrap_cannot_be_moved_aside() {
    let failed = made(json!({})).with(|scene| {
        scene.o.finished = Some(Finished {
            id: JobId(1),
            job: Job::SetAside { system: None },
            at: NOW,
            end: JobEnd::Failed(Failure::Other("no room".into())),
        });
    });
    let (decision, _) = failed.decide();
    assert!(decision.actions.contains(&Action::Fence));
    let ends = |action: &Action| matches!(action, Action::Exit { code: 1, .. });
    assert!(decision.actions.iter().any(ends));
}

/// Otherwise the next start would wait until the claim's lease has expired. No second bootstrap may begin meanwhile.
#[test]
fn a_bootstrap_that_fails_gives_its_claim_back_before_the_agent_ends() {
    let failed = made(json!({})).down().with(|scene| {
        scene.o.postgres.data_dir = DataDir::Empty;
        scene.o.postgres.control = None;
        scene.m.bootstrap = Bootstrap::default();
        scene.m.bootstrap.claimed();
        scene.o.finished = Some(Finished {
            id: JobId(1),
            job: Job::Bootstrap,
            at: NOW,
            end: JobEnd::Failed(Failure::Other("no backup".into())),
        });
    });
    let ends = |action: &Action| matches!(action, Action::Exit { code: 1, .. });
    let gives_back = |action: &Action| {
        matches!(action, Action::Write { task: Task::Initialize, txn }
            if txn.then == [Op::Delete(proto::dcs::Key::Initialize)])
    };
    assert_eq!(failed.job(), ("bootstrap-failed".into(), None));
    let (decision, memory) = failed.decide();
    assert!(decision.actions.iter().any(gives_back), "{decision:?}");
    assert!(!decision.actions.iter().any(ends), "{decision:?}");
    let after = |seconds: u64, result: Option<TaskResult>| {
        let later = failed.clone().with(|scene| {
            scene.m = memory.clone();
            scene.o.now = NOW + Duration::from_secs(seconds);
            let at = scene.o.now;
            let outcome = result.map(|result| (Task::Initialize, Outcome { at, result }));
            scene.o.outcomes.extend(outcome);
        });
        assert_eq!(later.job().1, None);
        later.decide().0.actions.iter().any(ends)
    };
    assert!(after(
        1,
        Some(TaskResult::Txn(TxnOutcome::Committed(Revision(6))))
    ));
    let unknown = || Some(TaskResult::Txn(TxnOutcome::Unknown("no answer".into())));
    assert!(!after(1, unknown()));
    assert!(after(5, unknown()), "its lease ends by itself");
}

/// Otherwise a member that has once tried to claim `/initialize` would lead an emptied etcd with an outdated copy.
#[test]
fn only_a_clone_of_the_remote_primary_creates_a_cluster() {
    let creates = |source: Option<Upstream>| {
        let mut cloned = scene("node2", json!({}), json!({}));
        cloned.keys.clear();
        cloned.m.bootstrap.claimed();
        cloned.o.finished = Some(Finished {
            id: JobId(5),
            job: Job::Clone {
                source,
                follow: Upstream::None,
                basebackup_only: false,
            },
            at: NOW,
            end: JobEnd::Done,
        });
        cloned.decide().1.bootstrap.is_made()
    };
    let sources = [Some(remote()), Some(follows("node1")), None];
    assert_eq!(sources.map(creates), [true, false, false]);
}

/// S22: a member with data has reached an emptied etcd while `initdb` ran here.
#[test]
fn a_new_cluster_is_not_published_beside_a_member_with_data() {
    let (key, record) = member("node3", "replica");
    let late = made(json!({})).key(&key, Some(&record));
    assert_eq!(orders(&late), (None, false));
    let marked = late.with(|scene| {
        scene.o.postgres.data_dir = DataDir::Unfinished("bootstrap of garden".into());
    });
    assert_eq!(marked.job().1, Some(Job::SetAside { system: None }));
}

#[test]
fn a_member_that_was_cloning_creates_no_second_cluster_in_an_emptied_etcd() {
    let cloning = scene("node2", json!({}), json!({})).down().with(|scene| {
        scene.s.can_bootstrap = true;
        scene.o.postgres.data_dir = DataDir::Empty;
        scene.o.postgres.control = None;
    });
    let mut emptied = cloning.clone().with(|scene| scene.keys.clear());
    assert_eq!(emptied.job().0, "bootstrap-race", "it has seen no leader");
    emptied.m = cloning.decide().1;
    assert_eq!(emptied.job().0, "wait-bootstrap");
}
