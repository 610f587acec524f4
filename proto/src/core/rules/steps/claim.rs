//! Taking the leader lock, and the local conditions that forbid it.

use super::{epochs, outdated};
use crate::config::SyncMode;
use crate::core::judge::{sync, transactions};
use crate::core::reason::{Cause, Reason};
use crate::core::rules::context::Context;
use crate::core::seen::{Task, TimePromised};
use crate::dcs::{Key, Op, RecordState, SyncRecord};
use crate::time::MonoTime;

/// A local condition that forbids taking the lock now. It applies to both the leader race and quorum failover.
pub fn held_back(cx: &mut Context) -> Option<Reason> {
    if let Some(reason) = failed_lately(cx) {
        return Some(reason);
    }
    if cx.settings.tags.nofailover() {
        return Some(forbidden(cx, Some(Cause::NoFailoverTag), "nofailover"));
    }
    if cx.seen.watchdog_failed || !cx.seen.guardian.fit {
        let cause = match cx.seen.watchdog_failed {
            true => Cause::WatchdogUnusable,
            false => Cause::GuardianUnfit,
        };
        return Some(forbidden(
            cx,
            Some(cause),
            "watchdog or guardian cannot be used",
        ));
    }
    promised_time(cx)
}

pub fn failed_lately(cx: &mut Context) -> Option<Reason> {
    let at = cx
        .memory
        .candidacy
        .not_before
        .filter(|at| cx.seen.now < *at)?;
    cx.wake(at);
    Some(not_allowed(cx, "a recent promotion has failed"))
}

pub fn not_allowed(cx: &mut Context, why: &str) -> Reason {
    forbidden(cx, None, why)
}

/// As [`not_allowed`], with a cause where an operator has to act.
pub fn forbidden(cx: &mut Context, cause: Option<Cause>, why: &str) -> Reason {
    cx.memory.rejoin.doubt();
    Reason::NotAllowed {
        why: why.to_owned(),
        cause,
    }
}

/// Forbids taking the lock while we have agreed not to take over from a leader without etcd (a
/// failsafe grant, guarantee S20). The grant ends early if `/record` is released: only its holder
/// can have received a grant, and it releases the lock only when PostgreSQL cannot write (guarantee
/// S10). A missing `/leader` does not end the grant, since the key may merely have expired. Nor
/// does a released `/record` that is older than our WAL, because it comes from a backup of etcd.
pub fn promised_time(cx: &mut Context) -> Option<Reason> {
    let record = cx.view()?.record.as_ref().map(|entry| &entry.record);
    let known = cx.seen.postgres.wal_epoch;
    if record.is_some_and(|r| r.state == RecordState::Released && r.epoch >= known) {
        return None;
    }
    let until = promised_until(cx)?;
    if cx.seen.now >= until {
        return None;
    }
    cx.wake(until);
    Some(not_allowed(
        cx,
        "I promised a primary in failsafe mode not to take over yet",
    ))
}

/// When our last agreement not to take over (a failsafe grant) expires. If the disk does not show
/// what was granted before the agent's restart, assume a grant at the restart, unless this server
/// was the primary. If `failsafe_mode` is not set, grants need not be stored: see
/// [`failsafe::terms`](crate::core::judge::failsafe::terms).
pub fn promised_until(cx: &Context) -> Option<MonoTime> {
    let ttl = cx.settings.cluster.timing.ttl();
    let asked = cx.seen.failsafe_caller.as_ref();
    let chosen = cx.settings.cluster.failsafe_mode == Some(true);
    let earlier = match cx.seen.postgres.time_promised {
        TimePromised::Nothing => None,
        TimePromised::At(at) => Some(at),
        TimePromised::Unknown if chosen && !cx.memory.leading.last_primary => cx.memory.began,
        TimePromised::Unknown => None,
    };
    let asked = asked.map(|caller| caller.until(ttl));
    asked.max(earlier.map(|at| at + ttl))
}

/// Orders the transaction that takes the lock.
pub fn claim(cx: &mut Context) {
    let Some(view) = cx.view().filter(|_| cx.seen.dcs.confirmed) else {
        return;
    };
    if cx.seen.dcs.session.is_none() {
        return;
    }
    let claimant = epochs::claimant(cx);
    let mut txn = transactions::claim(view, &claimant);
    let strict = cx.settings.cluster.synchronous_mode_strict;
    let standbys = match cx.settings.cluster.synchronous_mode {
        // Guarantee S3: empty a restored `/sync`. Its standbys may lack commits, and would be
        // trusted again in the new epoch.
        _ if view.sync.is_active() && outdated::is_outdated(cx) => Some(Vec::new()),
        // `/sync` must name us before the promotion anyway. Writing it with the lock saves a round trip, and the
        // transaction fails if the old leader has changed the key.
        SyncMode::On => Some(sync::pre_promotion(view, &cx.settings.me, strict).standbys),
        SyncMode::Off | SyncMode::Quorum => None,
    };
    if let Some(standbys) = standbys {
        let value = SyncRecord::value(&cx.settings.me, &standbys, 0);
        txn.when.push(transactions::sync_as_read(&view.sync));
        txn.then.push(Op::put(Key::Sync, value));
    }
    cx.write(Task::Lock, txn);
}
