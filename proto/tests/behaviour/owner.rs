//! A data directory is removed or rewound only as the settings allow.

use crate::fixture::*;

/// A stopped standby whose data directory is unfinished for this reason; node1 leads.
fn found(what: &str) -> Fixture {
    let dir = DataDir::Unfinished(what.into());
    let scene = scene("node2", json!({}), json!({})).down();
    scene.with(|scene| scene.o.postgres.data_dir = dir)
}

fn asked(scene: &mut Fixture) {
    scene.o.requests.reinitialize = Some(RequestedReinit {
        id: 3,
        from_leader: false,
        skip_source_check: false,
    });
}

/// An operator who forbids the removal wants to look at the directory first.
#[test]
fn a_half_rewound_directory_is_reinitialized_only_if_the_settings_allow_it() {
    let half = found("rewind");
    assert_eq!(half.job(), ("left-alone".into(), None));
    let nobody = half.clone().key("leader", None);
    assert_eq!(nobody.job(), ("left-alone".into(), None));
    let allow: [fn(&mut Fixture); 2] = [
        |scene| scene.s.wipe_on_rewind_failure = true,
        |scene| scene.s.wipe_on_divergence = true,
    ];
    for allow in allow {
        let allowed = half.clone().with(allow);
        let (rule, job) = allowed.job();
        assert_eq!(rule, "recopy");
        assert!(matches!(job, Some(Job::Reinitialize { request: None, .. })));
        let paused = allowed.with(|scene| scene.s.cluster.pause = true);
        assert_eq!(paused.job().1, None, "nothing is thrown away in pause");
    }
    for pause in [false, true] {
        let (rule, job) = half
            .clone()
            .with(|scene| scene.s.cluster.pause = pause)
            .with(asked)
            .job();
        assert_eq!(rule, "reinitialize");
        assert!(matches!(
            job,
            Some(Job::Reinitialize {
                request: Some(3),
                ..
            })
        ));
    }
}

/// An interrupted clone holds no unique data.
#[test]
fn an_interrupted_clone_is_repeated() {
    let (rule, job) = found("clone by pg_basebackup").job();
    assert_eq!(rule, "recopy");
    assert!(matches!(job, Some(Job::Reinitialize { request: None, .. })));
}

/// The restore may have failed before it changed anything, so the directory may be the last copy.
#[test]
fn a_failed_delta_restore_is_repeated_only_while_a_leader_runs() {
    let delta = "clone over existing data by pgbackrest";
    assert_eq!(found(delta).job().0, "recopy");
    let alone = |what| {
        let scene = found(what).key("leader", None);
        scene
            .with(|scene| scene.s.can_clone_without_leader = true)
            .job()
    };
    assert_eq!(alone(delta), ("wait-recopy".into(), None));
    assert!(matches!(
        alone("clone by pgbackrest").1,
        Some(Job::Clone { .. })
    ));
}

/// If a lost control file were mistaken for an interrupted clone, a bootstrap could replace the data after etcd is
/// emptied.
#[test]
fn a_directory_without_a_control_file_is_never_removed_automatically() {
    let damaged = found("no global/pg_control").with(|scene| {
        scene.s.wipe_on_rewind_failure = true;
        scene.s.wipe_on_divergence = true;
    });
    assert_eq!(damaged.job(), ("left-alone".into(), None));
    let mut forgotten = damaged.clone();
    forgotten.keys.clear();
    assert_eq!(forgotten.job(), ("left-alone".into(), None));
    assert_eq!(damaged.with(asked).job().0, "reinitialize");
}

/// New connections fail, so the leader must not keep the lock indefinitely.
#[test]
fn a_leader_whose_data_directory_cannot_be_read_gives_up_when_another_can_lead() {
    let unreadable = |after: u64| {
        scene("node1", json!({}), json!({})).with(|scene| {
            scene.o.now = NOW + Duration::from_secs(after);
            (scene.o.dcs.confirmed_at, scene.o.postgres.sql_at) = (scene.o.now, scene.o.now);
            scene.o.dcs.session.as_mut().expect("given").sent_at = scene.o.now;
            scene.o.postgres.data_dir = DataDir::Unreadable("Permission denied".into());
            for name in ["node2", "node3"] {
                let status = PeerStatus {
                    timeline: Some(Timeline(1)),
                    position: Lsn(100),
                    ..PeerStatus::default()
                };
                let answer = PeerAnswer {
                    asked_at: scene.o.now,
                    status: Some(status),
                    ..PeerAnswer::default()
                };
                scene.o.peers.insert(name.into(), answer);
            }
        })
    };
    let first = unreadable(0);
    let (decision, memory) = first.decide();
    assert_eq!(decision.reason.rule(), "data-unreadable");
    assert!(decision.standing.unready.is_some(), "no 200 on /primary");
    let lasts = |seconds| unreadable(seconds).with(|scene| scene.m = memory.clone());
    let (rule, job) = lasts(4).job();
    assert_eq!(rule, "release-no-data");
    assert!(matches!(job, Some(Job::Stop { .. })), "{job:?}");
    let alone = lasts(4).with(|scene| scene.o.peers.clear());
    assert_eq!(alone.job().1, None, "open sessions are all that there is");
    let paused = lasts(4).with(|scene| scene.s.cluster.pause = true);
    assert_eq!(paused.job().1, None);
}

/// A short outage of the archive must not leave the member down until its agent is restarted.
#[test]
fn a_failed_rewind_that_changed_nothing_is_retried_after_a_delay() {
    let mut scene = scene("node2", json!({}), json!({}))
        .down()
        .doubts()
        .diverged_from("node1");
    let since = std::sync::Arc::new(proto::core::seen::LastLocked {
        leader: Some("node1".into()),
        ..Default::default()
    });
    scene.m.last_locked = Some(since);
    let mut pauses = Vec::new();
    let mut ended = NOW;
    for id in 1..=10 {
        let (job, at) = loop {
            let (decision, memory) = scene.decide();
            let job = decision.actions.iter().find_map(|action| match action {
                Action::Start(job) => Some(job.clone()),
                _ => None,
            });
            scene.m = memory;
            let now = decision.wake_at;
            if let Some(job) = job {
                break (job, scene.o.now);
            }
            assert!(
                now.since(ended).as_secs() < 3600,
                "no rewind after {pauses:?}"
            );
            scene.o.now = now;
            (scene.o.dcs.confirmed_at, scene.o.postgres.sql_at) = (now, now);
            scene.o.lineage.as_mut().expect("given").at = now;
        };
        assert!(matches!(job, Job::Rewind { .. }), "{job:?}");
        pauses.push(at.since(ended).as_secs());
        ended = at;
        scene.o.finished = Some(Finished {
            id: JobId(id),
            job,
            at,
            end: JobEnd::Failed(Failure::Other("could not restore a file".into())),
        });
    }
    assert_eq!(pauses, [0, 10, 20, 40, 80, 160, 320, 640, 640, 640]);
}

#[test]
fn a_member_that_awaits_approval_is_neither_rewound_nor_copied_until_its_owner_acts() {
    let diverged = scene("node2", json!({}), json!({}))
        .doubts()
        .diverged_from("node1");
    for (rewinds, rule) in [(true, "rewind"), (false, "copy-anew")] {
        let approved = diverged.clone().with(|scene| {
            (scene.s.use_pg_rewind, scene.s.wipe_on_divergence) = (rewinds, true);
            scene.m.last_locked = Some(std::sync::Arc::new(proto::core::seen::LastLocked {
                leader: Some("node1".into()),
                ..Default::default()
            }));
        });
        assert_eq!(approved.job().0, rule);
        let waits = approved.with(|scene| scene.o.postgres.awaits_approval = true);
        assert_eq!(waits.job(), ("diverged".into(), None));
        let message = waits.decide().0.reason.to_string();
        assert!(message.starts_with("the local timeline has diverged: waiting for approval"));
        let cause = waits.decide().0.reason.cause();
        assert_eq!(cause, Some(proto::core::reason::Cause::AwaitsApproval));
        assert_eq!(waits.with(asked).job().0, "reinitialize");
    }
}
