//! Resumes the paused poolers. PgBouncer has no time limit for a pause, so every member watches `/hold`.
//!
//! | member | resumes |
//! |---|---|
//! | the leader | as soon as it takes writes again |
//! | the member that paused | at once if the change did not begin; after [`SUCCESSOR_GRACE`] if another member is the primary |
//! | any | [`LIMIT`] after it first saw `/hold`, even without etcd |

use super::super::context::Context;
use super::super::steps::standing;
use super::{order, report, write};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::tenure::Lock;
use crate::core::seen::{HoldStep, Job, OpenHold, PoolerOrder, PoolerReport};
use crate::dcs::HoldRecord;
use std::time::Duration;

/// The longest time for which the poolers stay paused. After it, clients get errors if there is still no primary.
pub const LIMIT: Duration = Duration::from_secs(9);

/// How long the old primary waits for the new primary to resume the poolers, before it resumes them
/// itself. The new primary may run Patroni or an old version, or may not reach a pooler.
const SUCCESSOR_GRACE: Duration = Duration::from_secs(1);

/// The pause after the first failed `RESUME`. It doubles up to [`RETRY_MAX`].
const RETRY: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(4);

/// Resumes the paused poolers when that is due. Runs after the rules in every decision.
pub fn watch(cx: &mut Context) {
    let hold = &mut cx.memory.hold;
    hold.attempt = hold.attempt.take().filter(|attempt| attempt.wanted);
    if let Some(attempt) = &mut hold.attempt {
        attempt.wanted = false;
    }
    let step = hold.attempt.as_ref().map(|attempt| &attempt.step);
    let pausing = matches!(step, Some(HoldStep::Announce { .. } | HoldStep::Pause));
    if pausing {
        return;
    }
    let stored = cx.view().and_then(|view| view.hold.as_ref());
    let stored = stored.map(|entry| &entry.record);
    let Some(mut open) = current(cx, stored) else {
        return;
    };
    let stored = stored.filter(|stored| stored.started_at == open.record.started_at);
    let outdated = stored.is_some_and(|stored| merge(&mut open, stored));
    if outdated {
        write(cx, &open.record);
    }
    if !open.record.is_over() {
        resume_if_due(cx, &mut open);
    } else if !outdated && !open.resuming {
        let text = format!("the poolers are resumed: {}", open.record);
        return cx.log(LogLevel::Info, text);
    }
    cx.memory.hold.open = Some(open);
}

/// Whether the agent must delay its exit, because it may be the only agent that can resume the
/// poolers that it paused.
pub fn delays_exit(cx: &mut Context) -> bool {
    let own = |open: &&OpenHold| open.record.by == cx.settings.me;
    let Some(open) = cx.memory.hold.open.as_ref().filter(own) else {
        return false;
    };
    let until = open.since + LIMIT + SUCCESSOR_GRACE;
    cx.seen.now < until && {
        cx.wake_in(Duration::from_millis(100));
        true
    }
}

/// The current pause of the poolers, taken out of memory or else from `/hold`. The poolers are resumed even if that key
/// has disappeared.
fn current(cx: &mut Context, stored: Option<&HoldRecord>) -> Option<OpenHold> {
    let is_replaced = |open: &OpenHold| {
        // A finished pause in `/hold` may be an older one from a restored etcd, so it does not
        // replace the pause that we remember.
        let newer = |s: &HoldRecord| s.started_at != open.record.started_at && !s.is_over();
        stored.is_some_and(newer) && !open.resuming && (!open.unused || open.record.is_over())
    };
    let known = cx.memory.hold.open.take().filter(|open| !is_replaced(open));
    known.or_else(|| {
        let stored = stored.filter(|stored| !stored.is_over())?;
        Some(OpenHold::new(stored.clone(), cx.seen.now))
    })
}

/// Merges other members' updates of `/hold` into our copy. Returns whether etcd lacks something that we know.
fn merge(open: &mut OpenHold, stored: &HoldRecord) -> bool {
    let record = &mut open.record;
    if open.unused && !record.is_over() {
        return false;
    }
    record
        .paused
        .retain(|pooler| stored.paused.contains(pooler));
    record.held_ms = record.held_ms.max(stored.held_ms);
    record.clients = record.clients.max(stored.clients);
    if stored.not_covered.len() >= record.not_covered.len() {
        record.not_covered.clone_from(&stored.not_covered);
    }
    record != stored
}

/// Notes the result of a `RESUME`. Runs before the rules, which may send the next pooler command.
pub fn note_result(cx: &mut Context) {
    let Some(report) = report(cx) else {
        return;
    };
    let (now, configured) = (cx.seen.now, &cx.settings.cluster.poolers);
    let Some(open) = cx.memory.hold.open.as_mut().filter(|open| open.resuming) else {
        return;
    };
    open.resuming = false;
    let record = &mut open.record;
    if !report.done.is_empty() {
        record.clients = record.clients.saturating_add(report.clients);
        record.held_ms = u64::try_from(now.since(open.since).as_millis()).unwrap_or(u64::MAX);
    }
    // A pooler that does not respond is tried for as long as it is configured.
    let overdue = now.since(open.since) >= LIMIT;
    record.paused.retain(|pooler| {
        let removed = configured.iter().all(|p| p.console != pooler.console);
        !(report.done.contains(pooler) || (overdue && removed))
    });
    open.not_before = now + (RETRY * (1 << open.failures.min(8))).min(RETRY_MAX);
    open.failures = open.failures.saturating_add(1);
    if open.failures == 1 {
        log_failures(cx, report);
    }
}

fn log_failures(cx: &mut Context, report: &PoolerReport) {
    for why in &report.skipped {
        let text = format!("a pooler could not be resumed, and is tried again: {why}");
        cx.log(LogLevel::Error, text);
    }
}

fn resume_if_due(cx: &mut Context, open: &mut OpenHold) {
    let (now, end) = (cx.seen.now, open.since + LIMIT);
    if open.resuming {
        return;
    }
    if now < open.not_before {
        return cx.wake(open.not_before);
    }
    let wait = if open.unused || now >= end {
        Duration::ZERO
    } else if serves_clients(cx) || is_succeeded(cx, open) {
        now.until(end)
    } else {
        return cx.wake(end);
    };
    let poolers = open.record.paused.clone();
    open.resuming = order(cx, PoolerOrder::Resume { poolers, wait });
}

/// Whether this member is the primary, and is not about to stop.
fn serves_clients(cx: &Context) -> bool {
    let stops = |job: &Job| matches!(job, Job::Stop { .. } | Job::Restart { .. });
    let ordered = |action: &Action| matches!(action, Action::Start(job) if stops(job));
    standing::leader_until(cx).is_some()
        && cx.is_primary()
        && cx.unready.is_none()
        && !cx.seen.postgres.awaits_advance
        && !cx
            .seen
            .job
            .as_ref()
            .is_some_and(|running| stops(&running.job))
        && !cx.actions.iter().any(ordered)
}

/// Whether this member has paused the poolers, and another member has been the primary for
/// [`SUCCESSOR_GRACE`].
fn is_succeeded(cx: &mut Context, open: &mut OpenHold) -> bool {
    let Lock::Other(leader) = &cx.lock else {
        return false;
    };
    let role = cx.member(leader).and_then(|member| member.role.as_deref());
    if open.record.by != cx.settings.me || !matches!(role, Some("primary" | "master")) {
        return false;
    }
    let due = *open.replaced_at.get_or_insert(cx.seen.now) + SUCCESSOR_GRACE;
    if cx.seen.now < due {
        cx.wake(due);
    }
    cx.seen.now >= due
}
