//! Shutdown of the agent.

use super::context::Context;
use super::hold::{self, Gate};
use super::lead;
use super::preparation::{self, Budget, PlannedStop};
use super::steps::{release, successor};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::tenure::Lock;
use crate::core::reason::Reason;
use crate::core::seen::{Job, Process, StopMode, StopReason, Urgency};
use crate::dcs::{PlannedChange, Trouble};
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use std::time::Duration;

/// How long a standby waits to be removed from `/sync` before it stops anyway (Patroni waits up to twice `loop_wait`;
/// commits hang no longer than this).
const LEAVE_SYNC_LIMIT: Duration = Duration::from_secs(4);

/// Stops PostgreSQL cleanly and releases the lock. During a pause both are left as they are, unless the exit would kill
/// PostgreSQL. Its clean stop then takes at worst the container's time limit, and ends with the same kill.
pub fn shutdown(cx: &mut Context) -> Reason {
    cx.probe(Duration::from_millis(100));
    let stopping = cx.is_stopping();
    // Guarantee S2: a running stop is completed. The pause flag may be outdated, and exiting would
    // leave a primary that nothing kills when its lease expires.
    let ends_container = cx.seen.requests.ends_container;
    if cx.paused() && !stopping && !(ends_container && cx.alive()) {
        if hold::delays_exit(cx) {
            return Reason::WaitSuccessor;
        }
        let why = match ends_container {
            true => "shut down",
            false => "PostgreSQL is not stopped, because the cluster is paused",
        };
        cx.push(Action::Exit {
            code: 0,
            why: why.into(),
        });
        return Reason::ShutdownDone;
    }
    if let Some(job) = &cx.seen.job {
        if !stopping && !job.cancelled {
            cx.push(Action::Cancel(job.id));
        }
        // The archiver may run for a long time, so release the lock once another member has all our
        // WAL.
        let end = cx.only_archives();
        if let Some(end) = end.filter(|_| matches!(cx.lock, Lock::Mine(_)))
            && successor::has_all_wal(cx, end, job.started)
        {
            cx.keep_leading = false;
            release::order(cx, Some(end));
            return Reason::ShutdownRelease;
        }
        return give_up_waiting(cx, job.started).unwrap_or(Reason::ShutdownStop);
    }
    if cx.alive() {
        // In pause no member takes over, so there is nothing to prepare.
        if !cx.paused()
            && let Some(reason) = leave_sync(cx).or_else(|| prepare(cx))
        {
            return reason;
        }
        let timeout = cx.settings.cluster.primary_stop_timeout;
        cx.start(Job::Stop {
            // A fast shutdown would first finish the recovery.
            mode: match cx.seen.postgres.recovers && cx.commits_wait() {
                true => StopMode::Immediate,
                false => StopMode::Fast,
            },
            checkpoint_first: false,
            timeout: (!timeout.is_zero()).then_some(timeout),
            why: StopReason::Shutdown,
        });
        return Reason::ShutdownStop;
    }
    match cx.seen.postgres.process {
        Process::Orphans => Reason::Orphans,
        // Guarantees S2, S10: an agent that has just started does not know yet whether a primary runs. The first
        // check always ends, even if the disk hangs.
        Process::Unknown if cx.seen.postgres.sql_at == MonoTime::default() => Reason::NotLookedYet,
        _ => release_and_exit(cx),
    }
}

/// Prepares the stop of the leader, if a standby can take over. Guarantee S2: the
/// leader stops waiting for that when its lease is in doubt.
fn prepare(cx: &mut Context) -> Option<Reason> {
    let request = cx.view()?.failover.as_ref();
    if request.is_some_and(|request| !request.is_switchover()) {
        // A failover never waits for a preparation.
        return None;
    }
    let soft_deadline = cx.tenure()?.soft_deadline;
    let successors: Vec<_> = successor::eligible(cx).cloned().collect();
    let leads = cx.seen.dcs.confirmed
        && cx.seen.guardian.alive
        && cx.seen.now < soft_deadline
        && cx.memory.stepping_down.is_none();
    let has_work = !successors.is_empty() || preparation::rewinding(cx).is_some();
    // `/sync` is empty for a moment when a synchronous standby is replaced.
    if (!has_work && !cx.memory.prepares(PlannedChange::Stop)) || !leads {
        return None;
    }
    if has_lost_its_standbys(cx) && preparation::rewinding(cx).is_none() {
        return None;
    }
    let planned = PlannedStop {
        change: PlannedChange::Stop,
        successors: &successors,
        now: false,
        budget: match cx.seen.requests.urgency {
            Urgency::Awaited => Budget::Unlimited,
            Urgency::Unknown => Budget::Signal,
            Urgency::Now => Budget::Spent,
        },
    };
    let Gate::Wait(what) = preparation::before(cx, &planned) else {
        return None;
    };
    if preparation::is_working(cx, PlannedChange::Stop) {
        lead::manage_standbys(cx);
    }
    cx.wake(soft_deadline);
    Some(Reason::ShutdownPreparing { what })
}

/// Whether no member receives our commits any more, as when all machines shut down. A preparation would then only add
/// commits that a failover loses.
fn has_lost_its_standbys(cx: &Context) -> bool {
    let Some((view, sample)) = cx.view().zip(cx.sample()) else {
        return false;
    };
    let mut receivers = sample
        .wal_senders
        .iter()
        .map(|sender| &sender.application_name);
    !receivers.any(|receiver| view.members.keys().any(|name| name.same_standby(receiver)))
}

/// Releases the lock and exits, once PostgreSQL is down.
fn release_and_exit(cx: &mut Context) -> Reason {
    let down = release::for_exit(cx);
    let (since, position) = (down.since(), down.shutdown().or_else(|| last_shutdown(cx)));
    cx.keep_leading = false;
    let ours = matches!(cx.lock, Lock::Mine(_) | Lock::Inherited);
    // The leader key expires anyway, so wait only a few seconds for an etcd that does not respond.
    if ours && cx.seen.now.since(since) < Duration::from_secs(5) {
        release::order(cx, position);
        cx.wake_in(Duration::from_millis(50));
        return Reason::ShutdownRelease;
    }
    if hold::delays_exit(cx) {
        return Reason::WaitSuccessor;
    }
    if ours {
        cx.log(
            LogLevel::Warning,
            "the leader key could not be released, it will expire",
        );
    }
    cx.push(Action::Exit {
        code: 0,
        why: "shut down".into(),
    });
    Reason::ShutdownDone
}

fn last_shutdown(cx: &Context) -> Option<(Timeline, Lsn)> {
    match &cx.seen.finished.as_ref()?.end {
        crate::core::seen::JobEnd::Stopped { shutdown } => *shutdown,
        _ => None,
    }
}

/// A synchronous standby publishes `nosync` and waits a moment, so that
/// commits do not hang on it.
fn leave_sync(cx: &mut Context) -> Option<Reason> {
    if !cx.settings.cluster.is_synchronous() || cx.settings.tags.nosync() || cx.is_primary() {
        return None;
    }
    let view = cx.view()?;
    let leading = matches!(cx.lock, Lock::Mine(_));
    let alone = view.sync.standbys.len() <= 1 && cx.settings.cluster.synchronous_mode_strict;
    if leading || alone || !view.sync.lists(&cx.settings.me) || !cx.seen.dcs.confirmed {
        return None;
    }
    let since = *cx.memory.leaving_sync.get_or_insert(cx.seen.now);
    if cx.seen.now.since(since) >= LEAVE_SYNC_LIMIT {
        return None;
    }
    cx.wake_in(Duration::from_millis(100));
    Some(Reason::ShutdownLeaveSync)
}

/// Guarantee L15: a stop that does not end must not keep the lock from the candidate of a failover.
fn give_up_waiting(cx: &mut Context, began: MonoTime) -> Option<Reason> {
    cx.tenure()?;
    if cx.is_killed() {
        cx.keep_leading = false;
        release::order(cx, None);
        return Some(Reason::ShutdownRelease);
    }
    let hangs = cx.memory.trouble.is_some_and(Trouble::hangs);
    let requested = cx.request().is_some_and(|request| !request.is_switchover());
    if !(requested && (hangs || cx.seen.now >= successor::kill_at(cx, began))) {
        return None;
    }
    if cx.seen.guardian.killing_since.is_none() {
        cx.push(Action::Fence);
    }
    Some(Reason::HandoverKill)
}
