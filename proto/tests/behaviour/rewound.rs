//! A standby that was rewound, and lacks the last WAL of its source.

use crate::fixture::*;

/// node2 must replay up to a position that the leader has, too. The leader is on a later timeline.
fn rewound(wal_ends_at_minimum: bool) -> Fixture {
    let standby = scene("node2", json!({}), json!({})).diverged_from("node1");
    standby.with(|scene| {
        let control = scene.o.postgres.control.as_mut().expect("a control file");
        control.min_recovery_end = Lsn(0x40);
        control.wal_ends_at_minimum = wal_ends_at_minimum;
        scene.o.postgres.conf.get_or_insert_default().upstream = follows("node3");
    })
}

#[test]
fn a_rewound_standby_starts_with_an_upstream_only_if_its_end_of_wal_is_known() {
    let source = |known| match rewound(known).down().job().1 {
        Some(Job::StartStandby { follow, .. }) => follow,
        other => panic!("{other:?}"),
    };
    assert_eq!(source(true), follows("node1"));
    assert_eq!(source(false), Upstream::None);
}

#[test]
fn a_start_that_waits_for_a_former_leader_is_ended() {
    let is_stopped = |known, source, seconds| {
        let starting = rewound(known).with(|scene| {
            scene.o.postgres.sql = Sql::Rejecting;
            scene.o.postgres.conf.get_or_insert_default().upstream = source;
            scene.remember("starting_since", Some(NOW - Duration::from_secs(seconds)));
        });
        matches!(starting.job().1, Some(Job::Stop { .. }))
    };
    assert!(is_stopped(true, follows("node3"), 5));
    assert!(is_stopped(true, Upstream::None, 5));
    assert!(!is_stopped(true, follows("node3"), 4));
    assert!(!is_stopped(true, follows("node1"), 500));
    assert!(!is_stopped(false, Upstream::None, 500), "it replays");
}

#[test]
fn a_standby_is_compared_again_when_the_same_leader_has_a_new_timeline() {
    let standby = scene("node2", json!({}), json!({}));
    let (key, record) = member("node1", "primary");
    let state = |record: &str| {
        let later = standby.clone().key(&key, Some(record)).down();
        let later = later.with(|scene| scene.m = standby.decide().1);
        later.decide().1.rejoin.state()
    };
    assert_eq!(state(&record), RewindState::Initial);
    let promoted_again = record.replace(r#""timeline":1"#, r#""timeline":3"#);
    assert_eq!(state(&promoted_again), RewindState::Check);
}

/// The new leader may have all the WAL that the previous one lacked.
#[test]
fn a_diverged_standby_is_compared_again_with_the_next_leader() {
    let waits = scene("node2", json!({}), json!({})).doubts().with(|scene| {
        scene.remember("rewind", RewindState::Need);
        scene.o.postgres.awaits_approval = true;
    });
    let asks_and_state = |scene: Fixture| {
        let (decision, memory) = scene.decide();
        let asks = |action: &Action| matches!(action, Action::AskLineage { .. });
        (decision.actions.iter().any(asks), memory.rejoin.state())
    };
    let from_previous = waits.clone().diverged_from("node3");
    assert_eq!(asks_and_state(from_previous), (true, RewindState::Need));
    let from_current = waits.diverged_from("node1");
    assert_eq!(
        asks_and_state(from_current.clone()),
        (false, RewindState::Need)
    );
    let has_our_wal = from_current.with(|scene| {
        let history = TimelineHistory::parse(Timeline(2), "1\tF/0\tno recovery target\n");
        scene.o.lineage.as_mut().expect("a lineage").history = history.expect("a history");
    });
    assert_eq!(asks_and_state(has_our_wal), (false, RewindState::NotNeeded));
}

#[test]
fn a_cut_off_that_blocks_a_start_is_withdrawn_first() {
    let starting = rewound(true).with(|scene| {
        scene.o.postgres.sql = Sql::Rejecting;
        scene.o.postgres.cut_off_epoch = Some(Epoch(3));
        scene.remember("starting_since", Some(NOW - Duration::from_secs(60)));
    });
    let record = json!({"v": 1, "owner": "node1", "epoch": 3, "state": "held", "seq": 3, "session": "other",
        "members": ["node1", "node2", "node3"], "l_ms": 5000, "w_ms": 5600});
    let starting = starting.key("record", Some(&record.to_string()));
    assert_eq!(starting.job(), ("withdraw".into(), None));
}

#[test]
fn a_sample_from_before_the_end_of_a_rewind_causes_no_new_copy() {
    let job = |sampled| {
        let standby = rewound(false).down().with(|scene| {
            scene.s.wipe_on_rewind_failure = true;
            scene.o.postgres.data_dir = DataDir::Unfinished("rewind".into());
            scene.o.postgres.sql_at = sampled;
            scene.o.finished = Some(Finished {
                id: JobId(4),
                job: Job::Rewind {
                    source: follows("node1"),
                },
                end: JobEnd::Done,
                at: NOW,
            });
        });
        standby.job().1
    };
    assert_eq!(job(NOW - Duration::from_secs(1)), None);
    assert!(matches!(job(NOW), Some(Job::Reinitialize { .. })));
}

#[test]
fn a_rewound_member_releases_a_lock_that_a_restore_of_etcd_has_returned() {
    let leader = scene("node1", json!({}), json!({})).down();
    let leader = leader.with(|scene| scene.remember("rewind", RewindState::Done));
    assert_eq!(leader.job(), ("release-start".into(), None));
}

#[test]
fn a_receiver_that_waits_at_the_end_of_a_timeline_does_not_block_the_comparison() {
    let standby = scene("node2", json!({}), json!({})).with(|scene| {
        scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
        let Sql::Sample(sample) = &mut scene.o.postgres.sql else {
            panic!("no sample")
        };
        sample.receiver.get_or_insert_default().status = "waiting".into();
    });
    let actions = standby.decide().0.actions;
    assert!(
        actions.contains(&Action::EndReceiver(Duration::ZERO)),
        "{actions:?}"
    );
}
