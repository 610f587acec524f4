//! What a repository can restore of a cluster's present history.
//!
//! This follows from the files that are listed and from what the logbook says about them, so a gap is found whatever has
//! caused it. The backups are those that [`starts`] gives to a restore. The worst case is a file that is listed but
//! damaged, until a verification has read it.

use crate::catalog::{ArchivedTimeline, Backup, Kind};
use crate::choice::replacement::is_restore;
use crate::choice::{Base, starts};
use crate::ownership::Dropped;
use crate::room::Room;
use crate::state::{Gap, Restorable};
use crate::{Survey, clock};
use jiff::Timestamp;
use proto::archive::{Ledger, WalFile};
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Switch, Timeline, TimelineHistory};
use std::collections::BTreeSet;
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
    /// The OIDs of its tablespaces.
    pub tablespaces: BTreeSet<u32>,
}

/// One reading of a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The backups.
    pub survey: Survey,
    /// The archive of the leader's system.
    pub timelines: Vec<ArchivedTimeline>,
    /// The repository's file system, if it is a directory.
    pub room: Option<Room>,
    /// The token of the writing cluster.
    pub writer: String,
    /// See [`crate::ownership::OwnerRecord::inherited_days`].
    pub inherited_days: u32,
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
    /// The sound backups whose own WAL is there, oldest first.
    pub sound: Vec<Backup>,
    /// Those of them from which a recovery reaches the end of the archive.
    pub usable: Vec<Backup>,
    /// The start of the newest full backup, and that of the newest backup, if an incremental one may build on them.
    /// Damaged pages do not count here, because the next backup would copy them again.
    pub last: Option<(WallTime, WallTime)>,
    /// A tablespace or a restore has ended the period after the newest backup, so another one is due.
    pub is_interrupted: bool,
    /// The labels of the backups outside the history.
    pub abandoned: Vec<String>,
    /// The last gap that follows a backup.
    pub gap: Option<Gap>,
    /// The newest period without a gap, up to the end of its last backup.
    period: Option<Restorable>,
    /// That period continues to the end of the archive.
    is_open: bool,
}

/// Segments that a recovery needs and the archive lacks.
struct Missing {
    segments: Range<u64>,
    cause: String,
    is_damage: bool,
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
    fn missing(&self, contents: &Contents, dropped: Option<&Dropped>) -> Vec<Missing> {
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
                    is_damage: false,
                });
            }
            for segments in self.holes(found) {
                let segments = segments.start.max(needed.start)..segments.end.min(needed.end);
                if !segments.is_empty() {
                    let cause = self.cause(timeline, &segments, contents.dropped.as_ref());
                    all.push(Missing {
                        segments,
                        cause,
                        is_damage: false,
                    });
                }
            }
            for (segment, name) in self.damaged(contents, timeline) {
                let is_gone = |gap: &Missing| gap.segments.contains(&segment);
                if needed.contains(&segment) && !all.iter().any(is_gone) {
                    all.push(Missing {
                        segments: segment..segment + 1,
                        cause: format!("the WAL file {name} is damaged"),
                        is_damage: true,
                    });
                }
            }
        }
        all.sort_by_key(|gap| gap.segments.start);
        if let Some(newer) = dropped.filter(|last| contents.dropped.as_ref() != Some(last)) {
            all.push(Missing {
                segments: self.segment(contents.archived)..u64::MAX,
                cause: format!(
                    "garden.backup.wal_limit has dropped WAL files up to {}",
                    newer.segment
                ),
                is_damage: false,
            });
        }
        all
    }

    /// The numbers and names of the damaged segments of a timeline.
    fn damaged<'a>(&self, contents: &'a Contents, timeline: Timeline) -> Vec<(u64, &'a str)> {
        let (survey, names) = (&contents.survey, self.names());
        let own = survey.logbook.damaged_wal.iter().filter_map(|path| {
            let (directory, name) = path.split_once('/')?;
            let mut databases = survey.catalog.databases.iter();
            databases.find(|db| db.directory == directory && db.system == self.system)?;
            let file = names.parse(name).filter(|file| file.timeline == timeline)?;
            Some((file.segment?, name))
        });
        own.collect()
    }

    /// The timelines of the history before which the cluster was on a branch that it has abandoned. A restore to such a
    /// time follows that branch, and nothing says where its WAL should end.
    fn returns(&self, contents: &Contents) -> Vec<Timeline> {
        let (switches, names) = (&self.history.switches, self.names());
        let children = switches.iter().skip(1).map(|next| next.parent);
        let has_left = |(child, switch): &(Timeline, &Switch)| {
            contents.timelines.iter().any(|other| {
                let last = other.last.as_ref().and_then(|it| names.parse(it)?.segment);
                match other.timeline == switch.parent {
                    true => is_restore(switch) && last >= Some(self.segment(switch.switch)),
                    false => (switch.parent..*child).contains(&other.timeline) && last.is_some(),
                }
            })
        };
        let pairs = children.chain([self.history.timeline]).zip(switches);
        pairs.filter(has_left).map(|(child, _)| child).collect()
    }

    /// Those of these backups that a restore to `target`, or else to the end, would use, oldest first.
    fn starts<'a>(&self, own: &[&'a Backup], target: Option<Timestamp>) -> Vec<&'a Backup> {
        let bases = Vec::from_iter(own.iter().map(|backup| Base::from(*backup)));
        let chosen = starts(&bases, &self.history, target);
        let labels = BTreeSet::from_iter(chosen.iter().map(|base| &base.label));
        own.iter()
            .copied()
            .filter(|it| labels.contains(&it.label))
            .collect()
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

/// What ends a period although the WAL has no gap.
struct Breaks<'a> {
    lineage: &'a Lineage,
    survey: &'a Survey,
    /// See [`Lineage::returns`].
    returns: Vec<Timeline>,
}

impl Breaks<'_> {
    /// Whether a new tablespace, an abandoned branch or upgrade, or a wrong clock lies between a backup and a later one, or else
    /// the present. A copy cannot replay the first, and a recovery to a time stops early at the last.
    fn between(&self, first: &Backup, later: Option<&Backup>) -> bool {
        let none = BTreeSet::new();
        let spaces = |backup: &Backup| {
            let entry = self.survey.logbook.backups.get(&backup.label);
            entry.map_or(&none, |it| &it.tablespaces)
        };
        let timeline = later.map_or(self.lineage.history.timeline, |it| it.timeline);
        let present = self.survey.catalog.current().map(|db| &db.directory);
        let directory = later.map(|it| &it.directory).or(present);
        let is_inside =
            |label: &String| *label > first.label && later.is_none_or(|it| *label < it.label);
        !later
            .map_or(&self.lineage.tablespaces, spaces)
            .is_subset(spaces(first))
            || self
                .returns
                .iter()
                .any(|it| first.timeline < *it && *it <= timeline)
            || self.survey.misdated.iter().any(is_inside)
            || directory != Some(&first.directory)
    }
}

impl Coverage {
    /// `dropped` is what `wal_limit` has dropped last, which may be newer than the reading.
    pub fn of(
        lineage: &Lineage,
        contents: &Contents,
        dropped: Option<&Dropped>,
        now: WallTime,
    ) -> Self {
        let missing = lineage.missing(contents, dropped);
        let all = &contents.survey.catalog.backups;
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
        let breaks = Breaks {
            lineage,
            survey: &contents.survey,
            returns: lineage.returns(contents),
        };
        let mut timed = lineage.starts(&own, Some(Timestamp::MAX));
        timed.retain(is_whole);
        let leads_to =
            |a: &&Backup, b: &&Backup| next_gap(a) == next_gap(b) && !breaks.between(a, Some(b));
        let run = timed.chunk_by(leads_to).next_back().unwrap_or_default();
        let is_open = run
            .last()
            .is_some_and(|last| next_gap(last).is_none() && !breaks.between(last, None));
        let sound = Vec::from_iter(
            lineage
                .starts(&own, None)
                .into_iter()
                .filter(is_whole)
                .cloned(),
        );
        let last = Self::newest_set(contents, now, |it| {
            lineage.has(it) && next_gap(it).is_none()
        });
        let cut_off = own.iter().rfind(|backup| next_gap(backup).is_some());
        Self {
            last: last.map(|(full, newest)| (full.start, newest.start)),
            is_interrupted: last.is_some_and(|(_, newest)| breaks.between(newest, None)),
            abandoned: others.iter().map(|backup| backup.label.clone()).collect(),
            gap: cut_off.zip(missing.last()).map(|(before, gap)| Gap {
                at: before.stop,
                cause: gap.cause.clone(),
                has_backup_after: sound.iter().any(|it| next_gap(it).is_none()),
                is_damage: gap.is_damage,
            }),
            usable: sound
                .iter()
                .filter(|it| next_gap(it).is_none())
                .cloned()
                .collect(),
            sound,
            period: run.first().zip(run.last()).map(|(first, last)| Restorable {
                from: end_of_second(first.stop),
                to: last.stop.max(end_of_second(first.stop)),
            }),
            is_open,
        }
    }

    /// The newest full backup and the newest backup, unless the next one must be full.
    fn newest_set(
        contents: &Contents,
        now: WallTime,
        reaches_end: impl Fn(&Backup) -> bool,
    ) -> Option<(&Backup, &Backup)> {
        let all = &contents.survey.catalog.backups;
        let set = all.get(all.iter().rposition(|it| it.kind == Kind::Full)?..)?;
        let (full, newest) = set.first().zip(set.last())?;
        // A wrong clock may have written this time. The listing shows a real gap anyway.
        let complete_since = contents
            .complete_since
            .filter(|it| !clock::is_future(*it, now));
        let is_good = |it: &Backup| it.flaw.is_none() && !clock::is_future(it.start, now);
        (reaches_end(full)
            && contents.survey.shelf.is_last_full(&full.label)
            && set.iter().all(is_good)
            && Some(end_of_second(full.start)) > complete_since)
            .then_some((full, newest))
    }

    /// `archived_at` is the time of the [`crate::mark::Mark`] in the repository. The period has only one moment if
    /// nothing is known to follow its only backup.
    pub fn restorable(&self, archived_at: Option<WallTime>, now: WallTime) -> Option<Restorable> {
        let mut period = self.period?;
        if let Some(at) = archived_at.filter(|at| self.is_open && !clock::is_future(*at, now)) {
            period.to = period.to.max(at);
        }
        Some(period)
    }

    /// The end of the oldest usable backup whose date is true.
    pub fn oldest(&self) -> Option<WallTime> {
        let mut dated = self.usable.iter().filter(|backup| !backup.is_misdated);
        dated.next().map(|backup| backup.stop)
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
    use crate::catalog::{Catalog, Database, Flaw};

    const NOW: WallTime = WallTime(100_000);

    const SIZE: u64 = 16 << 20;

    /// Timeline 3 has left timeline 1 in segment 10.
    fn lineage() -> Lineage {
        Lineage {
            system: SystemId(7),
            history: TimelineHistory::parse(Timeline(3), "1\t0/A000100\tx\n").unwrap(),
            segment_bytes: SIZE,
            tablespaces: BTreeSet::new(),
        }
    }

    /// A full backup within one segment, whose number is also its time in seconds.
    fn backup(timeline: u32, segment: u8) -> Backup {
        let (at, time) = (u64::from(segment) * SIZE, i64::from(segment) * 1000);
        Backup {
            label: format!("{segment:02}F"),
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
            directory: "15-1".into(),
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
            survey: Survey {
                catalog: Catalog {
                    backups: backups.iter().map(|(t, at)| backup(*t, *at)).collect(),
                    databases: vec![Database {
                        system: SystemId(7),
                        version: 15,
                        directory: "15-1".into(),
                        first_segment: None,
                        last_segment: None,
                    }],
                    ..Catalog::default()
                },
                ..Survey::default()
            },
            timelines: listing.finish(vec![lineage().history]),
            archived: Lsn(20 * SIZE),
            ..Contents::default()
        }
    }

    fn shown(contents: &Contents, dropped: Option<&Dropped>) -> String {
        let found = Coverage::of(&lineage(), contents, dropped, NOW);
        let period = found.restorable(Some(WallTime(99_000)), NOW);
        let period = period.map_or("never".into(), |p| {
            format!("{}-{}", p.from.0 / 1000, p.to.0 / 1000)
        });
        let gap = if found.gap.is_some() { ", gap" } else { "" };
        let due = if found.last.is_none() { ", due" } else { "" };
        format!("{period}{gap}{due}")
    }

    #[test]
    fn only_what_a_recovery_can_reach_is_restorable() {
        let cases: [(&[_], &[_], _); 9] = [
            (&[], &[], "never, due"),
            (&[(1, 3), (3, 12)], &[], "4-99"),
            (&[(1, 3), (1, 5), (3, 12)], &[8], "13-99, gap"),
            (&[(1, 3), (1, 5)], &[9], "4-5, gap, due"),
            (&[(1, 3), (3, 12)], &[19], "4-12, gap, due"),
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
        let upgraded = changed(|c| c.survey.catalog.backups[0].system = SystemId(6));
        assert_eq!(upgraded, "never, due");
        let taken = changed(|c| c.complete_since = Some(WallTime(5000)));
        assert_eq!(taken, "4-99, due");
        assert_eq!(changed(|c| c.timelines[1].history = None), "4-4, gap, due");
    }

    #[test]
    fn the_range_obeys_what_a_restore_would_meet() {
        fn damage(contents: &mut Contents, path: &str) {
            contents.survey.logbook.damaged_wal.insert(path.into());
        }
        fn of(contents: &mut Contents, index: usize) -> &mut Backup {
            &mut contents.survey.catalog.backups[index]
        }
        fn add_tablespace(contents: &mut Contents, label: &str) {
            let entry = contents.survey.logbook.backups.entry(label.into());
            entry.or_default().tablespaces.insert(5);
        }
        fn misdate(contents: &mut Contents, index: usize) {
            of(contents, index).is_misdated = true;
            let label = of(contents, index).label.clone();
            contents.survey.misdated.insert(label);
        }
        type Change = fn(&mut Contents);
        let cases: [(Change, _); 12] = [
            (
                |c| c.survey.catalog.databases[0].directory = "15-3".into(),
                "4-12",
            ),
            (|c| of(c, 0).flaw = Some(Flaw::Incomplete), "6-99"),
            (|c| of(c, 2).flaw = Some(Flaw::Corrupt), "4-99, due"),
            (|c| of(c, 0).has_damaged_pages = true, "6-99"),
            (|c| of(c, 2).has_damaged_pages = true, "4-99"),
            (|c| misdate(c, 1), "13-99"),
            (|c| misdate(c, 2), "4-5"),
            (|c| damage(c, "15-1/000000010000000000000007"), "13-99, gap"),
            (
                |c| damage(c, "15-1/00000003000000000000000E"),
                "4-12, gap, due",
            ),
            (|c| damage(c, "14-1/000000010000000000000007"), "4-99"),
            (|c| add_tablespace(c, "12F"), "13-99"),
            (|c| c.complete_since = Some(WallTime(1 << 40)), "4-99"),
        ];
        for (index, (change, expected)) in cases.into_iter().enumerate() {
            let mut contents = contents(&[(1, 3), (1, 5), (3, 12)], &[]);
            change(&mut contents);
            assert_eq!(shown(&contents, None), expected, "case {index}");
        }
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
        let gap = Coverage::of(&lineage(), &after, Some(&dropped), NOW).gap;
        assert_eq!(
            gap.unwrap().cause,
            "garden.backup.wal_limit has dropped the WAL files from 00000003000000000000000E to 00000003000000000000000F"
        );
    }
}
