//! When a standby copies the leader's logical slots. PostgreSQL reads slots only when it starts, so
//! each copy restarts the standby: one standby at a time, never while the cluster may need it, and
//! with a growing delay between copies.

use crate::core::judge::slots;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::upstream;
use crate::core::seen::{Receiver, SqlSample};
use crate::dcs::MemberRecord;
use crate::ids::MemberName;
use std::time::Duration;

/// Staggers the restarts: each standby waits this long for every member whose name sorts before its
/// own. All standbys notice a new slot at the same time, and member keys show a restart too late to
/// coordinate them.
const TURN: Duration = Duration::from_secs(4);

/// How long this standby postpones its restart for a slot copy while another standby is down.
const PATIENCE: Duration = Duration::from_secs(60);

/// Starts copying missing logical slots from the leader, when it is this standby's turn to restart.
pub fn decide(cx: &mut Context, leader: &MemberName, sample: &SqlSample) -> Option<Reason> {
    let view = cx.view().filter(|_| cx.seen.dcs.confirmed)?;
    let missing = slots::to_copy(&cx.slot_input(view, sample));
    if missing.is_empty() {
        cx.memory.logical_slots.found_complete();
        return None;
    }
    let waited = cx.memory.logical_slots.found_missing(cx.seen.now);
    if cx
        .memory
        .logical_slots
        .no_copy_before()
        .is_some_and(|at| cx.seen.now < at)
    {
        return None;
    }
    let streams = |receiver: &Receiver| receiver.status == "streaming";
    let settled = sample.receiver.as_ref().is_some_and(streams)
        && !sample.closed
        && cx.seen.postgres.cut_off_epoch.is_none()
        && view.failover.is_none();
    let others: Vec<(&MemberName, &MemberRecord)> = view
        .members
        .iter()
        .map(|(name, entry)| (name, &entry.record))
        .filter(|(name, _)| **name != cx.settings.me && *name != leader)
        .collect();
    let before = others
        .iter()
        .filter(|(name, _)| **name < cx.settings.me)
        .count();
    let turn = TURN * u32::try_from(before).unwrap_or(u32::MAX);
    let all_there = others.iter().all(|(_, member)| serves(member)) || waited >= PATIENCE;
    if !settled || waited < turn || !all_there {
        cx.wake_in(Duration::from_secs(1));
        return None;
    }
    let reason = Reason::CopySlots {
        leader: leader.clone(),
        slots: missing.join(", "),
    };
    upstream::copy_slots(cx, cx.upstream_of(leader)?, missing);
    Some(reason)
}

/// Whether the member is a standby that could take over now. Replaying from an archive counts too.
fn serves(member: &MemberRecord) -> bool {
    match member.state.as_deref() {
        Some("running") => member.replication_state.is_some(),
        // The states that Patroni before 3.0.4 publishes.
        Some("streaming" | "in archive recovery") => true,
        _ => false,
    }
}
