//! The fencing rule (guarantees S2, S13). It alone sets and clears the deadline at which the guardian kills
//! PostgreSQL, and stops a server for lack of the lock. It runs before the other rules, whatever the job, the disk or
//! the monitoring query does.
//!
//! | first row that applies | deadline | PostgreSQL |
//! |---|---|---|
//! | paused | cleared, unless a writable server has lost the lock | left |
//! | the guardian has refused the server | kept | stopped now |
//! | a pause has just ended, and the primary has no rival | none, until it has [`resumed`] its leadership | left |
//! | not published yet | set by [`ready_to_publish`] | left |
//! | the lock is ours | that of the lease or the failsafe grants | stopped shortly before it, or in [`isolation`] |
//! | cannot write | cleared, unless a claim is pending | left |
//! | may write; another member leads, or our `/record` has expired | kept | stopped now |
//! | may write; the lock may become ours again | kept | stopped before the deadline, or after `retry_timeout` |

mod deadline;
mod grants;
mod isolation;
mod resumed;

pub use deadline::{may_open, ready_to_publish, within};
pub use grants::is_granted;
pub use resumed::reclaims_until;

use super::stop;
use crate::config::garden::RESERVE;
use crate::core::decision::Action;
use crate::core::judge::exposure::{self, Exposure};
use crate::core::judge::tenure::{Lock, Tenure};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{Job, Sql, StopMode, StopReason, Task};
use crate::dcs::Trouble;
use crate::time::MonoTime;

/// Applies the table. Returns the reason if no other rule may act on PostgreSQL in this decision.
pub fn decide(cx: &mut Context) -> Option<Reason> {
    let server = cx.exposure();
    let unlocked = server == Exposure::MayWrite && cx.tenure().is_none();
    let since = cx.memory.fencing.note_unlocked(unlocked, cx.seen.now);
    let reclaims = reclaims_until(cx);
    match (cx.tenure(), server) {
        _ if cx.paused() => paused(cx, server),
        // The worst case: a healthy server that was started by hand is restarted once, as the guardian's child.
        _ if cx.seen.postgres.unguarded => {
            return demote(cx, StopReason::Offline, StopMode::Fast, Reason::Unguarded);
        }
        _ if reclaims.is_some() => cx.wake(reclaims?),
        (_, Exposure::Unpublished) => {}
        (Some(tenure), _) => return with_lock(cx, &tenure, server),
        (None, Exposure::ReadOnly) if !may_change(cx) => deadline::clear(cx),
        (None, Exposure::ReadOnly | Exposure::Uncertain) => {}
        (None, Exposure::MayWrite) => return without_lock(cx, since),
    }
    None
}

/// Whether a read-only server may soon be another one: a job may have launched it since the last sample, or a pending
/// claim may lead to its promotion.
fn may_change(cx: &Context) -> bool {
    match cx.alive() {
        false => cx.seen.job.is_some(),
        true => cx.sample().is_some() && cx.seen.in_flight.contains(&Task::Lock),
    }
}

/// Stops a running primary whose claim to the free lock was refused.
pub fn depose(cx: &mut Context) -> Reason {
    demote(
        cx,
        StopReason::LostLock,
        StopMode::Immediate,
        Reason::NoLock,
    )
    .unwrap_or(Reason::NoLock)
}

/// A primary that lost the lock before it saw the pause keeps its deadline: its successor relies on that.
fn paused(cx: &mut Context, server: Exposure) {
    let ours = matches!(cx.lock, Lock::Mine(_) | Lock::Inherited);
    if cx.seen.requests.shutdown && !cx.is_stopping() {
        // The agent may exit in this decision, so a deadline that is not confirmed yet must be cleared as well.
        deadline::clear_before_exit(cx);
    } else if ours || server == Exposure::ReadOnly {
        deadline::clear(cx);
    }
}

fn with_lock(cx: &mut Context, tenure: &Tenure, server: Exposure) -> Option<Reason> {
    let leaves = cx.memory.stepping_down.is_some() || cx.seen.requests.shutdown;
    let writes = server == Exposure::MayWrite;
    if writes
        && cx.seen.guardian.armed.is_none()
        && let Some(reason) = cx.foreign_system()
    {
        // The agent is about to exit, and must not leave a primary without a deadline behind.
        return demote(cx, StopReason::LostLock, StopMode::Fast, reason);
    }
    if cx.seen.now < tenure.soft_deadline {
        cx.wake(tenure.soft_deadline);
        if writes && !leaves {
            grants::request(cx, tenure);
        }
        let restarts = cx.memory.role.is_primary_or_promoted();
        let will_lead = !leaves && cx.seen.job.is_none() && (cx.sample().is_some() || restarts);
        if writes || will_lead || cx.seen.guardian.armed.is_some() {
            deadline::set(cx, tenure);
        }
        if (writes || (restarts && cx.is_down() && !leaves))
            && isolation::may_be_replaced(cx, tenure)
        {
            return demote(cx, StopReason::Offline, StopMode::Fast, Reason::LeaseSpent);
        }
        return None;
    }
    cx.wake(tenure.deadline);
    if writes {
        deadline::set(cx, tenure);
    } else if leaves || !cx.alive() {
        return None;
    } else if cx.settings.cluster.standby_cluster.is_some() {
        // A standby leader accepts no writes, so it keeps running. A renewal sets its deadline again.
        if cx.sample().is_some() {
            deadline::clear(cx);
        }
        return cx.seen.job.is_none().then_some(Reason::FollowingBlind);
    }
    demote(cx, StopReason::Offline, StopMode::Fast, Reason::LeaseSpent)
}

/// The server may write, and has lacked the lock `since` then.
fn without_lock(cx: &mut Context, since: MonoTime) -> Option<Reason> {
    use StopMode::{Fast, Immediate};
    use StopReason::{LostLock, Offline};
    if exposure::job_makes_primary(cx.seen, &cx.memory) {
        return stop::cancel_job(cx, "the leader lock is not ours");
    }
    let (now, config) = (cx.seen.now, &cx.settings.cluster);
    // No member takes over before our last deadline, unless our standbys have disconnected from us.
    let guarded = cx.seen.guardian.armed.map(|armed| armed.deadline - RESERVE);
    let resumed = since.max(cx.memory.paused_at.unwrap_or(since));
    let to_reclaim = guarded.unwrap_or(resumed + config.timing.retry_timeout());
    // An unresponsive primary cannot show that it is fit to take the lock again.
    let hangs = cx.seen.postgres.sql == Sql::Silent && !cx.memory.role.is_unknown();
    let (due, why, mode, reason) = match (cx.foreign_system(), cx.lock.clone()) {
        (Some(_), Lock::Inherited) if guarded.is_some() => return None,
        (Some(reason), _) => (now, LostLock, Fast, reason),
        (None, Lock::Other(leader)) => {
            if let Some(view) = cx.view().filter(|_| !cx.is_stopping()) {
                cx.memory.another_leads(now, view, &leader);
            }
            let leader = leader.to_string();
            (now, LostLock, Immediate, Reason::LostLock { leader })
        }
        // An expired lease in `/record` cannot be renewed.
        (None, Lock::Inherited) if cx.is_native() => (now, LostLock, Fast, Reason::LeaseSpent),
        (None, Lock::Free) if hangs => (now, LostLock, Immediate, Reason::NoLock),
        (None, Lock::Free | Lock::Inherited) => (to_reclaim, LostLock, Immediate, Reason::NoLock),
        (None, Lock::Unknown(_)) => {
            let due = guarded.filter(|_| !hangs && !cx.being_promoted());
            let mode = if cx.is_primary() { Fast } else { Immediate };
            (due.unwrap_or(now), Offline, mode, Reason::LeaseSpent)
        }
        (None, Lock::Mine(_)) => return None,
    };
    if now < due {
        cx.wake(due);
        return None;
    }
    demote(cx, why, mode, reason)
}

/// Stops the server. Returns `None` if a stop job or the shutdown of the agent does that already.
fn demote(cx: &mut Context, why: StopReason, mode: StopMode, reason: Reason) -> Option<Reason> {
    cx.must_stop = true;
    let guardian = &cx.seen.guardian;
    let serves_clients = cx.seen.job.as_ref().is_some_and(|running| {
        matches!(
            running.job,
            Job::Stop {
                checkpoint_first: true,
                ..
            }
        ) && !running.goes_down()
    });
    let hangs = cx.is_stopping() && cx.memory.trouble.is_some_and(Trouble::hangs);
    if (serves_clients || hangs) && guardian.armed.is_none() && guardian.killing_since.is_none() {
        // A pause has removed the deadline, and this stop may take minutes or never end.
        cx.push(Action::Fence);
    }
    (!cx.is_stopping() && !cx.seen.requests.shutdown).then(|| stop::stop_for(cx, why, mode, reason))
}
