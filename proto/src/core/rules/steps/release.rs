//! Giving leadership up.

use super::{heirs, older_data, outdated, stop};
use crate::core::judge::tenure::Lock;
use crate::core::judge::transactions;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{Process, SteppingDown, StopMode, StopReason, Task};
use crate::dcs::{Key, Op, PgRole, RecordState, SyncRecord};
use crate::wal::{Lsn, Timeline};
use std::time::Duration;

/// Begins to give the lock up. From here on we do not take it back before the key is gone, even if
/// the first attempt to release it fails.
pub fn begin(cx: &mut Context, shutdown: Option<(Timeline, Lsn)>, reason: Reason) -> Reason {
    let down = SteppingDown::at(cx.seen.now).after_shutdown(shutdown);
    begin_with(cx, down, reason)
}

/// As [`begin`], with more to do than the release.
pub fn begin_with(cx: &mut Context, down: SteppingDown, reason: Reason) -> Reason {
    cx.memory.stepping_down = Some(down);
    let _ = step_down(cx);
    reason
}

/// Notes that we step down because the agent exits, unless we are stepping down already. The caller orders the release.
pub fn for_exit(cx: &mut Context) -> SteppingDown {
    let down = SteppingDown::at(cx.seen.now);
    *cx.memory.stepping_down.get_or_insert(down)
}

/// Keeps the end of WAL for the release, if PostgreSQL has stopped while we step down.
pub fn note_stop(cx: &mut Context, shutdown: Option<(Timeline, Lsn)>) {
    if let Some(down) = &mut cx.memory.stepping_down {
        *down = down.after_shutdown(shutdown);
    }
}

/// Reports the demotion to callbacks, which may move a virtual IP address, whatever happens to PostgreSQL next.
pub fn report_demotion(cx: &mut Context) {
    if cx.memory.role.demote() {
        cx.callback("on_role_change", PgRole::Demoted);
    }
}

/// Continues stepping down until we no longer hold the lock.
pub fn step_down(cx: &mut Context) -> Reason {
    cx.keep_leading = false;
    let Some(down) = cx.memory.stepping_down else {
        return Reason::Releasing;
    };
    if matches!(cx.lock, Lock::Other(_) | Lock::Free) {
        cx.memory.stepping_down = None;
        cx.wake_in(Duration::from_millis(1));
        return Reason::Releasing;
    }
    let harmless = match cx.seen.postgres.process {
        _ if cx.only_archives().is_some() || cx.is_killed() => true,
        _ if cx.may_write() => false,
        Process::Gone => true,
        Process::Alive { .. } => {
            cx.paused() || (cx.sample().is_some_and(|sample| sample.in_recovery) && !down.aborts())
        }
        Process::Unknown | Process::Orphans => false,
    };
    if !harmless && cx.paused() {
        // Guarantees S10 and S13: the lock is not released while PostgreSQL may write, and
        // PostgreSQL is not stopped during a pause.
        cx.memory.stepping_down = None;
        cx.wake_in(Duration::from_millis(1));
        return Reason::Releasing;
    }
    if !harmless {
        // Guarantee S10: stop PostgreSQL before releasing the lock.
        return match down.aborts() {
            _ if !cx.alive() && cx.seen.job.is_none() => Reason::Releasing,
            true => stop::stop_for(
                cx,
                StopReason::TooSlow,
                StopMode::Immediate,
                Reason::Releasing,
            ),
            false => stop::stop_for(cx, StopReason::LostLock, StopMode::Fast, Reason::Releasing),
        };
    }
    order(cx, down.shutdown());
    Reason::Releasing
}

/// Releases a `/record` that is left from before this machine was reverted. Otherwise the member would seem to lead
/// until its keys expire, and could not be named in a failover. The local PostgreSQL must be unable to write.
pub fn leftover(cx: &mut Context) {
    let record = cx.view().and_then(|view| view.record.as_ref());
    // Guarantee S1: a record with our name and another address may belong to a copy of this member that still leads.
    let was_written_here =
        record.is_some_and(|entry| entry.record.api_url.as_ref() == Some(&cx.settings.api_url));
    if cx.lock == Lock::Free && was_written_here && !cx.may_write() && outdated::knows_cluster(cx) {
        order(cx, None);
    }
}

/// Releases the leader lock. The local PostgreSQL must already be unable to write.
pub fn order(cx: &mut Context, shutdown: Option<(Timeline, Lsn)>) {
    let Some(view) = cx.view().filter(|_| cx.seen.dcs.confirmed) else {
        return;
    };
    let ours = view.leader_name() == Some(&cx.settings.me)
        || view.record.as_ref().is_some_and(|e| {
            e.record.owner == cx.settings.me && e.record.state == RecordState::Held
        });
    if ours {
        // After a clean shutdown the release writes `/status`, which the next election reads.
        let mut current = view.clone();
        current.status.confirmed = older_data::to_publish(cx);
        if let Some(entry) = &mut current.record {
            entry.record.aborts = cx.memory.aborts.total();
        }
        let mut txn = transactions::release(&current, cx.settings, shutdown);
        let heirs = heirs::at_release(cx, view);
        if !heirs.is_empty() {
            let value = SyncRecord::value(&cx.settings.me, &heirs, 0);
            txn.when.push(transactions::sync_as_read(&view.sync));
            txn.then.push(Op::put(Key::Sync, value));
        }
        let election = cx.memory.stepping_down.is_some_and(|down| down.election());
        if let Some(request) = cx.request().filter(|_| election) {
            let clear = transactions::clear_failover(request);
            txn.when.extend(clear.when);
            txn.then.extend(clear.then);
        }
        cx.write(Task::Lock, txn);
    }
}
