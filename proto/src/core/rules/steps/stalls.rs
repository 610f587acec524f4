//! Detects stalls of this agent, and late extensions of its lease.

use crate::config::ClusterConfig;
use crate::core::decision::LogLevel;
use crate::core::judge::protocol;
use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::time::MonoTime;
use std::time::Duration;

/// An agent decides at least this often, even if nothing happens.
const DECISIONS_EVERY: Duration = Duration::from_secs(1);

/// Shorter delays occur on healthy machines.
const STALL_MIN: Duration = Duration::from_secs(1);

pub fn take_note(cx: &mut Context) {
    let now = cx.seen.now;
    let gap = cx.memory.stalls.decided(now);
    if gap >= DECISIONS_EVERY + STALL_MIN {
        let cause = "its machine was overloaded, paused or frozen";
        note(cx, gap, "this agent was stalled", cause);
    }
    let held = cx.seen.dcs.held.map(|held| (held.epoch, held.sent_at));
    let before = cx.memory.stalls.note_extension(held);
    if let (Some((was, before)), Some((epoch, at)), Lock::Mine(_)) = (before, held, &cx.lock) {
        let late = cx.memory.stalls.lateness(at.since(before));
        // A gap that failsafe mode has covered is not a stall.
        if was == epoch && late >= STALL_MIN && cx.memory.leading.failsafe_until() < Some(at + late)
        {
            let cause = "this machine, its network or etcd has stalled";
            note(cx, late, "the lease was not extended", cause);
        }
    }
    if let Some((epoch, at)) = held
        && before.is_none_or(|(was, _)| was != epoch)
        // A lease from before the agent's start was not claimed just now.
        && Some(at) >= cx.memory.began
        && now.since(at) >= Duration::from_millis(cx.settings.cluster.native.lease_ms) / 3
    {
        cx.memory.stalls.claim_was_slow(now);
        let cause = "this machine, its network or etcd is slow";
        note(
            cx,
            now.since(at),
            "the claim of the lock was not confirmed",
            cause,
        );
    }
    if let Some(record) = cx.view().and_then(|view| view.record.as_ref()) {
        cx.memory
            .stalls
            .note_holder(&record.record, &cx.settings.me, now);
    }
}

/// The lease for times in which a short one would stop a healthy leader, in milliseconds. It is about as long as a
/// Patroni leader survives without etcd.
pub fn long_lease_ms(config: &ClusterConfig) -> u64 {
    let two_thirds = config.timing.ttl().as_secs().min(900) * 2_000 / 3;
    config.native.lease_ms.max(two_thirds)
}

/// Whether something that happened `at` that time still calls for a longer lease.
pub fn is_recent(cx: &Context, at: Option<MonoTime>) -> bool {
    at.is_some_and(|at| cx.seen.now.since(at) < 2 * cx.settings.cluster.timing.ttl())
}

/// The lease to claim, in milliseconds. It must outlast two responses of etcd, to the claim and to the first renewal.
/// The worst case: after a slow claim, the next leader that is lost at once is replaced later, but before `ttl`.
pub fn first_lease_ms(cx: &Context) -> u64 {
    let config = &cx.settings.cluster;
    let may_grow = cx.view().is_some_and(protocol::all_ours);
    match may_grow && is_recent(cx, cx.memory.stalls.slow_claim_at()) {
        true => long_lease_ms(config),
        false => config.native.lease_ms,
    }
}

/// Records a stall. An overloaded machine stalls repeatedly, so only the first stall and a new
/// longest one are logged.
fn note(cx: &mut Context, length: Duration, what: &str, cause: &str) {
    let (stalls, config) = (&mut cx.memory.stalls, &cx.settings.cluster);
    let last = stalls.last_at();
    let is_new = last.is_none_or(|at| cx.seen.now.since(at) >= config.timing.ttl());
    let is_longest = length >= stalls.longest() + STALL_MIN;
    stalls.survived(length, cx.seen.now);
    if is_new || is_longest {
        let (seconds, patience) = (length.as_secs_f64(), config.native.patience);
        let text = format!("{what} for {seconds:.1} s: {cause} (garden.patience is {patience})");
        cx.log(LogLevel::Warning, text);
    }
}
