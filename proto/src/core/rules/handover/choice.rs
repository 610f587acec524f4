//! A preparation can take minutes, so the choice of the candidate is reviewed at its end.
//!
//! The worst case: the preparation runs a second time, for the other standby.

use crate::core::judge::{lag, transactions};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{peers, successor};
use crate::core::seen::Task;
use crate::dcs::FailoverRecord;

/// The candidate's lag is measured from our position at the end of the preparation.
pub fn note_position(cx: &mut Context) {
    if let (Some(sample), Some(handover)) = (cx.sample(), &mut cx.memory.handover) {
        handover.written = sample.flush_lsn;
    }
}

/// Replaces a candidate of our own choice that has much more to replay than another standby.
pub fn again(cx: &mut Context, record: &FailoverRecord) -> Option<Reason> {
    let handover = cx
        .memory
        .handover
        .as_ref()
        .filter(|handover| handover.may_choose_again)?;
    let request = successor::Request {
        switchover: true,
        candidate: None,
        site: record.site.clone(),
        written: handover.written,
    };
    let ready_at = cx
        .memory
        .preparation
        .as_ref()?
        .ready_at
        .filter(|_| cx.memory.hold.attempt.is_none())?;
    let backlog = |cx: &Context, name| {
        let status = peers::received_from(cx, name, ready_at)?.status.as_ref()?;
        Some(successor::updated(cx, name, status).backlog)
    };
    let current = backlog(cx, record.candidate.as_ref()?)
        .filter(|bytes| *bytes >= lag::NOTICEABLE_BACKLOG)?;
    let what = String::from("looking for a candidate with less to replay");
    let Some(round) = peers::once(cx, &peers::present(cx), ready_at) else {
        return Some(Reason::HandoverPreparing { what });
    };
    let other = successor::for_request(cx, &round, &request).ok()?;
    backlog(cx, &other).filter(|bytes| *bytes < current / 2)?;
    if !super::logical_slots::lost(cx, record, &other).is_empty()
        || super::damage::refusal(cx, record, &other).is_some()
    {
        return None;
    }
    // The new value counts as a new request, which names its candidate.
    cx.write(Task::Failover, transactions::name_candidate(record, &other));
    Some(Reason::HandoverPreparing { what })
}
