//! PostgreSQL is not running, and no process of it is left.

pub mod closed;
mod restart;
mod resume;
mod upgraded;

use super::context::Context;
use super::steps::{configure, fence, older_data, outdated, release, upstream};
use super::{handover, inherit, rejoin, requests};
use crate::core::judge::tenure::{Lock, Tenure};
use crate::core::reason::Reason;
use crate::core::rules::steps::upstream::Source;
use crate::core::seen::{ControlState, Job, Process, RewindState};
use crate::dcs::PgRole;
use crate::ids::MemberName;
use crate::wal::{Lsn, Timeline};
use std::time::Duration;

/// After this many failed starts a leader releases the lock. Its data is not removed.
const STARTS_BEFORE_STEPPING_ASIDE: u32 = 3;

pub fn decide(cx: &mut Context) -> Reason {
    if cx.memory.role.is_unknown() {
        let replica = cx.seen.postgres.signal_file;
        cx.memory.role.found_stopped(replica);
        if !replica {
            cx.memory.leading.was_primary();
        }
    }
    if cx.paused() {
        return paused(cx);
    }
    match cx.lock.clone() {
        Lock::Mine(tenure) => leader_down(cx, tenure),
        Lock::Other(leader) if leader == cx.settings.me => start_alone(cx),
        Lock::Other(leader) => rejoin(cx, &leader),
        Lock::Free => nobody_leads(cx),
        Lock::Inherited => inherit::inherit(cx),
        Lock::Unknown(_) => start_alone(cx),
    }
}

fn paused(cx: &mut Context) -> Reason {
    if let Lock::Mine(tenure) = cx.lock {
        if let Some(reason) = restart::with_lock(cx) {
            return reason;
        }
        // If we stopped PostgreSQL for a handover, complete the handover or start it again, as without a pause.
        return if cx.stopped_to_hand_over() {
            leader_down(cx, tenure)
        } else {
            release::begin(cx, clean_shutdown(cx), Reason::ReleasedInPause)
        };
    }
    if let Some(reason) = restart::without_lock(cx) {
        return reason;
    }
    if cx.lock == Lock::Free
        && outdated::is_named(cx)
        && let Some(reached) = older_data::missing_on_disk(cx, None)
    {
        if !cx.seen.postgres.signal_file {
            older_data::await_choice(cx, reached);
        }
        return start_alone(cx);
    }
    if let Lock::Other(leader) = cx.lock.clone() {
        if let Some(reason) = requests::requested_reinit(cx, &leader) {
            return reason;
        }
        // During a pause, PostgreSQL is started automatically only if we stopped it for a switchover or a rewind.
        let demoted = cx.memory.role.is(PgRole::Demoted) && cx.memory.seen_job.is_some();
        let rewinds = matches!(
            cx.memory.rejoin.state(),
            RewindState::Need | RewindState::Done
        );
        if demoted || rewinds {
            return rejoin(cx, &leader);
        }
    }
    Reason::PausedDown
}

/// The end of WAL of a primary that was shut down by hand, for which lagging standbys wait after the pause. That of
/// reverted data is not published, because it would replace the position that shows the revert. Nor is it while a
/// switchover is pending: its candidate would need no votes, although the operator may start this server again.
fn clean_shutdown(cx: &Context) -> Option<(Timeline, Lsn)> {
    let control = cx.seen.postgres.control.as_ref()?;
    let is_last = control.state == ControlState::ShutDown
        && cx.view()?.failover.is_none()
        && !older_data::is_end_unknown(cx)
        && older_data::missing_on_disk(cx, None).is_none();
    is_last.then_some((control.timeline, control.checkpoint_end?))
}

fn too_early(cx: &mut Context) -> Option<Reason> {
    if cx.memory.requests.restart().is_some() {
        // A requested restart skips the delay: the operator has presumably fixed the cause.
        return None;
    }
    cx.too_early().then_some(Reason::StartBackoff {
        failed: cx.memory.starts.failed(),
    })
}

fn leader_down(cx: &mut Context, tenure: Tenure) -> Reason {
    if let Some(reason) = handover::after_stop_or_crash(cx) {
        return reason;
    }
    // Release the lock if we were just rewound, because PostgreSQL then cannot start without an
    // upstream. A restore of etcd can give the lock back to such a member.
    let needs_source = cx.memory.rejoin.state() == RewindState::Done
        && cx.settings.cluster.standby_cluster.is_none();
    if cx.memory.starts.failed() >= STARTS_BEFORE_STEPPING_ASIDE || needs_source {
        release::report_demotion(cx);
        return release::begin(cx, None, Reason::ReleasedForStart);
    }
    if let Some(reason) = too_early(cx) {
        return reason;
    }
    // The lease is about to expire, so a start would be followed by an immediate stop, in a loop.
    if cx.seen.now >= tenure.soft_deadline && !cx.paused() {
        cx.wake(tenure.deadline);
        return Reason::LeaseSpent;
    }
    start_leader(cx, &tenure)
}

/// Starts a former primary directly as the primary. Any other server starts in recovery and is promoted.
fn start_leader(cx: &mut Context, tenure: &Tenure) -> Reason {
    let control = cx.seen.postgres.control.as_ref();
    let was_primary = control.is_some_and(|control| control.state.is_of_a_primary());
    let in_place =
        was_primary && !cx.seen.postgres.signal_file && cx.memory.role.is_primary_or_promoted();
    if cx.settings.cluster.standby_cluster.is_some() {
        upstream::start(cx, Source::Outside);
        return Reason::StartStandby {
            leader: "the remote primary".into(),
        };
    }
    if !in_place {
        upstream::start(cx, Source::Nobody);
        return Reason::StartForPromotion;
    }
    if let Some(reached) = older_data::missing_on_disk(cx, None) {
        release::report_demotion(cx);
        return release::begin(cx, None, older_data::reason(reached));
    }
    if older_data::is_end_unknown(cx) {
        // Recovery finds the end, and the promotion begins a timeline on which no standby can have other WAL.
        upstream::start(cx, Source::Nobody);
        return Reason::StartForPromotion;
    }
    // The watchdog is checked as before a promotion. In pause the watchdog is not used.
    if cx.seen.watchdog_failed && !cx.paused() {
        release::report_demotion(cx);
        return release::begin(cx, None, Reason::ReleasedForWatchdog);
    }
    // Guarantee S2: the guardian process must know when to kill PostgreSQL before the server can
    // accept writes again.
    if !fence::may_open(cx, tenure) {
        return Reason::ArmFirst;
    }
    if !configure::before_start(cx) {
        return Reason::PreparePromotion {
            what: "synchronous standby names".into(),
        };
    }
    cx.start(Job::StartPrimary {
        timeout: cx.start_limit(),
    });
    Reason::RecoverPrimary
}

/// Rejoins the leader as a standby, after checking for diverged WAL.
fn rejoin(cx: &mut Context, leader: &MemberName) -> Reason {
    if let Some(view) = cx.view() {
        cx.memory.another_leads(cx.seen.now, view, leader);
    }
    release::report_demotion(cx);
    if let Some(reason) = requests::requested_reinit(cx, leader) {
        return reason;
    }
    let target = upstream::target(cx, leader);
    if cx.memory.rejoin.state() == RewindState::Initial && *cx.seen.postgres.upstream() != target {
        cx.memory.rejoin.doubt();
    }
    if let Some(reason) = rejoin::on_the_right_branch(cx, leader) {
        return reason;
    }
    if let Some(reason) = too_early(cx) {
        return reason;
    }
    upstream::start(cx, Source::Leader(leader));
    Reason::StartStandby {
        leader: leader.to_string(),
    }
}

/// There is no leader: start in recovery, so that our WAL position can be compared with those of the other members.
fn nobody_leads(cx: &mut Context) -> Reason {
    handover::waits_for_successor(cx)
        .or_else(|| upgraded::claim_before_start(cx))
        .or_else(|| resume::claim_before_start(cx))
        .unwrap_or_else(|| start_alone(cx))
}

fn start_alone(cx: &mut Context) -> Reason {
    if let Some(reason) = too_early(cx) {
        return reason;
    }
    if cx.seen.postgres.process != Process::Gone {
        return Reason::Orphans;
    }
    // A rewound server accepts connections only when it has replayed up to where its source was (PostgreSQL
    // documentation, pg_rewind, "How It Works"): without an upstream the start would time out.
    if cx.memory.rejoin.state() == RewindState::Done
        && cx.settings.cluster.standby_cluster.is_none()
    {
        cx.wake_in(Duration::from_secs(1));
        return Reason::WaitSource;
    }
    upstream::start(cx, Source::Outside);
    Reason::StartAlone
}

#[cfg(test)]
mod tests {
    use crate::core::decision::Action;
    use crate::core::rules::fixture::leader;
    use crate::core::seen::{ControlState, Process, Sql};
    use crate::dcs::txn::TxnOutcome;
    use crate::dcs::{Key, Op};
    use crate::ids::Revision;
    use crate::wal::Lsn;
    use serde_json::{Value, json};

    /// The position that a leader publishes when it finds PostgreSQL down in pause. It had published 100.
    fn published_in_pause(state: ControlState, end: u64) -> Option<u64> {
        let mut scene = leader(json!({"pause": true}))
            .key("config", r#"{"pause":true}"#)
            .key("status", r#"{"optime":100}"#);
        scene.seen.postgres.process = Process::Gone;
        scene.seen.postgres.sql = Sql::Refused;
        let control = scene.seen.postgres.control.as_mut().expect("is read");
        control.state = state;
        (control.checkpoint_end, control.wal_ends_by) = (Some(Lsn(end)), Some(Lsn(end)));
        let mut writes = scene.decide().0.actions.into_iter();
        let release = writes.find_map(|action| match action {
            Action::Write { txn, .. } if txn.then.contains(&Op::Delete(Key::Leader)) => Some(txn),
            _ => None,
        });
        let mut changes = release.expect("the lock is released").then.into_iter();
        changes.find_map(|change| match change {
            Op::Put {
                key: Key::Status,
                value,
                ..
            } => serde_json::from_str::<Value>(&value).ok()?["optime"].as_u64(),
            _ => None,
        })
    }

    #[test]
    fn a_leader_that_was_shut_down_in_pause_publishes_the_end_of_its_wal() {
        assert_eq!(published_in_pause(ControlState::ShutDown, 900), Some(900));
        assert_eq!(published_in_pause(ControlState::InProduction, 900), None);
        assert_eq!(published_in_pause(ControlState::ShutDown, 50), None);
    }

    #[test]
    fn a_restarted_agent_starts_a_crashed_primary_with_the_standbys_of_the_sync_key() {
        for mode in [true, false] {
            let scene = leader(json!({"synchronous_mode": mode}));
            let scene = scene.synchronous("a", "b", 0, "b");
            let mut scene = scene.wrote_sync(TxnOutcome::Committed(Revision(5)));
            scene.seen.postgres.conf = None;
            scene.seen.postgres.process = Process::Gone;
            assert_eq!(scene.orders().1.as_deref(), Some("b"), "mode {mode}");
        }
    }
}
