//! The first start after `pg_upgrade`.
//!
//! A stopped member normally starts in recovery and is promoted, which empties its unlogged tables. After an upgrade
//! there is no other member to compare positions with, so it takes the lock first and then starts as a primary.

use crate::core::judge::election::Verdict;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{claim, epochs};
use crate::core::seen::ControlState;
use crate::dcs::{Initialize, PgRole, RecordState};
use crate::wal::Timeline;

/// Claims the free lock while PostgreSQL is stopped. As always, PostgreSQL starts only after the
/// guardian process has confirmed the deadline for killing it (guarantee S2).
pub fn claim_before_start(cx: &mut Context) -> Option<Reason> {
    if !is_first_start(cx)? || claim::held_back(cx).is_some() {
        return None;
    }
    cx.memory.role = Some(PgRole::Primary);
    claim::claim(cx);
    Some(Reason::Claim {
        verdict: Verdict::Best,
    })
}

/// Whether `/initialize` got our identifier after we had released the lock
/// (`gardenctl adopt-upgrade`). No member has then led with this identifier, so no commit can be
/// missing here (guarantee S3). Taking the lock fails if `/record` changes meanwhile.
fn is_first_start(cx: &Context) -> Option<bool> {
    let (view, control) = (cx.view()?, cx.seen.postgres.control.as_ref()?);
    let entry = view.record.as_ref()?;
    let record = &entry.record;
    let adopted = view.initialize == Some(Initialize::System(control.system_id))
        && view.initialize_modified? > entry.modified;
    let released = record.state == RecordState::Released && record.owner == cx.settings.me;
    // Guarantee S23: a restored etcd may show the same keys again. The later epoch (leadership
    // number) on our disk then shows that this is not the first start.
    let unused = control.state == ControlState::ShutDown
        && control.timeline == Timeline::FIRST
        && !cx.seen.postgres.signal_file
        && epochs::highest_epoch(cx) <= record.epoch;
    Some(adopted && released && unused && cx.settings.cluster.standby_cluster.is_none())
}
