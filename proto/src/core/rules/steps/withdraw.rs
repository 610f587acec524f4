//! Withdraws a standby's recorded disconnection from the leader (its cut-off), so that it may stream again.

use super::outdated;
use crate::core::decision::Action;
use crate::core::judge::transactions;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{DataDir, Task};
use crate::ids::Epoch;

/// Allows streaming again once a new leader has taken over: withdraws the recorded disconnection in etcd, then on disk.
pub fn withdraw_if_over(cx: &mut Context) -> Option<Reason> {
    let cut_off_epoch = cx.seen.postgres.cut_off_epoch?;
    if cut_off_epoch == Epoch::UNKNOWN {
        // The withdrawal fails if the leader has changed meanwhile, so it is safe whatever the file recorded.
        let can_store = cx.seen.postgres.data_dir == DataDir::Initialised;
        let is_current = cx.seen.dcs.confirmed && !outdated::is_outdated(cx);
        let why = "the file garden.state was unreadable";
        return (can_store && is_current).then(|| withdraw(cx, cut_off_epoch, why.into()));
    }
    let entry = cx.view()?.record.as_ref()?;
    if cut_off_epoch >= entry.record.epoch {
        return None;
    }
    let why = format!("epoch {} leads now", entry.record.epoch);
    Some(withdraw(cx, cut_off_epoch, why))
}

/// Withdraws our recorded disconnection from the leader. This is always safe: the transaction fails
/// if a takeover has already relied on the disconnection.
pub fn withdraw(cx: &mut Context, cut_off_epoch: Epoch, why: String) -> Reason {
    cx.memory.suspicion.interrupt();
    if cx.may(Task::CutOff) {
        cx.push(Action::Withdraw(cut_off_epoch));
    }
    Reason::Withdraw { why }
}

/// Withdraws a cut-off that etcd has and our disk lacks, because the member was rebuilt or etcd was restored. Returns a
/// reason while that key could count, because the member must not stream then (guarantee S19).
pub fn without_its_disk(cx: &mut Context) -> Option<Reason> {
    let view = cx.view().filter(|_| cx.seen.dcs.confirmed)?;
    let epoch = view.fences.get(&cx.settings.me)?.cut_off.epoch;
    let postgres = &cx.seen.postgres;
    if epoch == Epoch(0)
        || postgres.cut_off_epoch.is_some()
        || postgres.data_dir == DataDir::Unknown
    {
        return None;
    }
    cx.write(Task::CutOff, transactions::withdraw(view, cx.settings));
    let counts = view.record.as_ref()?.record.epoch == epoch && view.sync.lists(&cx.settings.me);
    counts.then(|| Reason::Withdraw {
        why: "its data directory has no record of the disconnection".into(),
    })
}
