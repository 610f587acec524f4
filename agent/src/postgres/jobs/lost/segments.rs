//! Finds the segments in `pg_wal` that hold WAL beyond the leader's history.

use crate::postgres::context::control_cache::Control;
use crate::postgres::pgdata::{history, wal_end};
use garden_client::disk;
use garden_report::lost::fork::{self, Fork, Stretch};
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::io;
use std::path::Path;

/// The WAL that may have diverged. It does not necessarily contain a record after the point of divergence (`fork`).
#[derive(Clone, Debug)]
pub(super) struct Diverged {
    pub fork: Fork,
    pub end_timeline: Timeline,
    /// The segment size in bytes.
    pub segment_size: u64,
    /// The segments, oldest first.
    pub runs: Vec<Run>,
    /// No segment is missing.
    pub whole: bool,
}

/// Consecutive segments of one timeline.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub stretch: Stretch,
    /// The file names; never empty.
    pub files: Vec<String>,
    /// The position where the last segment begins.
    pub last: Lsn,
}

/// Finds the local WAL segments that diverge from the history `leader`; `None` if there are none.
///
/// # Errors
/// `pg_wal` cannot be listed, or the history of the member's timeline is unknown.
pub(super) fn find(
    data_dir: &Path,
    control: &Control,
    leader: &TimelineHistory,
) -> io::Result<Option<Diverged>> {
    let (wal, size) = (data_dir.join("pg_wal"), control.wal_segment.max(1));
    let names = wal_end::segments(&wal).ok_or_else(|| io::Error::other("cannot list pg_wal"))?;
    let mut all: Vec<_> = names
        .iter()
        .filter_map(|name| wal_end::written(&wal, name, size))
        .collect();
    all.sort_unstable();
    let data = &control.data;
    // The WAL reaches at least this far.
    let reached = (data.timeline, Lsn(data.checkpoint.0.saturating_add(1)))
        .max((data.min_recovery_timeline, data.min_recovery_end));
    let mine = own_history(&wal, &all, reached, leader)
        .ok_or_else(|| io::Error::other(format!("no history file for timeline {}", reached.0)))?;
    let Some(fork) = fork::find(&mine, leader) else {
        return Ok(None);
    };
    let (mut runs, mut whole) = (Vec::new(), true);
    for stretch in merged(&fork.beyond, size) {
        let (run, is_whole) = run_of(stretch, &all, size);
        whole &= is_whole;
        runs.extend(run);
    }
    if runs.is_empty() && reached.1 <= fork.at {
        return Ok(None);
    }
    Ok(Some(Diverged {
        fork,
        end_timeline: mine.timeline,
        segment_size: size,
        runs,
        whole,
    }))
}

/// The local timeline history. Prefers the newest timeline in `pg_wal`, because a standby's control file may lag.
fn own_history(
    wal: &Path,
    all: &[(Timeline, u64)],
    (timeline, reached): (Timeline, Lsn),
    leader: &TimelineHistory,
) -> Option<TimelineHistory> {
    let read = |timeline| {
        let text = disk::read_small(&wal.join(history::name(timeline))).ok()??;
        TimelineHistory::parse(timeline, &String::from_utf8_lossy(&text)).ok()
    };
    let newest = all.last().map(|(newest, _)| *newest);
    let received = newest
        .and_then(read)
        .filter(|h| h.contains(timeline, reached));
    received.or_else(|| read(timeline)).or_else(|| {
        let before = leader.switches.iter().filter(|s| s.parent < timeline);
        let switches = before.cloned().collect();
        let known = timeline == Timeline::FIRST || leader.contains(timeline, Lsn::NONE);
        known.then_some(TimelineHistory { timeline, switches })
    })
}

/// Merges WAL ranges that begin in the same segment into the later timeline. The later timeline's
/// first segment also contains the parent's WAL, whereas the parent's segment may have been renamed
/// to `.partial`.
fn merged(stretches: &[Stretch], size: u64) -> Vec<Stretch> {
    let mut merged: Vec<Stretch> = Vec::new();
    for stretch in stretches {
        match merged.last_mut() {
            Some(last) if last.from.0 / size == stretch.from.0 / size => {
                (last.timeline, last.to) = (stretch.timeline, stretch.to);
            }
            _ => merged.push(*stretch),
        }
    }
    merged
}

/// The first consecutive segments of a WAL range, and whether they cover the whole range.
fn run_of(stretch: Stretch, all: &[(Timeline, u64)], size: u64) -> (Option<Run>, bool) {
    let first = stretch.from.0 / size;
    let last = stretch.to.map(|to| to.0.saturating_sub(1) / size);
    let wanted = first..=last.unwrap_or(u64::MAX);
    let inside = all
        .iter()
        .filter(|(timeline, _)| *timeline == stretch.timeline);
    let inside: Vec<u64> = inside
        .map(|(_, n)| *n)
        .filter(|n| wanted.contains(n))
        .collect();
    let run = inside
        .chunk_by(|a, b| a + 1 == *b)
        .next()
        .unwrap_or_default();
    let (Some(&begin), Some(&end)) = (run.first(), run.last()) else {
        return (None, false);
    };
    let ends = last.is_none_or(|last| last == end);
    let name = |number: &u64| wal_end::segment(stretch.timeline, Lsn(number * size), size);
    let found = Run {
        stretch: Stretch {
            timeline: stretch.timeline,
            from: stretch.from.max(Lsn(begin * size)),
            to: stretch.to.filter(|_| ends),
        },
        files: run.iter().map(name).collect(),
        last: Lsn(end * size),
    };
    (
        Some(found),
        begin == first && ends && run.len() == inside.len(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_segment_makes_a_run_incomplete() {
        let stretch = Stretch {
            timeline: Timeline(1),
            from: Lsn((3 << 24) + 40),
            to: None,
        };
        let found = |numbers: &[u64]| {
            let all: Vec<_> = numbers.iter().map(|n| (Timeline(1), *n)).collect();
            let (run, whole) = run_of(stretch, &all, 1 << 24);
            (run.map_or(0, |run| run.files.len()), whole)
        };
        assert_eq!(found(&[2, 3, 4]), (2, true));
        assert_eq!(found(&[4, 5]), (2, false));
        assert_eq!(found(&[3, 5]), (1, false));
        assert_eq!(found(&[2]), (0, false));
    }
}
