//! Detects stalls of this agent, and late extensions of its lease.

use crate::core::decision::LogLevel;
use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::dcs::RecordState;
use std::time::Duration;

/// An agent decides at least this often, even if nothing happens.
const DECISIONS_EVERY: Duration = Duration::from_secs(1);

/// Shorter delays occur on healthy machines.
const STALL_MIN: Duration = Duration::from_secs(1);

pub fn take_note(cx: &mut Context) {
    let now = cx.seen.now;
    let before = cx.memory.stalls.decided_at.replace(now);
    let gap = before.map_or(Duration::ZERO, |at| now.since(at));
    if gap >= DECISIONS_EVERY + STALL_MIN {
        let cause = "its machine was overloaded, paused or frozen";
        note(cx, gap, "this agent was stalled", cause);
    }
    let held = cx.seen.dcs.held.map(|held| (held.epoch, held.sent_at));
    let before = std::mem::replace(&mut cx.memory.stalls.extended, held);
    if before != held {
        cx.memory.stalls.lease_wanted = None;
    }
    if let (Some((was, before)), Some((epoch, at)), Lock::Mine(_)) = (before, held, &cx.lock) {
        let late = at
            .since(before)
            .saturating_sub(cx.memory.stalls.extend_every);
        // A gap that failsafe mode has covered is not a stall.
        if was == epoch && late >= STALL_MIN && cx.memory.leading.failsafe_until() < Some(at + late)
        {
            let cause = "this machine, its network or etcd has stalled";
            note(cx, late, "the lease was not extended", cause);
        }
    }
    if let Some(record) = cx.view().and_then(|view| view.record.as_ref()) {
        let (record, stalls) = (&record.record, &mut cx.memory.stalls);
        let (held, ours) = (
            record.state == RecordState::Held,
            record.owner == cx.settings.me,
        );
        if std::mem::replace(&mut stalls.foreign_record, held && !ours) && held && ours {
            stalls.took_over_at = Some(now);
        }
    }
}

/// Records a stall. An overloaded machine stalls repeatedly, so only the first stall and a new
/// longest one are logged.
fn note(cx: &mut Context, length: Duration, what: &str, cause: &str) {
    let (stalls, config) = (&mut cx.memory.stalls, &cx.settings.cluster);
    let last = stalls.last_at.replace(cx.seen.now);
    let is_new = last.is_none_or(|at| cx.seen.now.since(at) >= config.timing.ttl());
    let is_longest = length >= stalls.longest + STALL_MIN;
    stalls.longest = stalls.longest.max(length);
    if is_new || is_longest {
        let (seconds, patience) = (length.as_secs_f64(), config.native.patience);
        let text = format!("{what} for {seconds:.1} s: {cause} (garden.patience is {patience})");
        cx.log(LogLevel::Warning, text);
    }
}
