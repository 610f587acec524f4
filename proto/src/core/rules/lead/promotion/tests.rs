//! A promotion either completes, or the lock is released for another member.

use super::*;
use crate::core::decision::{Action, Decision};
use crate::core::rules::fixture::{Fixture, NOW, candidate};
use crate::core::seen::{PeerAnswer, PeerStatus};
use crate::dcs::txn::TxnOutcome;
use crate::ids::{JobId, Revision};
use crate::wal::Lsn;
use serde_json::json;

/// The pid of the postmaster in every fixture.
const POSTMASTER: i32 = 7;

/// A leader that has held the lock for a minute without progress in WAL replay.
fn stuck() -> Fixture {
    let mut scene = candidate(json!({"ttl": 30}));
    let minute_ago = NOW - Duration::from_secs(60);
    scene.memory.promotion = Some(Promotion::new(minute_ago, Lsn(100)));
    for name in ["b", "c"] {
        let status = PeerStatus {
            position: Lsn(100),
            timeline: Some(Timeline(1)),
            ..PeerStatus::default()
        };
        let answer = PeerAnswer {
            asked_at: NOW,
            status: Some(status),
            ..PeerAnswer::default()
        };
        scene.seen.peers.insert(name.into(), answer);
    }
    scene
}

#[test]
fn a_silent_archive_does_not_prove_that_the_reserved_timeline_is_free() {
    let mut scene = candidate(json!({"ttl": 30}));
    let reserves = |scene: &Fixture| {
        let mut tasks = scene.decide().0.actions.into_iter().map(|a| a.task());
        tasks.any(|task| task == Some(Task::History))
    };
    assert!(!reserves(&scene), "timeline 2 is reserved for it");
    scene.seen.archive_silent = true;
    assert!(reserves(&scene));
}

#[test]
fn reverted_data_does_not_get_the_timeline_again_that_it_has_led() {
    let mut scene = candidate(json!({"ttl": 30}));
    let reserves = |scene: &Fixture| {
        let mut tasks = scene.decide().0.actions.into_iter().map(|a| a.task());
        tasks.any(|task| task == Some(Task::History))
    };
    assert!(!reserves(&scene), "timeline 2 is reserved for it");
    let control = scene.seen.postgres.control.as_ref();
    scene.memory.own_wal.note_flushed(crate::dcs::WalPoint {
        system: control.expect("a control file").system_id,
        timeline: Timeline(2),
        lsn: Lsn(200),
    });
    assert!(reserves(&scene));
}

fn promoting(mut scene: Fixture) -> Fixture {
    scene.seen.job = Some(RunningJob {
        id: JobId(3),
        job: Job::Promote {
            epoch: crate::ids::Epoch(0),
            above: Timeline(1),
            advance_past: None,
        },
        started: NOW - Duration::from_secs(60),
        phase: "promoting, and waits".into(),
        cancelled: false,
        ended: None,
    });
    scene
}

fn stops(decision: &Decision) -> bool {
    let stop = |action: &Action| matches!(action, Action::Start(Job::Stop { .. }));
    decision.actions.iter().any(stop)
}

fn lets_go(decision: &Decision) -> bool {
    let lock = |action: &Action| {
        matches!(
            action,
            Action::Write {
                task: Task::Lock,
                ..
            }
        )
    };
    decision.actions.iter().any(lock)
}

#[test]
fn a_stalled_promotion_releases_the_lock_if_another_member_can_lead() {
    let (decision, memory) = stuck().decide();
    assert_eq!(decision.reason.rule(), "promotion-stuck");
    assert!(stops(&decision) && !lets_go(&decision), "it stops first");
    assert!(memory.candidacy.not_before() > Some(NOW));
    let (decision, _) = promoting(stuck()).decide();
    assert!(decision.actions.contains(&Action::Cancel(JobId(3))));

    // The promotion continues while WAL is replayed, or while no other member could take over.
    let mut replays = stuck();
    replays.sample().replay_lsn = Lsn(101);
    let mut alone = stuck();
    for answer in alone.seen.peers.values_mut() {
        answer.status = None;
    }
    for scene in [replays, alone] {
        assert_eq!(scene.decide().0.reason.rule(), "promote");
        let (decision, _) = promoting(scene).decide();
        assert_eq!(decision.reason.rule(), "job-running");
    }
}

/// A delayed promotion may complete at any time, and the server would then accept writes.
#[test]
fn a_server_that_was_told_to_leave_recovery_is_stopped_before_another_leads() {
    let (_, memory) = promoting(stuck()).decide();
    assert_eq!(memory.server.told_to_promote(), Some(POSTMASTER));
    let mut scene = stuck();
    scene.memory = memory;
    let (decision, _) = scene.decide();
    assert!(stops(&decision) && !lets_go(&decision));

    scene.memory.stepping_down = None;
    let mut lost = scene.clone().key("leader", "b");
    assert!(stops(&lost.decide().0), "the lock is lost");
    lost.memory.server.promotion_over();
    assert!(!stops(&lost.decide().0), "a standby like any other");
}

/// `pre_promote` has its own timeout, and PostgreSQL has not been signalled yet.
#[test]
fn a_slow_pre_promote_script_is_not_a_stalled_promotion() {
    let mut scene = promoting(stuck());
    scene.seen.job.as_mut().expect("it runs").phase = "pre_promote".into();
    let (decision, memory) = scene.decide();
    assert_eq!(decision.reason.rule(), "job-running");
    assert_eq!(memory.server.told_to_promote(), None);
}

#[test]
fn an_asynchronous_promotion_deletes_a_leftover_sync_key_first() {
    let scene = candidate(json!({}));
    assert_eq!(scene.decide().0.reason.rule(), "promote");
    let scene = scene.synchronous("a", "b", 0, "");
    let (decision, _) = scene.decide();
    assert_eq!(decision.reason.rule(), "prepare-promotion");
    assert!(decision.actions.contains(&Action::Write {
        task: Task::Sync,
        txn: transactions::delete_sync(&scene.view().sync, &scene.settings),
    }));
}

/// Our earlier write, whose response was lost, has listed a standby. That standby may be taking over, so commits must
/// wait for it.
#[test]
fn a_refused_write_of_the_sync_key_does_not_allow_the_promotion() {
    for mode in [json!(true), json!("quorum")] {
        let scene = candidate(json!({ "synchronous_mode": mode })).synchronous("a", "", 0, "");
        let after = |outcome| scene.clone().wrote_sync(outcome).decide().0.reason.rule();
        assert_eq!(after(TxnOutcome::Committed(Revision(5))), "promote");
        assert_eq!(after(TxnOutcome::Refused), "prepare-promotion");
    }
}

#[test]
fn a_promotion_waits_until_its_copy_of_the_sync_key_is_certain() {
    let scene = candidate(json!({"synchronous_mode": "quorum"})).synchronous("a", "", 0, "");
    let scene = scene.wrote_sync(TxnOutcome::Committed(Revision(5)));
    let (mut writes_again, mut without_watch) = (scene.clone(), scene);
    writes_again.seen.in_flight.insert(Task::Sync);
    // Our own commits do not reach the copy meanwhile.
    without_watch.seen.dcs.watching_since = None;
    for scene in [writes_again, without_watch] {
        assert_eq!(scene.decide().0.reason.rule(), "prepare-promotion");
    }
}

#[test]
fn the_wal_is_advanced_only_with_a_logical_slot_and_without_the_old_leaders_end() {
    let end = |timeline, lsn| Some((Timeline(timeline), Lsn(lsn)));
    for (has_slot, optime, clean_end, past) in [
        (false, 100, None, None),
        (true, 90, None, Some(100)),
        (true, 700, None, Some(700)),
        (true, 100, end(1, 100), None),
        (true, 700, end(1, 700), Some(700)),
        (true, 100, end(2, 100), Some(100)),
    ] {
        let mut view = ClusterView::default();
        view.status.optime = Some(Lsn(optime));
        let slot = crate::core::seen::SlotRow {
            logical: has_slot,
            confirmed_flush_lsn: Lsn(80),
            ..Default::default()
        };
        let sample = crate::core::seen::SqlSample {
            in_recovery: true,
            timeline: Some(Timeline(1)),
            replay_lsn: Lsn(100),
            slots: vec![slot],
            ..Default::default()
        };
        assert_eq!(
            slots::advance_past(&view, &sample, clean_end),
            past.map(Lsn)
        );
    }
}
