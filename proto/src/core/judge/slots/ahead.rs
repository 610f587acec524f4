//! Consumers that are ahead of the cluster after a failover.
//!
//! A logical slot may send a change before any standby has it. After a failover its consumer asks to continue at its old
//! position, and PostgreSQL silently skips what the new leader has committed before that. So the new leader advances
//! its WAL before it takes writes, and then compares each consumer's position with the fork.
//!
//! The worst cases: a consumer that is beyond the advance still skips commits, which is only reported. And a consumer
//! that connects, reads and connects again between two samples of the new leader is reported although it was not ahead.

use super::{SlotInput, lasting};
use crate::config::ClusterConfig;
use crate::core::judge::lag;
use crate::core::seen::{SlotRow, SqlSample};
use crate::dcs::{
    Ahead, CLAIMED, ClusterView, LogicalSlotRecords, RecordState, SlotFate, Unchecked,
};
use crate::time::WallTime;
use crate::wal::{Lsn, Timeline};

/// Where the last leader's WAL ends, if it has released the lock after a clean shutdown. In pause, an operator may have
/// started it again.
pub fn clean_end(view: &ClusterView, config: &ClusterConfig) -> Option<(Timeline, Lsn)> {
    let record = &view.record.as_ref()?.record;
    (record.final_position).filter(|_| record.state == RecordState::Released && !config.pause)
}

/// The position past which this standby must advance its WAL when it is promoted. `None` if it has no logical slot, or all
/// WAL up to the old leader's [`clean_end`].
pub fn advance_past(
    view: &ClusterView,
    sample: &SqlSample,
    clean_end: Option<(Timeline, Lsn)>,
) -> Option<Lsn> {
    let own = lag::position(sample);
    let is_complete = clean_end.is_some() && clean_end == sample.timeline.map(|on| (on, own));
    // A closed standby does not show its slots.
    let has_slots = sample.slots.iter().any(lasting::is_usable)
        || (sample.closed && lasting::records(view).any(|(_, it)| it.fate == SlotFate::Kept));
    let confirmed = lasting::records(view).filter(|(_, record)| record.fate == SlotFate::Kept);
    let known = confirmed.map(|(_, record)| record.confirmed);
    let known = known.chain(view.status.optime).fold(own, Lsn::max);
    (has_slots && !is_complete).then_some(known)
}

/// Where the cluster's history has left this timeline, or else a later one. `None` until `/history` shows it.
pub fn fork_after(view: &ClusterView, timeline: Timeline) -> Option<Lsn> {
    let mut lines = view.history.lines.iter();
    let line = lines.find(|line| line.timeline >= timeline && line.reason != CLAIMED)?;
    Some(line.lsn)
}

/// What the next `/status` says about the consumer of this slot of the leader.
pub(super) fn check(input: &SlotInput<'_>, row: &SlotRow) -> (Option<Unchecked>, Option<Ahead>) {
    let before = lasting::record(input.view, &row.name);
    let Some(before) = before.filter(|record| record.fate == SlotFate::Kept) else {
        return (None, None);
    };
    let awaited = before.unchecked.filter(|unchecked| !unchecked.resumed);
    let timeline = before.holder.as_ref().map(|(_, on)| *on);
    let left = timeline.filter(|on| Some(*on) < input.sample.timeline);
    let Some(unchecked) = awaited else {
        let new = left.map(|timeline| Unchecked {
            timeline,
            confirmed: before.confirmed,
            resumed: false,
        });
        return (new.or(before.unchecked), before.ahead);
    };
    let Some(fork) = fork_after(input.view, unchecked.timeline) else {
        return (awaited, before.ahead);
    };
    let position = unchecked
        .confirmed
        .max(row.requested_lsn.unwrap_or_default());
    if position > fork {
        let ahead = Ahead {
            fork,
            position,
            found: None,
        };
        return (None, Some(ahead));
    }
    let next = Unchecked {
        resumed: row.confirmed_flush_lsn > fork,
        ..unchecked
    };
    (row.requested_lsn.is_none().then_some(next), before.ahead)
}

/// Adds what only the leader's memory and clock know to the `records` for the next `/status`: no consumer is ahead of a
/// [`clean_end`] at which the new timeline began, and a new finding is dated `now`.
pub fn complete_records(
    records: &mut LogicalSlotRecords,
    view: &ClusterView,
    clean_end: Option<(Timeline, Lsn)>,
    now: WallTime,
) {
    let is_clean = |unchecked: &mut Unchecked| {
        let fork = fork_after(view, unchecked.timeline);
        fork.is_some_and(|fork| clean_end == Some((unchecked.timeline, fork)))
    };
    for (name, record) in records {
        let before = lasting::record(view, name);
        let mut judged = before.and_then(|before| before.unchecked);
        if judged.take_if(is_clean).is_some() {
            record.ahead = before.and_then(|before| before.ahead);
        }
        record.unchecked.take_if(is_clean);
        if let Some(ahead) = &mut record.ahead {
            ahead.found.get_or_insert(now);
        }
    }
}
