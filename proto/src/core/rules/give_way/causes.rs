//! Why a leader gives way, since when, and how long each cause may last.

use super::crash;
use crate::core::judge::health;

use crate::core::rules::context::Context;
use crate::core::rules::handover;
use crate::core::seen::{ControlState, DISK_SILENT, DataDir, Job, Sql, Task};
use crate::dcs::{PgRole, Trouble};
use crate::time::MonoTime;
use std::time::Duration;

/// After this time, an unreadable data directory no longer counts as a transient fault.
const UNREADABLE_LIMIT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Crash,
    Recovery,
    SlowStart,
    StuckPromotion,
    HungRestart,
    Stall(Trouble),
    Unreadable,
}

/// A cause, when it began, and its time limit.
pub type Finding = (Cause, MonoTime, Duration);

pub fn findings(cx: &Context) -> impl Iterator<Item = Finding> + use<> {
    let rows = [
        crash,
        recovery,
        stuck_promotion,
        stall,
        slow_start,
        unreadable,
    ];
    let patience = cx.settings.cluster.native.patience.duration();
    // A crash has no start from which a longer limit could count, so after an abort it becomes a slow start.
    let stretched =
        |(cause, since, limit)| (cause, since, cx.memory.aborts.stretch(limit, patience));
    let automatic = rows.map(|row| row(cx).filter(|_| !cx.paused()).map(stretched));
    // This one also serves an operator's request, so it applies in pause. It does not release the lock.
    automatic.into_iter().chain([hung_restart(cx)]).flatten()
}

/// A standby is writable sooner than a dead postmaster could recover. This is tried once: if no member takes the lock,
/// PostgreSQL is restarted locally.
fn crash(cx: &Context) -> Option<Finding> {
    let down = cx.is_down() && cx.seen.job.is_none() && !cx.stopped_to_hand_over();
    (down && (cx.settings.cluster.primary_start_timeout.is_zero() || crash::may_hand_over(cx)))
        .then_some((Cause::Crash, cx.seen.now, Duration::ZERO))
}

/// The postmaster survives a killed backend, and begins the recovery by itself.
fn recovery(cx: &Context) -> Option<Finding> {
    let recovers =
        cx.seen.postgres.recovers && cx.alive() && cx.seen.job.is_none() && cx.request().is_none();
    (recovers && crash::may_hand_over(cx)).then_some((Cause::Recovery, cx.seen.now, Duration::ZERO))
}

/// A server that merely does not respond to the monitoring query is not starting, and never causes a failover.
fn slow_start(cx: &Context) -> Option<Finding> {
    let since = cx.memory.server.starting_since()?;
    let starts = match &cx.seen.job {
        Some(running) => running.job.is_start() && cx.sample().is_none(),
        None => cx.alive() && matches!(cx.seen.postgres.sql, Sql::Rejecting | Sql::Refused),
    };
    // A timeout of zero asks for a failover after a crash, not after the clean stop of a restart or a switchover.
    let waited = cx.seen.finished.as_ref().and_then(|last| match last.job {
        Job::Restart { timeout, .. } if last.at == since => Some(timeout),
        _ => None,
    });
    let control = cx.seen.postgres.control.as_ref();
    let crashed = control.is_some_and(|control| control.state == ControlState::InCrashRecovery);
    let limit = match (waited.is_some() || cx.stopped_to_hand_over()) && !crashed {
        true => cx.start_limit(),
        false => cx.settings.cluster.primary_start_timeout,
    };
    // The job of a restart has already waited for its own timeout.
    let mut limit = limit.saturating_sub(waited.unwrap_or_default());
    // Somebody else has stopped the server, which has nothing to recover, and waits for its archiver without a limit.
    // The worst case: a failover instead of a late restart, and the agents archive the remaining WAL.
    if cx.seen.job.is_none() && control.is_some_and(|c| c.state == ControlState::ShutDown) {
        limit = limit.min(cx.settings.cluster.timing.ttl());
    }
    (starts && cx.request().is_none()).then_some((Cause::SlowStart, since, limit))
}

/// WAL replay counts as progress, because the other members would have to replay the same WAL.
fn stuck_promotion(cx: &Context) -> Option<Finding> {
    let moved_at = cx.memory.promotion.as_ref()?.moved_at();
    // Synchronous standbys cannot be set without a session, so this promotion cannot begin. The worst case: another
    // member leads although the login would have been repaired a moment later.
    let is_hopeless = cx.sample().is_some_and(|sample| sample.locked_out)
        && cx.settings.cluster.is_synchronous()
        && !cx.being_promoted();
    let limit = match is_hopeless {
        true => Duration::ZERO,
        false => cx.settings.cluster.timing.ttl(),
    };
    Some((Cause::StuckPromotion, moved_at, limit))
}

/// The stop within a restart has no time limit, and would keep a failover waiting.
fn hung_restart(cx: &Context) -> Option<Finding> {
    let running = cx.seen.job.as_ref().filter(|running| !running.cancelled)?;
    let hangs =
        matches!(running.job, Job::Restart { .. }) && cx.memory.trouble.is_some_and(Trouble::hangs);
    let wanted = cx.has_stalled_too_long() || cx.request().is_some();
    (hangs && wanted).then_some((Cause::HungRestart, running.started, Duration::ZERO))
}

/// The worst case is a failover for a stall that would have ended a moment later. `garden.primary_stall_timeout: 0`
/// rules it out.
fn stall(cx: &Context) -> Option<Finding> {
    let (config, now) = (&cx.settings.cluster, cx.seen.now);
    let (trouble, since) = health::trouble(&cx.seen.health, config, now)?;
    let limit = health::takeover_at((trouble, since), config)?.since(since);
    let serves = cx.memory.role.is(PgRole::Primary) && cx.alive() && cx.seen.job.is_none();
    // If overload has stalled the postmaster, the same load would stall the next leader.
    let lately = |at| at >= since && now.since(at) < config.timing.ttl() / 3;
    let overloaded =
        trouble == Trouble::NoSessions && cx.memory.stalls.last_at().is_some_and(lately);
    let refused = cx
        .outcome(Task::Failover)
        .is_some_and(|last| now.since(last.at) < config.timing.loop_wait());
    let killed = handover::kills(cx);
    let requested = cx.request().is_some() || refused || killed;
    (serves && !overloaded && !requested).then_some((Cause::Stall(trouble), since, limit))
}

/// Existing sessions may still work. A disk that hangs is a stall instead, because it may recover.
fn unreadable(cx: &Context) -> Option<Finding> {
    let since = cx.memory.server.unreadable_since()?;
    let refuses =
        matches!(&cx.seen.postgres.data_dir, DataDir::Unreadable(why) if why != DISK_SILENT);
    (refuses && cx.alive() && cx.seen.job.is_none()).then_some((
        Cause::Unreadable,
        since,
        UNREADABLE_LIMIT,
    ))
}
