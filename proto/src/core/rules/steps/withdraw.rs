//! Withdraws a standby's recorded disconnection from the leader (its cut-off), so that it may stream again.

use super::outdated;
use crate::core::decision::Action;
use crate::core::judge::transactions;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{DataDir, Suspicion, Task};
use crate::ids::Epoch;

/// Allows streaming again once a new leader has taken over: withdraws the recorded disconnection in etcd, then on disk.
pub fn withdraw_if_over(cx: &mut Context) -> Option<Reason> {
    let promised = cx.seen.postgres.promised?;
    if promised == Epoch::UNKNOWN {
        // The withdrawal fails if the leader has changed meanwhile, so it is safe whatever the file recorded.
        let can_store = cx.seen.postgres.data_dir == DataDir::Initialised;
        let is_current = cx.seen.dcs.confirmed && !outdated::is_outdated(cx);
        let why = "the file garden.state was unreadable";
        return (can_store && is_current).then(|| withdraw(cx, promised, why.into()));
    }
    let entry = cx.view()?.record.as_ref()?;
    if promised >= entry.record.epoch {
        return None;
    }
    let why = format!("epoch {} leads now", entry.record.epoch);
    Some(withdraw(cx, promised, why))
}

/// Withdraws our recorded disconnection from the leader. This is always safe: the transaction fails
/// if a takeover has already relied on the disconnection.
pub fn withdraw(cx: &mut Context, promised: Epoch, why: String) -> Reason {
    cx.memory.suspicion = Suspicion::default();
    if cx.may(Task::Promise) {
        cx.push(Action::Withdraw(promised));
    }
    Reason::Withdraw { why }
}

/// Withdraws a cut-off that etcd has and our disk lacks, because the member was rebuilt or etcd was restored. Returns a
/// reason while that key could count, because the member must not stream then (guarantee S19).
pub fn without_its_disk(cx: &mut Context) -> Option<Reason> {
    let view = cx.view().filter(|_| cx.seen.dcs.confirmed)?;
    let epoch = view.fences.get(&cx.settings.me)?.promise.epoch;
    let postgres = &cx.seen.postgres;
    if epoch == Epoch(0) || postgres.promised.is_some() || postgres.data_dir == DataDir::Unknown {
        return None;
    }
    cx.write(Task::Promise, transactions::withdraw(view, cx.settings));
    let counts = view.record.as_ref()?.record.epoch == epoch && view.sync.lists(&cx.settings.me);
    counts.then(|| Reason::Withdraw {
        why: "its data directory has no record of the disconnection".into(),
    })
}
