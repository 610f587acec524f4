//! Which WAL files the archive has, and which ones former primaries still owe to it.
//!
//! With `archive_mode = on`, only the primary archives, and only what it has written itself. Each member therefore
//! keeps a [`Ledger`]. A ledger only grows, so members merge theirs in any order, and need no leader for that.

use crate::ids::{MemberName, SystemId};
use crate::wal::{Lsn, Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Older timelines are forgotten.
const TIMELINES_MAX: usize = 500;

/// A file of the archive. Files sort in the order in which PostgreSQL archives them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalFile {
    /// The file's timeline.
    pub timeline: Timeline,
    /// The position divided by the segment size; `None` for the history file.
    pub segment: Option<u64>,
}

/// What is settled of one timeline: archived, or given up by the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Progress {
    /// Where the timeline begins. A restore, or another site, can use the same number for other WAL.
    begin: Option<Lsn>,
    /// The latest position at which its primary kept a ledger.
    reported: Option<Lsn>,
    /// The latest position at which its primary was Patroni or an older agent.
    unreported: Option<Lsn>,
    history: bool,
    /// Ranges of segments as start and exclusive end, sorted, with gaps between them.
    segments: Vec<(u64, u64)>,
}

/// What a member knows about the archive. Timelines before the first entry are not tracked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    system: Option<SystemId>,
    segment_bytes: u64,
    timelines: BTreeMap<Timeline, Progress>,
}

/// The response to `GET /garden/archive`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The member's ledger.
    pub ledger: Ledger,
    /// The owed files of ended timelines that the member has.
    pub holds: BTreeSet<WalFile>,
    /// On a primary, the last segment of its timeline that PostgreSQL has archived.
    pub last_archived: Option<WalFile>,
    /// The member's `archive_mode` is known not to be `on`, so it keeps no ledger.
    #[serde(default)]
    pub is_off: bool,
}

/// Consecutive files of one timeline that the archive is not known to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Debt {
    /// The first file.
    pub first: WalFile,
    /// The last file, which may be the first.
    pub last: WalFile,
}

impl Debt {
    /// The number of files.
    pub fn count(&self) -> u64 {
        self.last.segment.unwrap_or(0) - self.first.segment.unwrap_or(0) + 1
    }

    /// All of them, in order.
    pub fn files(self) -> impl Iterator<Item = WalFile> {
        (0..self.count()).map(move |index| WalFile {
            segment: self.first.segment.map(|first| first + index),
            ..self.first
        })
    }

    /// Whether `file` is one of them.
    pub fn contains(&self, file: WalFile) -> bool {
        (self.first..=self.last).contains(&file)
    }
}

impl Ledger {
    /// An empty ledger for the cluster with this system identifier and WAL segment size.
    pub fn new(system: SystemId, segment_bytes: u64) -> Self {
        Self {
            system: Some(system),
            segment_bytes,
            timelines: BTreeMap::new(),
        }
    }

    /// The size of a segment in bytes; 1 for a ledger of no cluster.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes.clamp(1, 1 << 30)
    }

    /// The cluster's system identifier; `None` for the ledger of a member that does not archive.
    pub fn system(&self) -> Option<SystemId> {
        self.system
    }

    /// Whether anything is recorded of this timeline.
    pub fn lists(&self, timeline: Timeline) -> bool {
        self.timelines.contains_key(&timeline)
    }

    /// Notes that the primary of this timeline has not responded. All its WAL is owed until a member knows better.
    pub fn expect(&mut self, timeline: Timeline) {
        self.timelines.entry(timeline).or_default();
    }

    /// The name of a file in `pg_wal`.
    pub fn name(&self, file: WalFile) -> String {
        let (timeline, per_log) = (file.timeline.0, (1 << 32) / self.segment_bytes());
        match file.segment {
            Some(number) => format!(
                "{timeline:08X}{:08X}{:08X}",
                number / per_log,
                number % per_log
            ),
            None => format!("{timeline:08X}.history"),
        }
    }

    /// The inverse of [`Self::name`]; `None` for other files, such as partial segments.
    pub fn parse(&self, name: &str) -> Option<WalFile> {
        let hex = |from: usize| u32::from_str_radix(name.get(from..from + 8)?, 16).ok();
        let segment = match name.get(8..)? {
            ".history" => None,
            _ => {
                Some(u64::from(hex(8)?) * ((1 << 32) / self.segment_bytes()) + u64::from(hex(16)?))
            }
        };
        Some(WalFile {
            timeline: Timeline(hex(0)?),
            segment,
        })
        .filter(|file| self.name(*file) == name)
    }

    /// Whether both ledgers are about the same files.
    pub fn is_of_same_cluster(&self, other: &Self) -> bool {
        (self.system, self.segment_bytes) == (other.system, other.segment_bytes)
    }

    /// Adds what another ledger of the same cluster knows.
    pub fn merge(&mut self, other: &Self) {
        if !self.is_of_same_cluster(other) {
            return;
        }
        for (timeline, progress) in &other.timelines {
            let own = self.timelines.entry(*timeline).or_default();
            if own
                .begin
                .zip(progress.begin)
                .is_some_and(|(own, other)| own != other)
            {
                continue;
            }
            own.begin = own.begin.or(progress.begin);
            own.reported = own.reported.max(progress.reported);
            own.unreported = own.unreported.max(progress.unreported);
            own.history |= progress.history;
            for (start, end) in &progress.segments {
                self.add(*timeline, *start, *end);
            }
        }
        while self.timelines.len() > TIMELINES_MAX {
            self.timelines.pop_first();
        }
    }

    /// Ties the tracked timelines to those of `history`. Returns the numbers that stood for other WAL; their records are reset.
    pub fn follow(&mut self, history: &TimelineHistory) -> Vec<Timeline> {
        let children = history
            .switches
            .iter()
            .skip(1)
            .map(|switch| switch.parent)
            .chain([history.timeline]);
        let mut replaced = Vec::new();
        for (timeline, switch) in children.zip(&history.switches) {
            if self.timelines.range(..=timeline).next().is_none() {
                continue;
            }
            let progress = self.timelines.entry(timeline).or_default();
            if progress.begin.is_some_and(|begin| begin != switch.switch) {
                *progress = Progress::default();
                replaced.push(timeline);
            }
            progress.begin = Some(switch.switch);
        }
        replaced
    }

    /// Notes that the primary keeps no ledger at `position`. Nothing of its timeline is owed until it reports again.
    pub fn cannot_follow(&mut self, timeline: Timeline, position: Lsn) {
        let progress = self.timelines.entry(timeline).or_default();
        // One more, so that this also outweighs a report from the same position.
        if progress.unreported <= progress.reported {
            progress.unreported = Some(Lsn(position.0.saturating_add(1)));
        }
    }

    fn add(&mut self, timeline: Timeline, start: u64, end: u64) {
        let ranges = &mut self.timelines.entry(timeline).or_default().segments;
        ranges.extend((start < end).then_some((start, end)));
        ranges.sort_unstable();
        ranges.dedup_by(|next, before| {
            let touches = next.0 <= before.1;
            if touches {
                before.1 = before.1.max(next.1);
            }
            touches
        });
    }

    /// Notes that the files from `first` to `last` of one timeline need no more care.
    pub fn settle(&mut self, first: WalFile, last: WalFile) {
        self.timelines.entry(first.timeline).or_default().history |= first.segment.is_none();
        self.add(
            first.timeline,
            first.segment.unwrap_or(0),
            last.segment.map_or(0, |last| last.saturating_add(1)),
        );
    }

    /// Notes the progress of PostgreSQL's archiver, which works in order: all of `timeline` before `written` is archived,
    /// up to the first file that is `ready`.
    pub fn archiver_reached(
        &mut self,
        timeline: Timeline,
        written: Lsn,
        ready: &BTreeSet<WalFile>,
    ) {
        let history = WalFile {
            timeline,
            segment: None,
        };
        let waiting = ready
            .iter()
            .filter(|file| file.timeline == timeline)
            .find_map(|file| file.segment);
        self.add(
            timeline,
            0,
            (written.0 / self.segment_bytes()).min(waiting.unwrap_or(u64::MAX)),
        );
        // Rounded, so that the ledger does not change with each commit.
        let rounded = Some(Lsn(written.0 - written.0 % self.segment_bytes()));
        let progress = self.timelines.entry(timeline).or_default();
        progress.reported = progress.reported.max(rounded);
        if !ready.contains(&history) {
            self.settle(history, history);
        }
    }

    /// Whether the primary of this timeline reports what it archives.
    pub fn tracks(&self, timeline: Timeline) -> bool {
        self.timelines
            .get(&timeline)
            .is_some_and(|progress| progress.reported > progress.unreported)
    }

    /// Whether the file needs no more care.
    pub fn is_settled(&self, file: WalFile) -> bool {
        self.timelines
            .get(&file.timeline)
            .is_some_and(|progress| match file.segment {
                Some(number) => progress
                    .segments
                    .iter()
                    .any(|(start, end)| (*start..*end).contains(&number)),
                None => progress.history,
            })
    }

    /// The unsettled files that a recovery along `history` needs, up to the last complete segment before `position`. The
    /// segment in which a timeline ends is not needed, because the next timeline begins with a copy of it.
    pub fn debts(&self, history: &TimelineHistory, position: Lsn) -> Vec<Debt> {
        let ends = history
            .switches
            .iter()
            .map(|switch| (switch.parent, switch.switch));
        // A new cluster has no segment 0.
        let (mut debts, mut begin, unknown) = (Vec::new(), 1, Progress::default());
        for (timeline, end) in ends.chain([(history.timeline, position)]) {
            let end = end.0 / self.segment_bytes();
            let mut next = std::mem::replace(&mut begin, end);
            if self.timelines.range(..=timeline).next().is_none() {
                continue;
            }
            let (progress, file) = (
                self.timelines.get(&timeline).unwrap_or(&unknown),
                |segment| WalFile { timeline, segment },
            );
            if progress.unreported > progress.reported {
                continue;
            }
            if !progress.history && timeline > Timeline::FIRST {
                debts.push(Debt {
                    first: file(None),
                    last: file(None),
                });
            }
            for (from, to) in progress.segments.iter().copied().chain([(end, end)]) {
                if next < from.min(end) {
                    debts.push(Debt {
                        first: file(Some(next)),
                        last: file(Some(from.min(end) - 1)),
                    });
                }
                next = next.max(to);
            }
        }
        debts
    }
}

/// The member that archives `file`: the leader if it has the file, and otherwise the first by name that has it.
pub fn archiver_of<'r>(
    file: WalFile,
    leader: &MemberName,
    reports: &'r BTreeMap<MemberName, Report>,
) -> Option<&'r MemberName> {
    let holders = reports
        .iter()
        .filter(|(_, report)| report.holds.contains(&file));
    holders
        .map(|(name, _)| name)
        .min_by_key(|name| *name != leader)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SIZE: u64 = 16 << 20;

    fn file(timeline: u32, segment: u64) -> WalFile {
        WalFile {
            timeline: Timeline(timeline),
            segment: Some(segment),
        }
    }

    fn history() -> TimelineHistory {
        TimelineHistory::parse(Timeline(4), "1\t0/50000A0\tx\n2\t0/9000000\tx\n").unwrap()
    }

    #[test]
    fn a_timeline_whose_primary_never_reported_is_owed_whole() {
        let mut ledger = Ledger::new(SystemId(1), SIZE);
        assert_eq!(ledger.debts(&history(), Lsn(9 * SIZE)), []);
        ledger.archiver_reached(Timeline(1), Lsn(5 * SIZE), &[file(1, 3), file(1, 4)].into());
        ledger.archiver_reached(Timeline(4), Lsn(9 * SIZE), &[file(1, 3)].into());
        let debts = ledger.debts(&history(), Lsn(10 * SIZE + 1));
        let shown: Vec<_> = debts
            .iter()
            .map(|debt| format!("{} {}", ledger.name(debt.first), debt.count()))
            .collect();
        assert_eq!(
            shown,
            [
                "000000010000000000000003 2",
                "00000002.history 1",
                "000000020000000000000005 4",
                "000000040000000000000009 1"
            ]
        );
        assert_eq!(ledger.parse("000000020000000100000005"), Some(file(2, 261)));
        assert_eq!(ledger.parse("000000020000000100000005.partial"), None);
        let mut other = Ledger::new(SystemId(2), SIZE);
        other.merge(&ledger);
        assert!(!other.tracks(Timeline(1)));
    }

    #[test]
    fn a_timeline_is_followed_from_the_upgrade_of_its_leader() {
        let (mut ledger, end) = (Ledger::new(SystemId(1), SIZE), Lsn(12 * SIZE));
        ledger.cannot_follow(Timeline(4), Lsn(10 * SIZE));
        assert_eq!(ledger.debts(&history(), end), []);
        ledger.archiver_reached(Timeline(4), end, &[file(4, 11)].into());
        assert_eq!(ledger.debts(&history(), end).len(), 1);
    }

    #[test]
    fn another_timeline_with_the_same_number_settles_nothing() {
        let mut old = Ledger::new(SystemId(1), SIZE);
        old.settle(file(2, 6), file(2, 6));
        old.follow(&TimelineHistory::parse(Timeline(2), "1\t0/6000000\tx\n").unwrap());
        let mut ledger = old.clone();
        assert_eq!(ledger.follow(&history()), [Timeline(2)]);
        ledger.merge(&old);
        assert!(!ledger.is_settled(file(2, 6)));
    }

    proptest! {
        #[test]
        fn merged_ledgers_owe_exactly_what_no_member_has_settled(steps in prop::collection::vec((0..2usize, 0..12u64), 1..20)) {
            let mut ledgers = [Ledger::new(SystemId(1), SIZE), Ledger::new(SystemId(1), SIZE)];
            for (member, segment) in &steps {
                ledgers[*member].settle(file(2, *segment), file(2, *segment));
            }
            let [mut one, other] = ledgers;
            one.merge(&serde_json::from_str(&serde_json::to_string(&other).unwrap()).unwrap());
            let debts = one.debts(&history(), Lsn(9 * SIZE));
            for segment in 0..12 {
                let owed = (5..9).contains(&segment) && steps.iter().all(|step| step.1 != segment);
                prop_assert_eq!(debts.iter().any(|debt| debt.contains(file(2, segment))), owed);
            }
        }
    }
}
