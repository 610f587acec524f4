//! When a standby copies the leader's logical slots. PostgreSQL reads slots only when it starts, so
//! each copy restarts the standby: one standby at a time, never while the cluster may need it, and
//! with a growing delay between copies.

use crate::core::decision::LogLevel;
use crate::core::judge::slots::{self, Absence};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::upstream;
use crate::core::seen::{Phase, Receiver, RunningJob, SqlSample};
use crate::dcs::{FailoverRecord, MemberRecord};
use crate::ids::MemberName;
use std::time::Duration;

/// Staggers the restarts: each standby waits this long for every member whose name sorts before its
/// own. All standbys notice a new slot at the same time, and member keys show a restart too late to
/// coordinate them.
const TURN: Duration = Duration::from_secs(4);

/// How long this standby postpones its restart for a slot copy while another standby is down.
const PATIENCE: Duration = Duration::from_secs(60);

/// How long the leader may take to list another standby in `/sync`, after it has removed this one.
const REPLACEMENT_LIMIT: Duration = Duration::from_secs(3);

/// No copy starts this shortly before a scheduled switchover. An earlier one must, or the switchover would be refused.
const BEFORE_SWITCHOVER_MS: i64 = 120_000;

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
    let streams = |receiver: &Receiver| receiver.streams();
    let settled = sample.receiver.as_ref().is_some_and(streams)
        && !sample.closed
        && cx.seen.postgres.cut_off_epoch.is_none()
        && view
            .failover
            .as_ref()
            .is_none_or(|request| is_far_off(cx, request));
    if !settled {
        cx.memory.logical_slots.start_over();
    }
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
    match slots::absence(&cx.slot_input(view, sample)) {
        Absence::Harmless => {}
        Absence::Replaceable => {
            make_way(cx, view.sync.lists(&cx.settings.me));
            return None;
        }
        Absence::Harmful => {
            if cx.memory.logical_slots.found_needed() {
                let (scope, me, names) = (&cx.settings.scope, &cx.settings.me, missing.join(", "));
                let text = format!(
                    "this standby lacks logical slots ({names}), and is not restarted to copy them while commits \
                     need it. `gardenctl restart {scope} {me}` copies them"
                );
                cx.log(LogLevel::Warning, text);
            }
            return None;
        }
    }
    let reason = Reason::CopySlots {
        leader: leader.clone(),
        slots: missing.join(", "),
    };
    upstream::copy_slots(cx, cx.upstream_of(leader)?, missing);
    Some(reason)
}

/// Publishes `nosync` until the leader has replaced this standby in `/sync`. If it does not, that counts as a failed copy.
fn make_way(cx: &mut Context, is_listed: bool) {
    let limit = match is_listed {
        // A Patroni leader reacts in its next cycle.
        true => cx.settings.cluster.timing.loop_wait() * 2 + REPLACEMENT_LIMIT,
        false => REPLACEMENT_LIMIT,
    };
    if cx.memory.logical_slots.make_way(cx.seen.now) >= limit {
        cx.memory.logical_slots.copy_ended(cx.seen.now);
    }
    cx.wake_in(Duration::from_millis(200));
}

/// Whether commits have come to need this standby while its copy is being prepared.
pub fn is_needed_again(cx: &Context, job: &RunningJob) -> bool {
    let before_the_stop = cx
        .open_sample()
        .filter(|_| !job.phase.is_stopping() && job.phase != Phase::Starting);
    let seen = cx.view().zip(before_the_stop);
    seen.is_some_and(|(view, sample)| {
        slots::absence(&cx.slot_input(view, sample)) == Absence::Harmful
    })
}

fn is_far_off(cx: &Context, request: &FailoverRecord) -> bool {
    let at = request
        .scheduled_at
        .as_ref()
        .and_then(|schedule| schedule.at);
    at.is_some_and(|at| cx.seen.wall.millis_until(at) > BEFORE_SWITCHOVER_MS)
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
