//! Whether a crashed primary hands over, instead of recovering in place.
//!
//! The worst cases: a recovery that would have taken a second costs a rewind; a second, unrelated crash within
//! [`CHAIN_WINDOW`] is recovered in place, as with Patroni.

use crate::core::decision::LogLevel;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{peers, successor};
use crate::dcs::RecordState;
use crate::ids::MemberName;
use std::time::Duration;

/// A leader that crashes this soon after the previous one is probably hit by the same query, and so would be the next.
const CHAIN_WINDOW: Duration = Duration::from_secs(600);

/// With this many bytes of WAL since the last checkpoint, recovery takes longer than a failover on a cloud disk.
const LONG_RECOVERY: u64 = 64 << 20;

/// Notes the failures of leaders. Runs before the rules in every decision.
pub fn take_note(cx: &mut Context) {
    let record = cx
        .view()
        .and_then(|view| view.record.as_ref())
        .map(|entry| &entry.record);
    if let Some(released) = record.filter(|record| record.state == RecordState::Released) {
        cx.memory.leader_failed_at = released.final_position.is_none().then_some(cx.seen.now);
    } else if cx.seen.postgres.recovers && follows_a_failure(cx) {
        let is_new =
            cx.memory.leader_failed_at.replace(cx.seen.now) < Some(cx.memory.server.open_at());
        if is_new
            && successor::costs_nothing(cx)
            && !cx.settings.cluster.primary_start_timeout_chosen
        {
            let text = "PostgreSQL recovers in place, because this is the second failure of a primary within ten minutes, \
                        and a query may crash each of them. `gardenctl failover` replaces this member";
            cx.log(LogLevel::Warning, text);
        }
    }
}

fn follows_a_failure(cx: &Context) -> bool {
    cx.memory
        .leader_failed_at
        .is_some_and(|at| cx.seen.now.since(at) < CHAIN_WINDOW)
}

/// Whether the primary may hand over before `primary_start_timeout`.
pub fn may_hand_over(cx: &Context) -> bool {
    cx.memory.role.is_primary_or_promoted()
        && !cx.settings.cluster.primary_start_timeout_chosen
        && !follows_a_failure(cx)
        && successor::costs_nothing(cx)
}

/// The successor of a crashed primary. The member key of a lost standby stays for `ttl`, so two must respond.
pub fn successor(cx: &Context, round: &peers::Round) -> Option<MemberName> {
    let runs = |name: &&MemberName| round.status(name).is_some_and(|status| !status.agent_only);
    let spare = round.answers().keys().filter(runs).count() >= 2;
    successor::best(cx, round)
        .filter(|_| spare || cx.settings.cluster.primary_start_timeout.is_zero())
}

/// Whether the running recovery has lasted too long, or has so much WAL to replay that it will.
pub fn recovery_is_long(cx: &Context, round: &peers::Round, candidate: &MemberName) -> bool {
    let patience = cx.settings.cluster.native.patience.duration();
    let both = round
        .status(candidate)
        .zip(cx.seen.postgres.control.as_ref());
    both.is_some_and(|(status, control)| {
        status.position.bytes_ahead_of(control.redo) >= LONG_RECOVERY
    }) || cx
        .memory
        .server
        .starting_since()
        .is_some_and(|since| cx.seen.now.since(since) >= patience)
}
