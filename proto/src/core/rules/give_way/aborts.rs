//! Counts the leaders in a row that gave way before they had worked. Each doubles the limits of the next one, so a
//! fault that all members share does not pass the lock round for ever.
//!
//! The worst case: a leader whose fault is its own keeps the lock for about as long as the cluster has been without a
//! primary already. `gardenctl failover` does not wait for that.

use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::dcs::{MemberRecord, PgRole, RecordState, Trouble};

/// Notes whether the leader works, and takes over the count of the last one. Runs before the rules in every decision.
pub fn take_note(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    let works = |leader: &MemberRecord| {
        (leader.is_primary() || leader.role.as_deref() == Some(PgRole::StandbyLeader.as_str()))
            && leader.is_running()
            && !leader.trouble.is_some_and(Trouble::is_outage)
    };
    let leader = view
        .leader_name()
        .filter(|name| view.member(name).is_some_and(works));
    // A stall shows in the member key only after the patience.
    let proof = 2 * cx.settings.cluster.native.patience.duration();
    let aborts = &mut cx.memory.aborts;
    aborts.end_if_working_since(cx.seen.now - proof, &cx.settings.me);
    aborts.watch(leader, cx.seen.now);
    if matches!(cx.lock, Lock::Free | Lock::Other(_)) {
        let record = view.record.as_ref().map(|entry| &entry.record);
        let released =
            record.filter(|record| record.state == RecordState::Released && cx.lock == Lock::Free);
        aborts.without_lock(released.map_or(0, |record| record.aborts));
    }
}
