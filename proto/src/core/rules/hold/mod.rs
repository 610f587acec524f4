//! Pauses the PgBouncers during a planned change of the primary, so that clients wait instead of failing (a *hold*).
//!
//! ```text
//! survey ─▶ write /hold ─▶ PAUSE ─▶ the change ─▶ RESUME ─▶ write the result to /hold
//! ```
//!
//! No guarantee depends on a hold. Only the preparation of a planned stop calls [`before`], so a failover or
//! a demotion never waits for one. [`resume`] always resumes the poolers, even if the member that
//! paused them has died.

mod resume;

pub use resume::{LIMIT, delays_exit, note_result, watch};

use super::context::Context;

use crate::core::decision::{Action, LogLevel};
use crate::core::seen::{
    HoldAttempt, HoldStep, OpenHold, PoolerOrder, PoolerReport, Task, TaskResult,
};
use crate::dcs::{Compare, HoldRecord, Key, Op, PlannedChange, Txn};
use std::time::Duration;

/// The timeout of each step. It is well below [`resume::LIMIT`], so a `PAUSE` that ends in time is
/// still in force.
const STEP_LIMIT: Duration = Duration::from_secs(5);

/// Whether a planned change may begin.
pub enum Gate {
    /// The change may begin.
    Open,
    /// The change must wait; the text says what is being done. The caller must ask again in every decision, or the
    /// attempt ends.
    Wait(String),
    /// The change is refused, for this reason.
    Refused(String),
}

/// Pauses the poolers before a planned change. With `insist`, a failure to pause is reported but does not refuse the
/// change.
pub fn before(cx: &mut Context, change: PlannedChange, insist: bool) -> Gate {
    if cx.settings.cluster.poolers.is_empty() {
        abandon(cx, change);
        return Gate::Open;
    }
    let begun = cx.memory.hold.attempt.take();
    let mut attempt = begun.filter(|a| a.change == change).unwrap_or(HoldAttempt {
        change,
        step: HoldStep::Survey,
        since: cx.seen.now,
        ordered: false,
        wanted: true,
    });
    match advance(cx, &mut attempt, insist) {
        Ok(Some(what)) => {
            attempt.wanted = true;
            cx.memory.hold.attempt = Some(attempt);
            Gate::Wait(what.into())
        }
        Ok(None) => Gate::Open,
        Err(why) if insist => {
            cx.log(
                LogLevel::Warning,
                format!("continuing without pausing PgBouncer: {why}"),
            );
            Gate::Open
        }
        Err(why) => Gate::Refused(format!("clients cannot be held: {why}; --now goes ahead")),
    }
}

/// Ends an attempt to pause the poolers, because the change begins without it.
pub fn abandon(cx: &mut Context, change: PlannedChange) {
    if cx.memory.hold.prepares(change) {
        cx.memory.hold.attempt = None;
        let text = "continuing without pausing PgBouncer: the primary has failed, or garden.poolers was removed";
        cx.log(LogLevel::Warning, text);
    }
}

/// Takes the next step of pausing the poolers. Returns what it waits for, or `None` once they are paused.
fn advance(
    cx: &mut Context,
    attempt: &mut HoldAttempt,
    insist: bool,
) -> Result<Option<&'static str>, String> {
    if cx.seen.now.since(attempt.since) >= STEP_LIMIT {
        return Err(match attempt.step {
            HoldStep::Announce { .. } => {
                "the key /hold could not be written to etcd in time".into()
            }
            _ => "the poolers have not responded in time".into(),
        });
    }
    if attempt.step == HoldStep::Survey {
        survey(cx, attempt, insist)?;
    }
    announce(cx, attempt);
    if let Some(report) = report(cx).filter(|_| attempt.step == HoldStep::Pause) {
        return paused(cx, report, insist).map(|()| None);
    }
    cx.wake(attempt.since + STEP_LIMIT);
    Ok(Some("pausing the poolers"))
}

fn next(cx: &Context, attempt: &mut HoldAttempt, step: HoldStep) {
    (attempt.step, attempt.since, attempt.ordered) = (step, cx.seen.now, false);
}

fn survey(cx: &mut Context, attempt: &mut HoldAttempt, insist: bool) -> Result<(), String> {
    if !attempt.ordered {
        attempt.ordered = order(cx, PoolerOrder::Survey(cx.settings.cluster.poolers.clone()));
        return Ok(());
    }
    let Some(report) = report(cx) else {
        return Ok(());
    };
    if !report.obstacles.is_empty() && !insist {
        return Err(report.obstacles.join("; "));
    }
    // The new value of `/hold` replaces the last one, so it inherits the poolers that could not be resumed.
    let earlier = cx.memory.hold.open.iter();
    let earlier = earlier.flat_map(|open| &open.record.paused);
    let earlier = earlier.filter(|pooler| !report.done.contains(pooler));
    let record = HoldRecord {
        by: cx.settings.me.clone(),
        change: attempt.change,
        started_at: cx.seen.wall.to_iso(),
        paused: report.done.iter().chain(earlier).cloned().collect(),
        held_ms: 0,
        clients: 0,
        not_covered: report.skipped.clone(),
    };
    let own = report.done.len();
    next(cx, attempt, HoldStep::Announce { record, own });
    Ok(())
}

/// Lists the poolers in `/hold`, and pauses them once etcd has committed that.
fn announce(cx: &mut Context, attempt: &mut HoldAttempt) {
    let HoldStep::Announce { record, own } = &attempt.step else {
        return;
    };
    let stored = cx.view().and_then(|view| view.hold.as_ref());
    if stored.is_none_or(|entry| entry.record != *record) {
        return write(cx, record);
    }
    let pause = PoolerOrder::Pause {
        poolers: record.paused.iter().take(*own).cloned().collect(),
        not_after: attempt.since + STEP_LIMIT,
    };
    if order(cx, pause) {
        cx.memory.hold.open = Some(OpenHold {
            unused: true,
            ..OpenHold::new(record.clone(), cx.seen.now)
        });
        // The step's timer is not reset, because the other members time the pause from the write of `/hold`.
        attempt.step = HoldStep::Pause;
    }
}

fn paused(cx: &mut Context, report: &PoolerReport, insist: bool) -> Result<(), String> {
    let refused = !report.obstacles.is_empty() && !insist;
    let Some(open) = &mut cx.memory.hold.open else {
        return Ok(());
    };
    open.unused = refused;
    open.record.not_covered.extend(report.obstacles.clone());
    if refused {
        return Err(report.obstacles.join("; "));
    }
    let record = open.record.clone();
    for sentence in &record.not_covered {
        let text = format!("not covered by the hold: {sentence}");
        cx.log(LogLevel::Warning, text);
    }
    for pooler in &record.paused {
        let (console, databases) = (&pooler.console, pooler.databases.join(", "));
        let text = format!("holding the clients of {databases} in {console}");
        cx.log(LogLevel::Info, text);
    }
    Ok(())
}

fn is_busy(cx: &Context) -> bool {
    let ordered = |action: &Action| matches!(action, Action::Poolers(_));
    cx.seen.in_flight.contains(&Task::Poolers) || cx.actions.iter().any(ordered)
}

/// Sends a command to the poolers unless one is running, so that a `RESUME` never overtakes this member's `PAUSE`.
fn order(cx: &mut Context, order: PoolerOrder) -> bool {
    let idle = !is_busy(cx);
    if idle {
        cx.push(Action::Poolers(order));
    }
    idle
}

/// The result of the last pooler command, once it has ended.
fn report<'a>(cx: &Context<'a>) -> Option<&'a PoolerReport> {
    match &cx.outcome(Task::Poolers)?.result {
        TaskResult::Poolers(report) if !is_busy(cx) => Some(report),
        _ => None,
    }
}

/// Replaces `/hold` as it was last read, even if its value is garbled.
fn write(cx: &mut Context, record: &HoldRecord) {
    let Some(view) = cx.view().filter(|_| cx.seen.dcs.confirmed) else {
        return;
    };
    let key = Key::Hold.to_string();
    let garbled = view.garbled.iter().find(|garbled| garbled.key == key);
    let modified = view.hold.as_ref().map(|entry| entry.modified);
    let unchanged = match modified.or(garbled.map(|garbled| garbled.modified)) {
        Some(revision) => Compare::Unchanged(Key::Hold, revision),
        None => Compare::Absent(Key::Hold),
    };
    let put = Op::put(Key::Hold, record.to_value());
    cx.write(Task::ClientHold, Txn::when(vec![unchanged], vec![put]));
}
