//! Taking back a promise to follow a leader no more.

use crate::core::decision::Action;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{Suspicion, Task};
use crate::dcs::RecordEntry;
use crate::ids::Epoch;

/// A newer epoch leads, or we do: the promise has served. The key goes first, the disk after.
pub fn withdraw_if_over(cx: &mut Context, entry: &RecordEntry) -> Option<Reason> {
    let promised = cx.seen.postgres.promised?;
    if promised >= entry.record.epoch {
        return None;
    }
    let why = format!("epoch {} leads now", entry.record.epoch);
    Some(withdraw(cx, promised, why))
}

/// Safe at any time: the transaction fails if a takeover has counted the promise.
pub fn withdraw(cx: &mut Context, promised: Epoch, why: String) -> Reason {
    cx.memory.suspicion = Suspicion::default();
    if cx.may(Task::Promise) {
        cx.push(Action::Withdraw(promised));
    }
    Reason::Withdraw { why }
}
