//! Members without data: when they clone, from which source, and what they publish meanwhile.

use crate::fixture::*;

#[test]
fn a_clone_prefers_a_source_in_the_same_site() {
    let source = |site: Option<&str>, dice: u64| {
        let mut copied = scene("node2", json!({}), json!({}));
        let all = [("node1", "south"), ("node3", "east"), ("node4", "west")];
        for (name, site) in all {
            let leads = name == "node1";
            let (key, record) = member(name, if leads { "primary" } else { "replica" });
            let mut record = object(serde_json::from_str(&record).expect("a member"));
            record.insert("site".into(), json!(site));
            record.insert("tags".into(), json!({"clonefrom": !leads}));
            copied = copied.key(&key, Some(&Value::Object(record).to_string()));
        }
        let copied = copied.with(|scene| {
            scene.o.dice = dice;
            scene.s.site = site.map(str::to_owned);
        });
        let asked = copied.clone().with(|scene| {
            scene.o.requests.reinitialize = Some(RequestedReinit {
                id: 9,
                from_leader: false,
                skip_source_check: false,
            });
        });
        let empty = copied.down().with(|scene| {
            scene.o.postgres.data_dir = DataDir::Empty;
            scene.o.postgres.control = None;
        });
        match (empty.job().1, asked.job().1) {
            (
                Some(Job::Clone {
                    source: Some(first),
                    ..
                }),
                Some(Job::Reinitialize { source, .. }),
            ) => {
                assert_eq!(first, source, "the same when an operator asks for it");
                source
            }
            other => panic!("{other:?}"),
        }
    };
    let (east, west) = (follows("node3"), follows("node4"));
    assert_eq!(
        [0, 1].map(|dice| source(Some("west"), dice)),
        [west.clone(), west.clone()]
    );
    assert_eq!([0, 1].map(|dice| source(None, dice)), [east.clone(), west]);
    assert_eq!(source(Some("north"), 0), east);
    // The leader is always a possible source, and is the only member in this site.
    assert_eq!(source(Some("south"), 0), follows("node1"));
}

/// A copy of a standby that has diverged has diverged, too, so each `reinit` would need another one.
#[test]
fn a_standby_on_another_timeline_is_not_cloned() {
    let source = |timeline: u32| {
        let mut asked = scene("node2", json!({}), json!({}));
        for (name, role, timeline) in [("node1", "primary", 4), ("node3", "replica", timeline)] {
            let (key, record) = member(name, role);
            let mut record = object(serde_json::from_str(&record).expect("a member"));
            record.insert("timeline".into(), json!(timeline));
            record.insert("tags".into(), json!({"clonefrom": true}));
            asked = asked.key(&key, Some(&Value::Object(record).to_string()));
        }
        let asked = asked.with(|scene| {
            scene.o.requests.reinitialize = Some(RequestedReinit {
                id: 9,
                from_leader: false,
                skip_source_check: false,
            });
        });
        match asked.job().1 {
            Some(Job::Reinitialize { source, .. }) => source,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!([4, 3].map(source), [follows("node3"), follows("node1")]);
}

/// The retry delay grows up to a minute. An operator who requests `reinit` has presumably fixed the cause.
#[test]
fn a_requested_reinit_skips_the_retry_delay() {
    let fails = |dir: DataDir| {
        scene("node2", json!({}), json!({})).down().with(|scene| {
            scene.o.postgres.data_dir = dir;
            scene.o.postgres.control = None;
            scene.m.role.data_removed();
            scene.remember("failed_starts", 7);
            scene.m.starts.delay(NOW + Duration::from_secs(60));
        })
    };
    for dir in [DataDir::Empty, DataDir::Unfinished("clone by x".into())] {
        assert_eq!(fails(dir.clone()).job().1, None);
        let (_, job) = fails(dir)
            .with(|scene| {
                scene.o.requests.reinitialize = Some(RequestedReinit {
                    id: 9,
                    from_leader: false,
                    skip_source_check: false,
                });
            })
            .job();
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
    }
}

/// As in Patroni: the old data is gone, and the clone is not a standby yet.
#[test]
fn a_member_whose_data_are_being_copied_is_uninitialized() {
    let standing = |dir: DataDir, phase: Option<&str>| {
        let copied = scene("node2", json!({}), json!({})).down().with(|scene| {
            scene.o.postgres.data_dir = dir;
            let copy = Job::Reinitialize {
                source: follows("node1"),
                follow: follows("node1"),
                basebackup_only: false,
                request: Some(9),
                second_copies: Vec::new(),
            };
            scene.o.job = phase.map(|phase| RunningJob {
                id: JobId(5),
                job: copy,
                phase: phase.into(),
                started: NOW,
                cancelled: false,
                ended: None,
            });
            // An earlier start had failed.
            scene.m.starts.start_failed();
            if phase.is_none() {
                scene.o.finished = Some(Finished {
                    id: JobId(5),
                    job: Job::Clone {
                        source: Some(follows("node1")),
                        follow: follows("node1"),
                        basebackup_only: false,
                    },
                    at: NOW,
                    end: JobEnd::Failed(Failure::Other("no route".into())),
                });
            }
        });
        let standing = copied.decide().0.standing;
        (standing.state.as_str(), standing.role.as_str())
    };
    let unfinished = DataDir::Unfinished("clone by pg_basebackup".into());
    let copied = ("creating replica", "uninitialized");
    assert_eq!(standing(DataDir::Empty, Some("basebackup")), copied);
    assert_eq!(standing(unfinished, Some("basebackup")), copied);
    let ends = standing(DataDir::Initialised, Some("starting"));
    assert_eq!(ends, ("starting", "replica"));
    let failed = standing(DataDir::Empty, None);
    assert_eq!(failed, ("stopped", "uninitialized"));
}

#[test]
fn the_check_of_a_source_ends_for_a_crash_or_a_new_leader() {
    let checking = |follow: &str| {
        let job = Job::Reinitialize {
            source: follows(follow),
            follow: follows(follow),
            basebackup_only: false,
            request: Some(9),
            second_copies: Vec::new(),
        };
        scene("node2", json!({}), json!({})).with(|scene| {
            scene.o.job = Some(RunningJob {
                id: JobId(5),
                phase: job.first_phase(),
                job,
                started: NOW - Duration::from_secs(60),
                cancelled: false,
                ended: None,
            });
        })
    };
    let cancels = |scene: Fixture| {
        let mut actions = scene.decide().0.actions.into_iter();
        actions.any(|action| matches!(action, Action::Cancel(_)))
    };
    assert!(!cancels(checking("node1")));
    assert!(!cancels(checking("node1").down()), "it was down before");
    let has_run = checking("node1").with(|scene| scene.m = scene.decide().1);
    assert!(cancels(has_run.down()), "it has crashed");
    assert!(cancels(checking("node3").down()), "node3 has led");
}

/// Guarantee L10: a replica method that fails at once must not be repeated in a busy loop.
#[test]
fn a_failed_clone_waits_also_without_a_leader() {
    let empty = |dynamic: Value| {
        let alone = scene("node2", dynamic, json!({})).key("leader", None);
        alone.down().with(|scene| {
            scene.o.postgres.data_dir = DataDir::Empty;
            scene.o.postgres.control = None;
            scene.m.role.data_removed();
        })
    };
    let by_method = empty(json!({})).with(|scene| scene.s.can_clone_without_leader = true);
    let first_of_standby_cluster = empty(far()).with(|scene| {
        scene.keys.clear();
        scene.keys.push(("initialize".into(), String::new()));
        // The lease of the fixture's keys.
        scene.o.dcs.session.as_mut().expect("a session").id = LeaseId(1);
    });
    for scene in [by_method, first_of_standby_cluster] {
        assert!(matches!(scene.job().1, Some(Job::Clone { .. })));
        let failed = scene.with(|scene| scene.m.starts.delay(NOW + Duration::from_secs(60)));
        assert_eq!(failed.job(), ("wait-copy".into(), None));
    }
}
