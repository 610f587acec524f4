//! Maintains the local replication slots according to [`slots::plan`].

use crate::core::decision::{Action, LogLevel};
use crate::core::judge::slots;
use crate::core::judge::slots::SlotPlan;
use crate::core::rules::context::Context;
use crate::core::seen::{SqlSample, Task};
use crate::dcs::{ClusterView, LogicalSlotRecords, StatusRecord};
use std::time::Duration;

/// The check before a reinitialization can take hours, for which the slots must not retain WAL.
fn is_busy(cx: &Context) -> bool {
    cx.seen.job.as_ref().is_some_and(|job| !job.only_checks())
}

pub fn look_after(cx: &mut Context) {
    let (false, Some(sample), Some(view)) = (is_busy(cx), cx.open_sample(), cx.view()) else {
        return cx.memory.housekeeping.slot_history.interrupt();
    };
    let input = cx.slot_input(view, sample);
    let mut plan = slots::plan(&input);
    // Drop no slots while `/initialize` has no system identifier: the members and configuration are then unknown.
    let known = view.initialize.as_ref().and_then(|i| i.system()).is_some();
    if !known {
        plan.drop.clear();
    }
    if known && !cx.paused() {
        let history = &mut cx.memory.housekeeping.slot_history;
        let review = history.review(&input, cx.seen.now);
        plan.drop.extend(review.drop);
        for warning in review.warnings {
            cx.log(LogLevel::Warning, warning);
        }
    } else {
        cx.memory.housekeeping.slot_history.interrupt();
    }
    order_slots(cx, plan);
}

/// In failsafe mode `/status` is not updated, but the primary's failsafe request carries its slot positions. Idle slots
/// are advanced to them, so that WAL does not accumulate. No slot is created or dropped.
pub fn move_without_etcd(cx: &mut Context) {
    cx.memory.housekeeping.slot_history.interrupt();
    if !cx.settings.cluster.use_slots || is_busy(cx) {
        return;
    }
    let (Some(sample), Some(view)) = (cx.open_sample(), cx.view()) else {
        return;
    };
    let mut view = view.clone();
    // The primary learns the positions of cascading standbys from their responses.
    if sample.in_recovery {
        let ttl = cx.settings.cluster.timing.ttl();
        let caller = cx.seen.failsafe_caller.as_ref();
        let Some(caller) = caller.filter(|caller| cx.seen.now < caller.until(ttl)) else {
            return;
        };
        view.status.slots = caller.slots.clone();
    }
    let input = slots::SlotInput {
        me: &cx.settings.me,
        tags: &cx.settings.tags,
        view: &view,
        sample,
        config: &cx.settings.cluster,
    };
    let plan = slots::plan(&input);
    let moves = SlotPlan {
        advance: plan.advance,
        advance_logical: plan.advance_logical,
        ..SlotPlan::default()
    };
    order_slots(cx, moves);
}

/// The logical slots for the next `/status`.
pub fn records(cx: &Context, view: &ClusterView, sample: &SqlSample) -> Option<LogicalSlotRecords> {
    let mut records = slots::status_records(&cx.slot_input(view, sample))?;
    let clean_end = cx.memory.candidacy.clean_end();
    slots::complete_records(&mut records, view, clean_end, cx.seen.wall);
    Some(records)
}

/// Logs the lost slots and the consumers that are ahead, if the `next` `/status` is the first to have them.
pub fn log_gaps(cx: &mut Context, before: &StatusRecord, next: &StatusRecord) {
    for (name, record) in next.logical_slots.iter().flatten() {
        let known = before.logical_slots.as_ref().and_then(|all| all.get(name));
        let is_new = known.is_none_or(|known| known.fate != record.fate);
        if let Some(gap) = record.gap(name).filter(|_| is_new) {
            cx.log(LogLevel::Error, gap);
        }
        let is_new = known.is_none_or(|known| known.ahead != record.ahead);
        if let Some(ahead) = record.ahead.filter(|_| is_new) {
            cx.log(LogLevel::Error, ahead.text(name));
        }
    }
}

fn order_slots(cx: &mut Context, plan: SlotPlan) {
    let due = cx
        .memory
        .housekeeping
        .slots_done
        .is_none_or(|at| cx.seen.now.since(at) >= Duration::from_secs(1));
    if !plan.is_empty() && due && cx.may(Task::Slots) {
        cx.memory.housekeeping.slots_done = Some(cx.seen.now);
        cx.push(Action::Slots(plan));
    }
}
