//! The timelines of a WAL archive, from the names of its files. The memory grows with the timelines and the holes, not
//! with the files.

use proto::time::WallTime;
use proto::wal::{Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What the archive has of one timeline. Partial segments and backup labels do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedTimeline {
    /// Its number.
    pub timeline: Timeline,
    /// Its history file; `None` for timeline 1, and for one that began before the archive did.
    pub history: Option<TimelineHistory>,
    /// When the history file was archived.
    pub began: Option<WallTime>,
    /// The name of its first segment.
    pub first: Option<String>,
    /// The name of its last segment.
    pub last: Option<String>,
    /// When the last segment was archived.
    pub last_at: Option<WallTime>,
    /// The missing segments between the first and the last, in order.
    pub holes: Vec<Hole>,
}

/// Missing segments between two that are archived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hole {
    /// The name of the last segment before the hole.
    pub after: String,
    /// When that segment was archived.
    pub after_at: WallTime,
    /// The name of the first segment after the hole.
    pub before: String,
}

/// The two numbers that follow the timeline in a segment's name.
type Segment = (u32, u32);

#[derive(Clone, Copy, Debug)]
struct Run {
    first: Segment,
    last: Segment,
    last_at: WallTime,
}

impl Run {
    /// The size of a segment is unknown here, but 4 GB of WAL are a power of two of segments.
    fn reaches(&self, (high, low): Segment) -> bool {
        let next = self.last.1.saturating_add(1);
        let wraps = next >= 4 && next.is_power_of_two() && high.checked_sub(1) == Some(self.last.0);
        (high, low) <= (self.last.0, next) || (wraps && low == 0)
    }
}

/// Collects the files of an archive.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    runs: BTreeMap<Timeline, Vec<Run>>,
    histories: BTreeMap<Timeline, (String, WallTime)>,
}

fn hex(name: &str, at: usize) -> Option<u32> {
    u32::from_str_radix(name.get(at..at + 8)?, 16).ok()
}

impl Listing {
    /// Adds a file that was stored at this time. Files should come in the order of their paths.
    pub fn add(&mut self, path: &str, at: WallTime) {
        let name = path.rsplit('/').next().unwrap_or_default();
        let Some(timeline) = hex(name, 0).map(Timeline) else {
            return;
        };
        if name.get(8..) == Some(".history") {
            let entry = self.histories.entry(timeline);
            entry.or_insert_with(|| (path.to_owned(), at));
        }
        let is_whole = name.get(24..25) == Some("-") && !name.ends_with(".tmp");
        let Some(segment) = hex(name, 8).zip(hex(name, 16)).filter(|_| is_whole) else {
            return;
        };
        let run = Run {
            first: segment,
            last: segment,
            last_at: at,
        };
        append(self.runs.entry(timeline).or_default(), run);
    }

    /// The paths of the history files.
    pub fn history_files(&self) -> impl Iterator<Item = (Timeline, &str)> {
        let files = self.histories.iter();
        files.map(|(timeline, (path, _))| (*timeline, path.as_str()))
    }

    /// The timelines in ascending order, given the content of the history files.
    pub fn finish(self, histories: Vec<TimelineHistory>) -> Vec<ArchivedTimeline> {
        let mut all: BTreeMap<Timeline, ArchivedTimeline> = BTreeMap::new();
        for history in histories {
            let entry = all.entry(history.timeline).or_default();
            entry.began = self.histories.get(&history.timeline).map(|file| file.1);
            entry.history = Some(history);
        }
        for (timeline, mut unordered) in self.runs {
            // After the way back from an upgrade, one timeline lies in two directories.
            unordered.sort_by_key(|run| run.first);
            let mut runs = Vec::new();
            unordered.into_iter().for_each(|run| append(&mut runs, run));
            let name = |(high, low): Segment| format!("{:08X}{high:08X}{low:08X}", timeline.0);
            let entry = all.entry(timeline).or_default();
            entry.first = runs.first().map(|run| name(run.first));
            entry.last = runs.last().map(|run| name(run.last));
            entry.last_at = runs.last().map(|run| run.last_at);
            let pairs = runs.iter().zip(runs.iter().skip(1));
            entry.holes.extend(pairs.map(|(earlier, later)| Hole {
                after: name(earlier.last),
                after_at: earlier.last_at,
                before: name(later.first),
            }));
        }
        let numbered = |(timeline, entry)| ArchivedTimeline { timeline, ..entry };
        all.into_iter().map(numbered).collect()
    }
}

fn append(runs: &mut Vec<Run>, new: Run) {
    match runs.last_mut() {
        Some(run) if run.first <= new.first && run.reaches(new.first) => {
            if new.last > run.last {
                (run.last, run.last_at) = (new.last, new.last_at);
            }
        }
        _ => runs.push(new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_segments_are_holes() {
        let mut listing = Listing::default();
        for (at, path) in (0..).zip([
            "15-1/0000000100000000/0000000100000000000000FE-aa.zst",
            "15-1/0000000100000000/0000000100000000000000FE.00000028.backup",
            "15-1/0000000100000000/0000000100000000000000FF-aa.zst",
            "15-1/0000000100000001/000000010000000100000000-aa",
            "15-1/0000000100000001/000000010000000100000001-aa.zst.pgbackrest.tmp",
            "15-1/0000000100000001/000000010000000100000003-aa.gz",
            "15-1/0000000100000001/000000010000000100000004.partial-aa.zst",
            "15-1/00000002.history",
            "15-3/0000000100000001/000000010000000100000002-aa.zst",
        ]) {
            listing.add(path, WallTime(at));
        }
        let files = Vec::from_iter(listing.history_files());
        assert_eq!(files, [(Timeline(2), "15-1/00000002.history")]);
        let history = TimelineHistory::parse(Timeline(2), "1 1/4000000 x").expect("valid");
        let all = listing.finish(vec![history]);
        assert_eq!(all[0].first.as_deref(), Some("0000000100000000000000FE"));
        assert_eq!(all[0].last.as_deref(), Some("000000010000000100000003"));
        assert_eq!(all[0].last_at, Some(WallTime(5)));
        let hole = Hole {
            after: "000000010000000100000000".into(),
            after_at: WallTime(3),
            before: "000000010000000100000002".into(),
        };
        assert_eq!(all[0].holes, [hole]);
        assert_eq!((all[1].began, &all[1].last), (Some(WallTime(7)), &None));
    }
}
