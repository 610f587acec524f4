//! Withdraws a standby's recorded disconnection from the leader (its cut-off), so that it may stream again.

use crate::core::decision::Action;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{Suspicion, Task};
use crate::dcs::RecordEntry;
use crate::ids::Epoch;

/// Allows streaming again once a new leader has taken over: withdraws the recorded disconnection in etcd, then on disk.
pub fn withdraw_if_over(cx: &mut Context, entry: &RecordEntry) -> Option<Reason> {
    let promised = cx.seen.postgres.promised?;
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
