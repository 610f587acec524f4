//! The first start after `pg_upgrade`.
//!
//! A stopped member normally starts in recovery and is promoted, which empties its unlogged tables. After an upgrade
//! there is no other member to compare positions with, so it takes the lock first and then starts as a primary.

use crate::core::judge::election::Verdict;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::claim;
use crate::core::rules::steps::claim::{Complete, Excluded};
use crate::core::seen::Task;
use crate::dcs::PgRole;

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

/// The watch can show our claim before its response arrives, and only that starts the lease. At worst, the start waits
/// until the transaction times out.
fn awaits_response(cx: &Context) -> bool {
    cx.memory.role.is(PgRole::Primary) && cx.seen.in_flight.contains(&Task::Lock)
}
