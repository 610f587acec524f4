//! A switchover must not lose a logical slot. A failover never asks, and neither does a leader that gives way by itself.
//!
//! The worst case: no standby can get a copy, and every switchover needs `--drop-logical-slots`.

use super::admission::is_planned;
use crate::core::judge::slots;
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers::Round;
use crate::core::rules::steps::successor::{self, Request};
use crate::dcs::FailoverRecord;
use crate::ids::MemberName;

/// The slots that this request would lose without permission if `candidate` took over.
pub fn lost(cx: &Context, record: &FailoverRecord, candidate: &MemberName) -> Vec<String> {
    match cx.view().zip(cx.member(candidate)) {
        Some((view, member)) if is_planned(cx, record) && !record.drop_logical_slots => {
            slots::lost_with(view, &cx.settings.cluster, cx.open_sample(), member)
        }
        _ => Vec::new(),
    }
}

/// The `chosen` candidate if it has all slots, or else another fit member that has them, unless the request names its
/// candidate. The error is the reason for the refusal.
pub fn keeper(
    cx: &Context,
    record: &FailoverRecord,
    (round, request): (&Round, &Request),
    chosen: MemberName,
) -> Result<MemberName, String> {
    let lacking = lost(cx, record, &chosen).join(", ");
    if lacking.is_empty() {
        return Ok(chosen);
    }
    let keeps_all = |name: &MemberName| lost(cx, record, name).is_empty();
    successor::another(cx, (round, request), keeps_all).ok_or_else(|| {
        format!(
            "{chosen} has no copy of these logical slots, so their consumers would lose changes: {lacking}. \
             `gardenctl doctor` says how it gets them. To lose them, add --drop-logical-slots (in REST: drop_logical_slots)"
        )
    })
}
