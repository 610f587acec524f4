//! What the members' decision logs (journals) prove about one timeline switch in `/history`.

use crate::overview::change::Entry;
use crate::overview::evidence::Evidence;
use proto::core::reason::{Class, Rule};
use proto::dcs::HistoryLine;
use proto::wal::Timeline;

/// The maximum gap in bytes between the old leader's shutdown checkpoint and the start of the new
/// timeline, allowing for alignment and a page header. A larger gap means that the checkpoint
/// belongs to an earlier shutdown.
const PADDING_MAX: u64 = 64;

/// What became of the old leader's WAL, according to its own decision log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The WAL ends with a clean shutdown at the fork of the timelines.
    ShutDown,
    /// The member has reached a later timeline without discarding WAL.
    Rejoined,
    /// The member has discarded nothing so far.
    Untouched,
    /// The member has WAL that the new leader lacks, and has not rejoined.
    Diverged,
    /// The member was rewound or reinitialized, by its agent or by an operator.
    Discarded,
    /// The old leader's decision log is missing, too short, or has a gap.
    NotCovered,
}

/// The new leader of this `/history` line. After a restore, the earlier lines name none.
pub(super) fn promoted(entries: &[Entry], line: &HistoryLine) -> Option<String> {
    (line.new_leader.clone()).or_else(|| primary_of(entries, line.timeline.next()))
}

/// What the new leader knew when it took the lock for the promotion in this `/history` line.
pub(super) fn claim<'e>(entries: &'e [Entry], line: &HistoryLine) -> Option<&'e Evidence> {
    let promotes = |entry: &&Entry| {
        (entry.evidence.as_ref()).is_some_and(|e| e.promotes_to == Some(line.timeline.next()))
    };
    let promoted = promoted(entries, line)?;
    let own = entries.iter().rev().filter(|e| e.member == promoted);
    own.skip_while(|entry| !promotes(entry))
        .take_while(|entry| !matches!(entry.kind(), Rule::Leading | Rule::Following))
        .find(|entry| entry.is(Class::Claims))?
        .evidence
        .as_ref()
}

fn writes_on(entry: &Entry, timeline: Timeline) -> bool {
    entry.evidence.as_ref().is_some_and(|evidence| {
        (evidence.primary && evidence.timeline == Some(timeline))
            || evidence.promotes_to == Some(timeline)
    })
}

/// The member that was the primary on this timeline.
pub(super) fn primary_of(entries: &[Entry], timeline: Timeline) -> Option<String> {
    let own = entries.iter().filter(|entry| writes_on(entry, timeline));
    own.max_by_key(|entry| entry.wall_ms)
        .map(|entry| entry.member.clone())
}

/// Determines what happened to the old leader's WAL. Reads that member's decision log, starting at
/// its last decision as the primary of the old timeline.
pub(super) fn fate(entries: &[Entry], old: &str, line: &HistoryLine) -> Fate {
    let own: Vec<&Entry> = entries.iter().filter(|entry| entry.member == old).collect();
    let Some(led) = own
        .iter()
        .rposition(|entry| writes_on(entry, line.timeline))
    else {
        return Fate::NotCovered;
    };
    // Set after an agent restart, because an operator may have rewound the data meanwhile. Cleared
    // if the data is then still on the old timeline.
    let mut unwatched = false;
    // These two flags stay set even if the data is later seen on the old timeline, because that
    // data could be a restored backup.
    let (mut diverged, mut unmanaged) = (false, false);
    for entry in own.iter().skip(led) {
        let Some(evidence) = &entry.evidence else {
            return Fate::NotCovered;
        };
        unwatched |= evidence.agent_started;
        diverged |= entry.is(Class::Diverged);
        if let Some((timeline, end)) = evidence.shutdown
            && !diverged
            && timeline == line.timeline
            && end <= line.lsn
            && line.lsn.bytes_ahead_of(end) <= PADDING_MAX
            && !started_again(&own, entry, line)
        {
            return Fate::ShutDown;
        }
        if evidence.discards {
            return Fate::Discarded;
        }
        match evidence.timeline {
            Some(timeline) if timeline <= line.timeline => unwatched = false,
            Some(_) if diverged => return Fate::Discarded,
            Some(_) if unwatched || unmanaged => return Fate::NotCovered,
            Some(_) if evidence.streaming || evidence.primary => return Fate::Rejoined,
            Some(_) | None => {}
        }
        unmanaged |= entry.is(Class::Unmanaged);
    }
    match unwatched || unmanaged {
        _ if diverged => Fate::Diverged,
        true => Fate::NotCovered,
        false => Fate::Untouched,
    }
}

/// Whether the member started as the primary of the old timeline after the log entry `stopped`. If
/// so, the member may have committed transactions and crashed before logging another decision.
fn started_again(own: &[&Entry], stopped: &Entry, line: &HistoryLine) -> bool {
    let on_old = |entry: &Entry| {
        (entry.evidence.as_ref()).is_none_or(|evidence| evidence.timeline <= Some(line.timeline))
    };
    let mut later = own
        .iter()
        .skip_while(|entry| !std::ptr::eq(**entry, stopped));
    later.any(|e| e.is(Class::MayStartPrimary) && on_old(e))
}
