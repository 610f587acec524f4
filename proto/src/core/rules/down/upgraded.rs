//! The first start after `pg_upgrade`.
//!
//! A stopped member normally starts in recovery and is promoted, which empties its unlogged tables. After an upgrade
//! there is no other member to compare positions with, so it takes the lock first and then starts as a primary.

use crate::core::judge::election::Verdict;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::claim;
use crate::core::rules::steps::claim::{Complete, Excluded};
use crate::core::seen::{Task, TaskResult};
use crate::dcs::PgRole;
use crate::dcs::txn::TxnOutcome;
use std::time::Duration;

/// How long the watch may take to show a claim that etcd has confirmed.
const WATCH_LIMIT: Duration = Duration::from_secs(5);

/// Claims the free lock while PostgreSQL is stopped. As always, PostgreSQL starts only after the
/// guardian process has confirmed the deadline for killing it (guarantee S2).
pub fn claim_before_start(cx: &mut Context) -> Option<Reason> {
    if !awaits_response(cx) {
        let complete = Complete::after_upgrade(cx)?;
        let admitted = claim::admit(cx, Excluded::lock_is_free(cx)?).ok()?;
        cx.memory.role.become_primary();
        admitted.claim(cx, &complete);
    }
    Some(Reason::Claim {
        verdict: Verdict::Best,
    })
}

/// The lease begins when both the response and the watch show our claim, in either order. At worst, the start waits
/// until the transaction times out, and then for [`WATCH_LIMIT`].
fn awaits_response(cx: &mut Context) -> bool {
    if !cx.memory.role.is(PgRole::Primary) {
        return false;
    }
    let record = cx.view().and_then(|view| view.record.as_ref());
    let revision = record.map(|entry| entry.modified);
    let unseen = cx.outcome(Task::Lock).filter(|outcome| {
        matches!(outcome.result, TaskResult::Txn(TxnOutcome::Committed(at)) if Some(at) > revision)
            && cx.seen.now < outcome.at + WATCH_LIMIT
            && cx.seen.finished.is_none()
    });
    if let Some(outcome) = unseen {
        cx.wake(outcome.at + WATCH_LIMIT);
    }
    unseen.is_some() || cx.seen.in_flight.contains(&Task::Lock)
}
