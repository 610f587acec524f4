//! Which commits each change of leader has lost, from `/history`, the members' decision logs
//! (journals) and their reports of discarded WAL.
//!
//! "Nothing lost" needs positive evidence. The absence of a report of discarded WAL proves nothing:
//! the member may run Patroni or have a new disk, or the report may have expired.

mod journal;
#[cfg(test)]
mod tests;
mod text;

use super::change::{self, Change, Entry};
use crate::lost::Tail;
use crate::rest::MemberReport;
use journal::Fate;
use proto::dcs::{ClusterView, HistoryLine};
use proto::ids::MemberName;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The input for the reports of lost commits (receipts).
#[derive(Clone, Copy, Debug)]
pub struct Sources<'a> {
    /// The cluster's keys in etcd.
    pub view: &'a ClusterView,
    /// The entries of all decision logs that could be read, in chronological order for each member.
    pub entries: &'a [Entry],
    /// `GET /garden` of each member that responded.
    pub documents: &'a BTreeMap<MemberName, MemberReport>,
}

/// Whether a change of leader has lost commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// No acknowledged commit was lost.
    NothingLost,
    /// There is not enough evidence to determine whether commits were lost.
    Unknown,
    /// Commits were lost that may have been acknowledged.
    Lost,
}

/// The evidence for whether commits were lost, or the reason why that is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// The old leader shut down cleanly, and the new leader had all its WAL.
    CleanShutdown,
    /// The old leader has rejoined without discarding anything.
    Rejoined,
    /// The old leader's diverged WAL was read to its end, and the commits in it were counted.
    Counted,
    /// The new leader had every commit that was acknowledged synchronously.
    Synchronous,
    /// The old leader does not respond, or its WAL has not been compared with the new leader's yet.
    NotBack,
    /// The old leader has WAL that the new leader lacks, and has not counted the commits in that WAL.
    Diverged,
    /// The WAL of the old leader could not be read to its end.
    Unreadable,
    /// The old leader has discarded its data, and has no report of what was discarded.
    NoRecord,
    /// The old leader's decision log does not cover the time of the leader change.
    NoJournal,
    /// The old leader is Patroni or an older agent.
    OtherSoftware,
    /// It is not known which member led before.
    OldLeaderUnknown,
}

/// A receipt: the report of which commits one change of leader has lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The timeline that began; `None` for discarded WAL that belongs to no line of `/history`.
    pub timeline: Option<Timeline>,
    /// The WAL position at which the new timeline forked from the old timeline.
    pub fork: Lsn,
    /// When the new timeline began.
    pub at: Option<WallTime>,
    /// The old leader.
    pub from: Option<String>,
    /// The new leader.
    pub to: Option<String>,
    /// The best evidence for whether commits were lost, or the reason why that is unknown.
    pub basis: Basis,
    /// The WAL that each member has discarded, most commits first. Entries overlap: a standby has part of the old
    /// leader's WAL.
    pub tails: Vec<Tail>,
}

impl Receipt {
    /// Whether commits were lost.
    pub fn state(&self) -> State {
        match self.state_of_commits() {
            // Discarded prepared transactions make the loss unknown: only the transaction manager
            // knows whether it had decided to commit them.
            State::NothingLost if self.prepared() > 0 => State::Unknown,
            state => state,
        }
    }

    /// The number of discarded transactions that were prepared, and neither committed nor rolled back.
    pub fn prepared(&self) -> u64 {
        self.tails
            .iter()
            .map(|tail| tail.prepared)
            .max()
            .unwrap_or(0)
    }

    /// Whether commits were lost, ignoring prepared transactions.
    fn state_of_commits(&self) -> State {
        match self.basis {
            Basis::Synchronous => State::NothingLost,
            _ if self.discarded() > 0 => State::Lost,
            Basis::CleanShutdown | Basis::Rejoined | Basis::Counted => State::NothingLost,
            _ => State::Unknown,
        }
    }

    /// Discarded commits, acknowledged or not. Each is counted once, however many members had it.
    pub fn discarded(&self) -> u64 {
        self.tails.first().map_or(0, |tail| tail.commits)
    }

    /// Commits that are lost and may have been acknowledged; `None` while the state is unknown.
    pub fn lost(&self) -> Option<u64> {
        match self.state() {
            State::NothingLost => Some(0),
            State::Unknown => None,
            State::Lost => Some(self.discarded()),
        }
    }

    /// Whether [`Self::lost`] is the whole loss, and not a lower bound.
    pub fn is_exact(&self) -> bool {
        // The count is exact only if all discarded commits end on one timeline, because the WAL of
        // two abandoned timelines may overlap.
        let mut ends = (self.tails.iter().filter(|tail| tail.commits > 0)).map(|t| t.end_timeline);
        let first = ends.next();
        match self.state() {
            State::NothingLost => true,
            State::Unknown => false,
            State::Lost => self.basis == Basis::Counted && ends.all(|end| Some(end) == first),
        }
    }
}

/// The last change of leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastChange {
    /// The phases of the change; `None` if no member's decision log has them.
    pub change: Option<Change>,
    /// Which commits the change has lost; `None` until the new leader has written `/history`.
    pub receipt: Option<Receipt>,
}

/// The last change of leader with its report of lost commits; `None` if there has been none. The
/// phases are omitted if the decision logs cover only an earlier change than the last line of
/// `/history`.
pub fn last(sources: &Sources<'_>) -> Option<LastChange> {
    let change =
        change::last_change(sources.entries.to_vec()).map(|change| change.with_hold(sources.view));
    let receipt = all(sources).into_iter().rfind(|r| r.timeline.is_some());
    let (change, receipt) = match (change, receipt) {
        (None, None) => return None,
        (Some(change), Some(receipt)) if change.timeline() > receipt.timeline => {
            (Some(change), None)
        }
        (Some(change), Some(receipt)) if !receipt.is_of(&change) => (None, Some(receipt)),
        both => both,
    };
    Some(LastChange { change, receipt })
}

impl Receipt {
    /// Whether this report of lost commits belongs to `change`. The timeline cannot always be
    /// compared, because older agents do not log it.
    pub fn is_of(&self, change: &Change) -> bool {
        self.to.as_ref() == Some(&change.to)
            && change
                .timeline()
                .is_none_or(|new| Some(new) == self.timeline)
    }
}

/// A report of lost commits for each line of `/history`, oldest first. Discarded WAL that belongs
/// to no line is reported first.
pub fn all(sources: &Sources<'_>) -> Vec<Receipt> {
    let listed = sources
        .documents
        .values()
        .filter_map(|report| report.lost.clone());
    let mut tails: Vec<Tail> = listed.flatten().collect();
    tails.sort_by_key(|tail| std::cmp::Reverse((tail.commits, tail.end)));
    let (mut receipts, mut before) = (Vec::new(), None);
    for line in &sources.view.history.lines {
        let own = tails.extract_if(.., |tail| belongs(tail, line)).collect();
        receipts.push(of_line(sources, line, before, own));
        before = Some(line);
    }
    while let Some((timeline, fork)) = tails.first().map(|tail| (tail.timeline, tail.fork)) {
        let same = |tail: &mut Tail| (tail.timeline, tail.fork) == (timeline, fork);
        let receipt = Receipt {
            timeline: None,
            fork,
            at: None,
            from: None,
            to: None,
            basis: Basis::OldLeaderUnknown,
            tails: tails.extract_if(.., same).collect(),
        };
        receipts.insert(0, receipt);
    }
    receipts
}

/// The line of `/history` at which discarded WAL forks off.
pub fn line_of<'v>(view: &'v ClusterView, tail: &Tail) -> Option<&'v HistoryLine> {
    view.history.lines.iter().find(|line| belongs(tail, line))
}

/// Whether the new leader's decision log shows that it had every synchronously acknowledged commit
/// at the promotion in this `/history` line.
pub fn was_synchronous(entries: &[Entry], line: &HistoryLine) -> bool {
    journal::claim(entries, line).is_some_and(|claim| claim.synchronous)
}

/// Whether this discarded WAL forks off at this `/history` line. The line's timeline may be higher
/// than that of the WAL, because a promotion can skip timeline numbers.
fn belongs(tail: &Tail, line: &HistoryLine) -> bool {
    tail.fork == line.lsn && tail.timeline <= line.timeline
}

fn of_line(
    sources: &Sources<'_>,
    line: &HistoryLine,
    before: Option<&HistoryLine>,
    tails: Vec<Tail>,
) -> Receipt {
    let skipped = before.is_some_and(|before| before.timeline.next() != line.timeline);
    let claim = journal::claim(sources.entries, line);
    let from = (before.and_then(|before| before.new_leader.clone()))
        .or_else(|| journal::primary_of(sources.entries, line.timeline))
        .or_else(|| Some(claim?.leader.as_ref()?.to_string()));
    let basis = match &from {
        // If timeline numbers were skipped, the old leader is unknown: another member may have been
        // the leader on an abandoned timeline.
        Some(old) if !skipped => old_leader(sources, line, old, &tails),
        _ => Basis::OldLeaderUnknown,
    };
    let mut receipt = Receipt {
        timeline: Some(line.timeline.next()),
        fork: line.lsn,
        at: line.timestamp.as_deref().and_then(WallTime::parse),
        from,
        to: journal::promoted(sources.entries, line),
        basis,
        tails,
    };
    // Cite synchronous replication only as a last resort, because it does not cover sessions that commit
    // asynchronously.
    if receipt.state_of_commits() != State::NothingLost && was_synchronous(sources.entries, line) {
        receipt.basis = Basis::Synchronous;
    }
    receipt
}

/// The evidence about lost commits from the old leader's reports of discarded WAL and from its
/// decision log.
fn old_leader(sources: &Sources<'_>, line: &HistoryLine, old: &str, tails: &[Tail]) -> Basis {
    if let Some(own) = tails.iter().find(|tail| tail.member.as_str() == old) {
        return match own.complete {
            true => Basis::Counted,
            false => Basis::Unreadable,
        };
    }
    let name = MemberName::from(old);
    let document = sources.documents.get(&name);
    let status = |key: &str| document?.status(key);
    let text = |key: &str| status(key).and_then(Value::as_str);
    let works = text("replication_state") == Some("streaming") || text("role") == Some("primary");
    let timeline = status("timeline").and_then(Value::as_u64);
    let is_back = works && timeline > Some(u64::from(line.timeline.0));
    let is_patroni = (sources.view.member(&name)).is_some_and(|m| m.capabilities.is_none());
    match journal::fate(sources.entries, old, line) {
        Fate::ShutDown => Basis::CleanShutdown,
        Fate::Rejoined => Basis::Rejoined,
        Fate::Untouched if is_back => Basis::Rejoined,
        _ if is_patroni || document.is_some_and(|d| d.lost.is_none()) => Basis::OtherSoftware,
        Fate::Discarded | Fate::Diverged if is_back => Basis::NoRecord,
        Fate::Diverged => Basis::Diverged,
        Fate::NotCovered if is_back => Basis::NoJournal,
        Fate::Untouched | Fate::Discarded | Fate::NotCovered => Basis::NotBack,
    }
}
