//! A promotion ends: by itself, or by leaving the lock to somebody else.

use super::*;
use crate::core::decision::{Action, Decision};
use crate::core::rules::fixture::{Fixture, NOW, candidate};
use crate::core::seen::{PeerAnswer, PeerStatus};
use crate::ids::JobId;
use crate::wal::Lsn;
use serde_json::json;

/// The pid of every scene's postmaster.
const POSTMASTER: i32 = 7;

/// Has held the lock for a minute, and replay has stood still since.
fn stuck() -> Fixture {
    let mut scene = candidate(json!({"ttl": 30}));
    let minute_ago = NOW - Duration::from_secs(60);
    scene.memory.promotion = Some(Promotion {
        since: minute_ago,
        replayed: Lsn(100),
        moved_at: minute_ago,
    });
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

fn promoting(mut scene: Fixture) -> Fixture {
    scene.seen.job = Some(RunningJob {
        id: JobId(3),
        job: Job::Promote {
            epoch: crate::ids::Epoch(0),
            above: Timeline(1),
        },
        started: NOW - Duration::from_secs(60),
        phase: format!("{PROMOTING}, and waits"),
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
fn a_promotion_that_stands_still_leaves_the_lock_to_whoever_can_lead() {
    let (decision, memory) = stuck().decide();
    assert_eq!(decision.reason.rule(), "promotion-stuck");
    assert!(stops(&decision) && !lets_go(&decision), "it stops first");
    assert!(memory.candidacy.not_before > Some(NOW));
    let (decision, _) = promoting(stuck()).decide();
    assert!(decision.actions.contains(&Action::Cancel(JobId(3))));

    // It goes on while WAL is replayed, and while nobody else could do better.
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

/// What held it up may end at any moment, and then it writes.
#[test]
fn a_server_that_was_told_to_leave_recovery_is_stopped_before_another_leads() {
    let (_, memory) = promoting(stuck()).decide();
    assert_eq!(memory.server.told_to_promote, Some(POSTMASTER));
    let mut scene = stuck();
    scene.memory = memory;
    let (decision, _) = scene.decide();
    assert!(stops(&decision) && !lets_go(&decision));

    scene.memory.stepping_down = None;
    let mut lost = scene.clone().key("leader", "b");
    assert!(stops(&lost.decide().0), "the lock is lost");
    lost.memory.server.told_to_promote = None;
    assert!(!stops(&lost.decide().0), "a standby like any other");
}

/// The operator's script has a limit of its own, and PostgreSQL has not been told anything.
#[test]
fn a_slow_pre_promote_is_no_promotion_that_stands_still() {
    let mut scene = promoting(stuck());
    scene.seen.job.as_mut().expect("it runs").phase = "pre_promote".into();
    let (decision, memory) = scene.decide();
    assert_eq!(decision.reason.rule(), "job-running");
    assert_eq!(memory.server.told_to_promote, None);
}
