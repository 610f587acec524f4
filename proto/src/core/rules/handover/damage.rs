//! A switchover must not promote a member with damaged pages. A failover never asks, and neither does a leader that gives
//! way by itself.
//!
//! The worst case: all standbys are damaged, and every switchover needs `--accept-damage`.

use super::admission::is_planned;
use super::logical_slots;
use crate::core::judge::damage;
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers::Round;
use crate::core::rules::steps::successor::{self, Request};
use crate::dcs::FailoverRecord;
use crate::ids::MemberName;

/// Why this request must not promote `candidate`.
pub fn refusal(cx: &Context, record: &FailoverRecord, candidate: &MemberName) -> Option<String> {
    let applies = is_planned(cx, record) && !record.accept_damage;
    damage::refusal(cx.view().filter(|_| applies)?, candidate)
}

/// The `chosen` candidate if it is sound, or else another fit member that is, unless the request names its candidate. The
/// error is the reason for the refusal.
pub fn sound(
    cx: &Context,
    record: &FailoverRecord,
    (round, request): (&Round, &Request),
    chosen: MemberName,
) -> Result<MemberName, String> {
    let Some(why) = refusal(cx, record, &chosen) else {
        return Ok(chosen);
    };
    let is_harmless = |name: &MemberName| {
        refusal(cx, record, name).is_none() && logical_slots::lost(cx, record, name).is_empty()
    };
    successor::another(cx, (round, request), is_harmless).ok_or(why)
}
