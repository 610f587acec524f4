//! What a repository can restore of a cluster's present history.
//!
//! This follows from the names of the archived files alone, so a gap is found whatever has caused it, and no member has
//! to remember it. The worst case is a file that is listed but damaged, which only a trial restore finds.

use super::catalog::{ArchivedTimeline, Backup, Catalog, Dropped, Kind};
use super::state::{Gap, Restorable};
use proto::archive::{Ledger, WalFile};
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::ops::Range;

/// The leader's database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// Its system identifier.
    pub system: SystemId,
    /// Its timeline.
    pub history: TimelineHistory,
    /// The size of a WAL segment.
    pub segment_bytes: u64,
}

/// One reading of a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The backups.
    pub catalog: Catalog,
    /// The archive of the leader's system.
    pub timelines: Vec<ArchivedTimeline>,
    /// A full backup must begin after this time.
    pub complete_since: Option<WallTime>,
    /// Before the reading began, PostgreSQL regarded all WAL below this position as archived.
    pub archived: Lsn,
    /// What `wal_limit` had dropped last at that time.
    pub dropped: Option<Dropped>,
}

/// What the backups are good for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The backups from which a recovery reaches the end of the archive, oldest first.
    pub usable: Vec<Backup>,
    /// The start of the newest full backup, if an incremental one may build on it.
    pub base: Option<WallTime>,
    /// The labels of the backups outside the history.
    pub abandoned: Vec<String>,
    /// The last gap that follows a backup.
    pub gap: Option<Gap>,
    /// The newest period without a gap, up to the end of its last backup.
    period: Option<Restorable>,
}

/// Segments that a recovery needs and the archive lacks.
struct Missing {
    segments: Range<u64>,
    cause: String,
}

impl Lineage {
    /// Converts between the names and the numbers of segments.
    pub fn names(&self) -> Ledger {
        Ledger::new(self.system, self.segment_bytes)
    }

    fn segment(&self, position: Lsn) -> u64 {
        position.0 / self.segment_bytes.max(1)
    }

    fn has(&self, backup: &Backup) -> bool {
        backup.system == self.system && self.history.contains(backup.timeline, backup.stop_lsn)
    }

    /// In the order of the history. The segment in which a timeline ends is read from the next timeline.
    fn missing(&self, contents: &Contents) -> Vec<Missing> {
        let ends = self.history.switches.iter().map(|s| (s.parent, s.switch));
        let (mut all, mut begin) = (Vec::new(), 0);
        for (timeline, end) in ends.chain([(self.history.timeline, contents.archived)]) {
            let needed = std::mem::replace(&mut begin, self.segment(end))..begin;
            let found = contents.timelines.iter().find(|t| t.timeline == timeline);
            let has_history = found.is_some_and(|found| found.history.is_some());
            if timeline > Timeline::FIRST && !has_history && !needed.is_empty() {
                all.push(Missing {
                    segments: needed.start..needed.start + 1,
                    cause: format!("{:08X}.history is missing", timeline.0),
                });
            }
            for segments in self.holes(found) {
                let segments = segments.start.max(needed.start)..segments.end.min(needed.end);
                if !segments.is_empty() {
                    let cause = self.cause(timeline, &segments, contents.dropped.as_ref());
                    all.push(Missing { segments, cause });
                }
            }
        }
        all
    }

    /// All segments that the archive does not have of a timeline.
    fn holes(&self, found: Option<&ArchivedTimeline>) -> Vec<Range<u64>> {
        let names = self.names();
        let number = |name: &String| names.parse(name)?.segment;
        let listed = found.and_then(|found| {
            let mut holes = Vec::new();
            holes.push(0..number(found.first.as_ref()?)?);
            for hole in &found.holes {
                holes.push(number(&hole.after)? + 1..number(&hole.before)?);
            }
            holes.push(number(found.last.as_ref()?)? + 1..u64::MAX);
            Some(holes)
        });
        listed.unwrap_or_else(|| Vec::from_iter(Some(0..u64::MAX)))
    }

    fn cause(&self, timeline: Timeline, lost: &Range<u64>, dropped: Option<&Dropped>) -> String {
        let [first, last] = [lost.start, lost.end - 1].map(|number| {
            let segment = Some(number);
            self.names().name(WalFile { timeline, segment })
        });
        let files = match first == last {
            true => format!("the WAL file {first}"),
            false => format!("the WAL files from {first} to {last}"),
        };
        match dropped.is_some_and(|dropped| (first..=last).contains(&dropped.segment)) {
            true => format!("garden.backup.wal_limit has dropped {files}"),
            false => format!("the repository lacks {files}"),
        }
    }
}

impl Coverage {
    /// `dropped` is what `wal_limit` has dropped last, which may be newer than the reading.
    pub fn of(lineage: &Lineage, contents: &Contents, dropped: Option<&Dropped>) -> Self {
        let mut missing = lineage.missing(contents);
        if let Some(newer) = dropped.filter(|last| contents.dropped.as_ref() != Some(last)) {
            missing.push(Missing {
                segments: lineage.segment(contents.archived)..u64::MAX,
                cause: format!(
                    "garden.backup.wal_limit has dropped WAL files up to {}",
                    newer.segment
                ),
            });
        }
        let all = &contents.catalog.backups;
        let (own, others): (Vec<_>, Vec<_>) = all.iter().partition(|backup| lineage.has(backup));
        let next_gap = |backup: &Backup| {
            let start = lineage.segment(backup.start_lsn);
            missing.iter().position(|gap| gap.segments.end > start)
        };
        let is_whole = |backup: &&Backup| {
            let gap = next_gap(backup).and_then(|index| missing.get(index));
            let last = lineage.segment(Lsn(backup.stop_lsn.0.saturating_sub(1)));
            gap.is_none_or(|gap| gap.segments.start > last)
        };
        let (usable, cut_off): (Vec<_>, Vec<_>) =
            own.iter().copied().partition(|b| next_gap(b).is_none());
        let period = own.iter().copied().rfind(is_whole).and_then(|last| {
            let mut whole = own.iter().copied().filter(is_whole);
            let first = whole.find(|first| next_gap(first) == next_gap(last))?;
            Some(Restorable {
                from: end_of_second(first.stop),
                to: end_of_second(last.stop),
            })
        });
        let full = all.iter().rfind(|backup| backup.kind == Kind::Full);
        let base = full.filter(|full| {
            usable.contains(full) && Some(end_of_second(full.start)) > contents.complete_since
        });
        Self {
            base: base.map(|full| full.start),
            abandoned: others.iter().map(|backup| backup.label.clone()).collect(),
            gap: cut_off.last().zip(missing.last()).map(|(before, gap)| Gap {
                at: before.stop,
                cause: gap.cause.clone(),
                has_backup_after: !usable.is_empty(),
            }),
            usable: usable.into_iter().cloned().collect(),
            period,
        }
    }

    /// `archived_at` is when the last archived segment was written.
    pub fn restorable(&self, archived_at: Option<WallTime>) -> Option<Restorable> {
        let mut period = self.period?;
        if let Some(at) = archived_at.filter(|_| !self.usable.is_empty()) {
            period.to = period.to.max(at);
        }
        Some(period)
    }
}

/// pgBackRest rounds its times down to seconds.
fn end_of_second(time: WallTime) -> WallTime {
    WallTime(time.0.saturating_add(1000))
}

#[cfg(test)]
mod tests {
    use super::super::listing::Listing;
    use super::*;

    const SIZE: u64 = 16 << 20;

    /// Timeline 3 has left timeline 1 in segment 10.
    fn lineage() -> Lineage {
        Lineage {
            system: SystemId(7),
            history: TimelineHistory::parse(Timeline(3), "1\t0/A000100\tx\n").unwrap(),
            segment_bytes: SIZE,
        }
    }

    /// A full backup within one segment, whose number is also its time in seconds.
    fn backup(timeline: u32, segment: u8) -> Backup {
        let (at, time) = (u64::from(segment) * SIZE, i64::from(segment) * 1000);
        Backup {
            label: format!("{timeline}/{segment}"),
            kind: Kind::Full,
            start: WallTime(time),
            stop: WallTime(time),
            timeline: Timeline(timeline),
            start_lsn: Lsn(at + 40),
            stop_lsn: Lsn(at + 400),
            first_segment: String::new(),
            last_segment: String::new(),
            size: 1,
            stored: 1,
            system: SystemId(7),
            version: 15,
            has_damaged_pages: false,
            needs: Vec::new(),
            flaw: None,
            is_misdated: false,
        }
    }

    /// The leader has archived segments 2 to 19, and the archive lacks the `lost` ones.
    fn contents(backups: &[(u32, u8)], lost: &[u64]) -> Contents {
        let mut listing = Listing::default();
        for segment in (2..20).filter(|segment| !lost.contains(segment)) {
            let timeline = if segment < 10 { 1 } else { 3 };
            listing.add(&format!("{timeline:08X}{segment:016X}-a"), WallTime(0));
        }
        Contents {
            catalog: Catalog {
                backups: backups.iter().map(|(t, at)| backup(*t, *at)).collect(),
                ..Catalog::default()
            },
            timelines: listing.finish(vec![lineage().history]),
            archived: Lsn(20 * SIZE),
            ..Contents::default()
        }
    }

    fn shown(contents: &Contents, dropped: Option<&Dropped>) -> String {
        let found = Coverage::of(&lineage(), contents, dropped);
        let period = found.restorable(Some(WallTime(99_000)));
        let period = period.map_or("never".into(), |p| {
            format!("{}-{}", p.from.0 / 1000, p.to.0 / 1000)
        });
        let gap = if found.gap.is_some() { ", gap" } else { "" };
        let due = if found.base.is_none() { ", due" } else { "" };
        format!("{period}{gap}{due}")
    }

    #[test]
    fn only_what_a_recovery_can_reach_is_restorable() {
        let cases: [(&[_], &[_], _); 9] = [
            (&[], &[], "never, due"),
            (&[(1, 3), (3, 12)], &[], "4-99"),
            (&[(1, 3), (1, 5), (3, 12)], &[8], "13-99, gap"),
            (&[(1, 3), (1, 5)], &[9], "4-6, gap, due"),
            (&[(1, 3), (3, 12)], &[19], "4-13, gap, due"),
            (&[(1, 3), (3, 12)], &[12], "4-4, gap, due"),
            (&[(1, 5)], &[3], "6-99"),
            (&[(1, 3), (1, 11)], &[], "4-99, due"),
            (&[(2, 5)], &[], "never, due"),
        ];
        for (backups, lost, expected) in cases {
            let found = shown(&contents(backups, lost), None);
            assert_eq!(found, expected, "{backups:?} without {lost:?}");
        }
    }

    #[test]
    fn an_upgrade_a_take_over_and_a_missing_history_file_need_a_backup() {
        let changed = |change: fn(&mut Contents)| {
            let mut contents = contents(&[(1, 3)], &[]);
            change(&mut contents);
            shown(&contents, None)
        };
        let upgraded = changed(|c| c.catalog.backups[0].system = SystemId(6));
        assert_eq!(upgraded, "never, due");
        let taken = changed(|c| c.complete_since = Some(WallTime(5000)));
        assert_eq!(taken, "4-99, due");
        assert_eq!(changed(|c| c.timelines[1].history = None), "4-4, gap, due");
    }

    #[test]
    fn a_drop_is_a_gap_before_the_repository_is_read_again() {
        let dropped = Dropped {
            segment: "00000003000000000000000F".into(),
            at: WallTime(0),
        };
        let before = contents(&[(1, 3)], &[]);
        assert_eq!(shown(&before, Some(&dropped)), "4-4, gap, due");
        let after = Contents {
            dropped: Some(dropped.clone()),
            ..contents(&[(1, 3), (3, 17)], &[14, 15])
        };
        assert_eq!(shown(&after, Some(&dropped)), "18-99, gap");
        let gap = Coverage::of(&lineage(), &after, Some(&dropped)).gap;
        assert_eq!(
            gap.unwrap().cause,
            "garden.backup.wal_limit has dropped the WAL files from 00000003000000000000000E to 00000003000000000000000F"
        );
    }
}
