//! After a pause, a primary without the leader lock is stopped, although the guardian has no deadline for it.

use super::fixture::{Fixture, NOW, leader};
use crate::core::decision::Action;
use crate::core::reason::Reason;
use crate::core::seen::{DataDir, Job, RunningJob, Sql, Upstream};
use crate::dcs::PgRole;
use crate::ids::JobId;
use serde_json::json;
use std::time::Duration;

/// A primary whose lease has expired in a pause that ended `seconds` ago.
fn resumed(seconds: u64) -> Fixture {
    let mut scene = leader(json!({"retry_timeout": 10}));
    let session = scene.seen.dcs.session.as_mut().expect("an etcd lease");
    session.sent_at = NOW - session.ttl;
    scene.seen.guardian.armed = None;
    scene.memory.paused_at = Some(NOW - Duration::from_secs(seconds));
    scene
        .memory
        .fencing
        .note_unlocked(true, NOW - Duration::from_secs(60));
    scene
}

#[test]
fn a_primary_that_cannot_renew_its_leader_key_is_stopped() {
    assert_eq!(resumed(9).decide().0.reason, Reason::Inherit);
    assert_eq!(resumed(10).decide().0.reason, Reason::NoLock);
}

#[test]
fn a_primary_with_an_unreadable_data_directory_is_stopped() {
    let is_stopped = |seconds| {
        let mut scene = resumed(seconds);
        scene.seen.postgres.data_dir = DataDir::Unreadable("permission denied".into());
        scene.decide().0.reason == Reason::NoLock
    };
    assert_eq!([9, 10].map(is_stopped), [false, true]);
}

#[test]
fn a_restart_as_primary_is_cancelled_when_another_member_leads() {
    let is_cancelled = |as_standby| {
        let mut scene = resumed(1).key("leader", "b");
        scene.memory.role = PgRole::Demoted.into();
        scene.seen.postgres.sql = Sql::Rejecting;
        scene.seen.postgres.signal_file = as_standby;
        scene.seen.job = Some(RunningJob {
            id: JobId(1),
            job: Job::Restart {
                timeout: Duration::from_secs(300),
                request: Some(1),
                follow: Upstream::None,
            },
            started: NOW,
            phase: "begun".into(),
            cancelled: false,
            ended: None,
        });
        scene.decide().0.actions.contains(&Action::Cancel(JobId(1)))
    };
    assert_eq!([false, true].map(is_cancelled), [true, false]);
}
