//! What shows a primary that its data went back in time.

use crate::fixture::*;
use proto::dcs::WalPoint;

/// Whether node1 gives up leading if its synchronous standby reports more WAL, and has replayed so many bytes of that.
fn gives_up(replayed_beyond: u64, earlier: impl FnOnce(&mut Fixture, WalPoint)) -> bool {
    let leader = scene("node1", json!({"synchronous_mode": true}), json!({}));
    let system = leader
        .o
        .postgres
        .control
        .as_ref()
        .expect("a control file")
        .system_id;
    let published = WalPoint {
        system,
        timeline: Timeline(1),
        lsn: Lsn(8),
    };
    let status = proto::dcs::StatusRecord {
        confirmed: Some(published),
        ..Default::default()
    };
    let leader = leader
        .key("status", Some(&status.to_value()))
        .key("sync", Some(r#"{"leader":"node1","sync_standby":"node2"}"#))
        .with(|scene| earlier(scene, published))
        .with(|scene| {
            let Sql::Sample(sample) = &mut scene.o.postgres.sql else {
                panic!("no sample");
            };
            sample.wal_senders = vec![WalSender {
                application_name: "node2".into(),
                flush_lsn: Lsn(sample.flush_lsn.0 + 8192),
                replay_lsn: Lsn(sample.flush_lsn.0 + replayed_beyond),
                ahead: true,
                ..WalSender::default()
            }];
        });
    leader.decide().0.reason.rule() == "older-data"
}

#[test]
fn only_replayed_wal_of_a_standby_shows_that_the_primary_has_lost_it() {
    assert!(gives_up(120, |_, _| {}));
    assert!(!gives_up(0, |_, _| {}), "an incomplete record");
}

#[test]
fn a_postmaster_that_has_published_a_position_is_not_deposed_by_a_standby() {
    let after = |pid, beyond| {
        gives_up(120, |scene, point| {
            scene.m.own_wal.note_progress(
                pid,
                WalPoint {
                    lsn: Lsn(point.lsn.0 + beyond),
                    ..point
                },
            );
        })
    };
    assert!(!after(7, 0));
    assert!(after(6, 0), "an earlier postmaster");
    assert!(after(7, 8), "not published yet");
}

#[test]
fn a_leader_that_cannot_read_its_history_still_confirms_its_later_commits() {
    let flushed = |leader: Fixture, lsn: u64| {
        leader.with(|scene| {
            let Sql::Sample(sample) = &mut scene.o.postgres.sql else {
                panic!("no sample");
            };
            (sample.timeline, sample.flush_lsn) = (Some(Timeline(2)), Lsn(lsn));
            scene.o.postgres.history_unknown = true;
        })
    };
    let leader = scene("node1", json!({"synchronous_mode": true}), json!({}));
    let mut leader = flushed(leader.key("sync", Some(r#"{"leader":"node1"}"#)), 200);
    leader.m = leader.decide().1;
    assert_eq!(leader.m.own_wal.confirmed(), None);
    let confirmed = flushed(leader, 208).decide().1.own_wal.confirmed();
    assert_eq!(confirmed.map(|point| point.lsn), Some(Lsn(208)));
}

const LACKING: OwnCheckpoint = OwnCheckpoint::Lacking(Lsn(64));

/// node2 is on the timeline of node1, and has looked for its last checkpoint there.
fn compared(own_checkpoint: OwnCheckpoint) -> Fixture {
    scene("node2", json!({}), json!({})).with(|scene| {
        scene.o.postgres.control.as_mut().expect("given").checkpoint = Lsn(64);
        // A backup has the state file of the leader.
        scene.o.postgres.led = Some(Led {
            epoch: Epoch(0),
            native: true,
        });
        scene.o.lineage = Some(Lineage {
            leader: "node1".into(),
            at: NOW,
            is_primary: true,
            system_id: SystemId(SYSTEM),
            history: TimelineHistory::first(),
            own_checkpoint,
        });
    })
}

#[test]
fn a_standby_with_a_checkpoint_of_its_own_disconnects_and_does_not_stand() {
    for intact in [
        OwnCheckpoint::NotCompared,
        OwnCheckpoint::Shared,
        OwnCheckpoint::Lacking(Lsn(8)),
    ] {
        assert_eq!(compared(intact).job(), ("following".into(), None));
    }
    let of_a_reverted_leader =
        compared(LACKING).with(|scene| scene.o.postgres.wal_epoch = Epoch(1));
    assert!(!of_a_reverted_leader.decide().0.standing.forked);
    let mut forked = compared(LACKING);
    assert_eq!(
        forked.job().1,
        Some(Job::Follow {
            follow: Upstream::None
        })
    );
    assert_eq!(forked.clone().down().job(), ("diverged".into(), None));
    let (decision, memory) = forked.decide();
    assert!(decision.standing.forked);
    forked.m = memory;
    assert_eq!(forked.key("leader", None).job().0, "race-not-allowed");
}

/// A quick clone can end before the next sample has read the new control file.
#[test]
fn a_comparison_from_before_a_reinitialization_does_not_count() {
    let reinitialized = compared(LACKING).with(|scene| {
        scene.o.lineage.as_mut().expect("given").at = NOW - Duration::from_secs(1);
        scene.o.finished = Some(Finished {
            id: JobId(1),
            job: Job::Reinitialize {
                source: follows("node1"),
                follow: follows("node1"),
                basebackup_only: false,
                request: None,
                second_copies: Vec::new(),
            },
            at: NOW,
            end: JobEnd::Done,
        });
    });
    assert!(!reinitialized.decide().0.standing.forked);
}

#[test]
fn a_leader_that_responds_only_after_the_start_still_shows_the_fork() {
    let mut started = compared(LACKING).with(|scene| scene.o.postgres.led = None);
    if let Sql::Sample(sample) = &mut started.o.postgres.sql {
        sample.receiver = None;
    }
    assert!(!started.decide().0.standing.forked);
    let stopped = started.clone().down().with(|scene| {
        scene.o.lineage = None;
        scene.o.postgres.control.as_mut().expect("given").state = ControlState::ShutDown;
    });
    started.m = stopped.decide().1;
    assert!(started.decide().0.standing.forked);
}

#[test]
fn a_restarted_agent_still_knows_that_the_data_was_a_primary() {
    for state in [ControlState::ShutDown, ControlState::InProduction] {
        let mut started = compared(LACKING).doubts().with(|scene| {
            scene.o.postgres.led = None;
            scene.m.began = None;
        });
        let stopped = started.clone().down().with(|scene| {
            scene.o.lineage = None;
            scene.o.postgres.control.as_mut().expect("given").state = state;
            scene.o.remembered = Some(Box::new(Remembered {
                scope: scene.s.scope.clone(),
                system: SystemId(SYSTEM),
                ..Default::default()
            }));
        });
        started.o.remembered = stopped.decide().0.standing.remember;
        assert!(started.decide().0.standing.forked, "{state:?}");
    }
}

#[test]
fn former_primary_data_connects_only_after_the_comparison_has_succeeded() {
    let connects = |own_checkpoint, has_led: bool| {
        let waiting = compared(own_checkpoint).doubts().with(|scene| {
            scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
            scene.o.postgres.led.take_if(|_| !has_led);
        });
        let follow = follows("node1");
        waiting.job().1 == Some(Job::Follow { follow })
    };
    assert!(connects(OwnCheckpoint::Shared, true));
    assert!(connects(OwnCheckpoint::Unknown, false));
    assert!(!connects(OwnCheckpoint::Unknown, true));
}

#[test]
fn a_stopped_primary_on_the_leaders_timeline_starts_without_the_archive() {
    let is_off = |state, timeline| {
        let stopped = compared(LACKING).down().doubts().with(|scene| {
            scene.o.lineage = None;
            let control = scene.o.postgres.control.as_mut().expect("given");
            (control.state, control.timeline) = (state, Timeline(timeline));
        });
        stopped.decide().0.standing.archive_off
    };
    assert!(is_off(ControlState::ShutDown, 1));
    assert!(!is_off(ControlState::ShutDown, 2));
    assert!(!is_off(ControlState::ShutDownInRecovery, 1));
}

#[test]
fn a_crashed_primary_whose_wal_cannot_be_read_recovers_before_it_writes() {
    let start = |wal_ends_by| {
        let crashed = scene("node1", json!({}), json!({})).down().with(|scene| {
            let control = scene.o.postgres.control.as_mut().expect("given");
            (control.state, control.wal_ends_by) = (ControlState::InProduction, wal_ends_by);
            let deadline = NOW + Duration::from_secs(29);
            scene.o.guardian.armed = Some(Armed {
                epoch: Epoch(0),
                deadline,
            });
        });
        crashed.job().0
    };
    assert_eq!(start(Some(Lsn(100))), "recover-primary");
    assert_eq!(start(None), "start-for-promotion");
}
