//! What a member does while its archive fails, and which WAL it may remove once that WAL has filled its disk.

use proto::archive::{Ledger, WalFile};
use proto::core::seen::ControlData;
use proto::dcs::records::{CLAIMED, HistoryLine};
use proto::time::MonoTime;
use proto::wal::{Lsn, TimelineHistory};
use std::collections::BTreeSet;
use std::time::Duration;

/// An archiver that stays at one file for this long fails or hangs. That is well below the supplied `archive_timeout`,
/// so a new leader notices it before its first forced switch.
const PATIENCE: Duration = Duration::from_secs(15);

/// No working archiver needs this long for one file.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// Follows the queue of PostgreSQL's archiver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Queue {
    /// The file that is next, and since when.
    head: Option<(String, MonoTime)>,
    is_behind: bool,
}

impl Queue {
    /// Notes the oldest file that waits.
    pub fn observe(&mut self, oldest: Option<&str>, now: MonoTime) {
        let Some(name) = oldest else {
            *self = Self::default();
            return;
        };
        self.head.take_if(|(known, _)| known != name);
        let (_, since) = self.head.get_or_insert_with(|| (name.to_owned(), now));
        self.is_behind |= now.since(*since) >= PATIENCE;
    }

    /// Whether a forced switch would only lengthen the queue by a segment of padding. This lasts until the queue is
    /// empty, so an archive that works now and then does not turn it on and off.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Whether the archiver makes no progress. A backup would switch segments, and then fail.
    pub fn is_stuck(&self, now: MonoTime) -> bool {
        let waits = |(_, since): &(String, MonoTime)| now.since(*since) >= STUCK_AFTER;
        self.head.as_ref().is_some_and(waits)
    }
}

/// A replication slot that keeps WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Its `restart_lsn`.
    pub restart: Lsn,
    /// It is the physical slot of a member. No other consumer can read the archive instead.
    pub is_of_member: bool,
}

/// The WAL of a member whose disk is full.
#[derive(Clone, Debug)]
pub struct FullDisk {
    /// What the archive is known to have.
    pub ledger: Ledger,
    /// The control file.
    pub control: ControlData,
    /// The history of the member's own timeline.
    pub history: TimelineHistory,
    /// The lines of `/history`.
    pub ended: Vec<HistoryLine>,
    /// The files in `pg_wal`.
    pub present: BTreeSet<WalFile>,
    /// Those that wait for the archiver.
    pub ready: BTreeSet<WalFile>,
    /// The slots that keep WAL.
    pub slots: Vec<Slot>,
    /// `wal_keep_size` in bytes.
    pub keep_bytes: u64,
    /// Standbys and `pg_rewind` can fetch from the archive what this cluster has archived.
    pub is_readable: bool,
}

impl FullDisk {
    /// Where the cluster has left this member's history.
    pub fn fork(&self) -> Option<Lsn> {
        let ancestors = self.history.switches.iter();
        let own = ancestors.map(|it| (it.parent, Some(it.switch)));
        let own = own.chain([(self.history.timeline, None)]);
        own.filter_map(|(timeline, end)| {
            let mut lines = self.ended.iter().filter(|line| line.reason != CLAIMED);
            let theirs = lines.find(|line| line.timeline == timeline)?.lsn;
            (end != Some(theirs)).then(|| end.map_or(theirs, |end| end.min(theirs)))
        })
        .min()
    }

    /// Crash recovery reads the WAL from the redo position on. A rewind saves the WAL from the fork on.
    fn needed_from(&self) -> Lsn {
        match self.control.is_backup {
            true => Lsn::NONE,
            false => (self.control.redo).min(self.fork().unwrap_or(self.control.redo)),
        }
    }

    fn is_before(&self, file: WalFile, position: Lsn) -> bool {
        let first_kept = position.0 / self.ledger.segment_bytes();
        file.segment.is_some_and(|number| number < first_kept)
    }

    /// The files that the archiver would take, in its order, as far as that can make room. Diverged WAL is left to the
    /// rewind, which knows whether its names are taken.
    pub fn to_archive(&self) -> Vec<WalFile> {
        let mut files = Vec::from_iter(&self.ready & &self.present);
        files.retain(|file| file.segment.is_none() || self.is_before(*file, self.needed_from()));
        files
    }

    /// The segments that another primary owes to the archive, and that could be removed otherwise.
    pub fn owed_by_others(&self) -> Vec<WalFile> {
        let debts = self.ledger.debts(&self.history, self.needed_from());
        let mut files = Vec::from_iter(&self.present - &self.ready);
        files.retain(|file| {
            self.is_before(*file, self.kept_from()) && debts.iter().any(|it| it.contains(*file))
        });
        files
    }

    fn kept_from(&self) -> Lsn {
        let needed = self.needed_from();
        let mut slots = self.slots.clone();
        slots.retain(|slot| !(slot.is_of_member && self.is_readable));
        let from = slots.iter().fold(needed, |from, it| from.min(it.restart));
        match self.fork() {
            _ if self.is_readable => from,
            // A rewind also reads back to the last checkpoint before the fork, whose position is unknown.
            Some(fork) if fork <= self.control.checkpoint => Lsn::NONE,
            _ => from.min(Lsn(needed.0.saturating_sub(self.keep_bytes))),
        }
    }

    /// The segments that may be removed: they are archived, and nobody needs them who cannot fetch them from there.
    pub fn spare(&self) -> Vec<WalFile> {
        let from = self.kept_from();
        let mut files = Vec::from_iter(&self.present - &self.ready);
        files.retain(|file| self.is_before(*file, from) && self.ledger.is_settled(*file));
        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::ids::SystemId;
    use proto::wal::Timeline;

    const SIZE: u64 = 16 << 20;

    #[test]
    fn switches_stay_off_from_a_stall_until_the_queue_is_empty() {
        let mut queue = Queue::default();
        for (second, oldest, is_behind, is_stuck) in [
            (0, Some("1"), false, false),
            (10, Some("2"), false, false),
            (20, Some("2"), false, false),
            (25, Some("2"), true, false),
            (70, Some("2"), true, true),
            (75, Some("3"), true, false),
            (80, None, false, false),
            (85, Some("4"), false, false),
        ] {
            let now = MonoTime(0) + Duration::from_secs(second);
            queue.observe(oldest, now);
            let found = (queue.is_behind(), queue.is_stuck(now));
            assert_eq!(found, (is_behind, is_stuck), "{second}");
        }
    }

    fn file(segment: u64) -> WalFile {
        WalFile {
            timeline: Timeline(1),
            segment: Some(segment),
        }
    }

    /// Has the segments 1 to 9, all archived, and a checkpoint in segment 8 that has begun in 7.
    fn disk() -> FullDisk {
        let mut ledger = Ledger::new(SystemId(1), SIZE);
        ledger.settle(file(1), file(9));
        FullDisk {
            ledger,
            control: ControlData {
                redo: Lsn(7 * SIZE + 40),
                checkpoint: Lsn(8 * SIZE + 40),
                ..ControlData::default()
            },
            history: TimelineHistory::first(),
            ended: Vec::new(),
            present: (1..=9).map(file).collect(),
            ready: BTreeSet::new(),
            slots: Vec::new(),
            keep_bytes: 0,
            is_readable: true,
        }
    }

    fn slot(disk: &mut FullDisk, is_of_member: bool) {
        let restart = Lsn(3 * SIZE + 40);
        disk.slots.push(Slot {
            restart,
            is_of_member,
        });
    }

    fn ends(disk: &mut FullDisk, segment: u64, reason: &str) {
        disk.ended.push(HistoryLine {
            timeline: Timeline(1),
            lsn: Lsn(segment * SIZE + 80),
            reason: reason.into(),
            timestamp: None,
            new_leader: None,
        });
    }

    fn numbers(files: &[WalFile]) -> Vec<u64> {
        files.iter().filter_map(|file| file.segment).collect()
    }

    #[test]
    fn only_archived_wal_that_nobody_needs_is_spare() {
        // The last spare segment, with an archive that can be read and with one that cannot.
        type Case = (&'static str, fn(&mut FullDisk), [u64; 2]);
        let cases: [Case; 10] = [
            ("crash recovery", |_| {}, [6, 6]),
            ("a base backup", |it| it.control.is_backup = true, [0, 0]),
            ("a member's slot", |it| slot(it, true), [6, 2]),
            ("another slot", |it| slot(it, false), [2, 2]),
            ("wal_keep_size", |it| it.keep_bytes = 2 * SIZE, [6, 4]),
            ("a late fork", |it| ends(it, 9, ""), [6, 6]),
            ("an early fork", |it| ends(it, 4, ""), [3, 0]),
            ("a mere claim", |it| ends(it, 4, CLAIMED), [6, 6]),
            ("waiting", |it| it.ready.extend([file(5), file(6)]), [4, 4]),
            ("no ledger", |it| it.ledger = Ledger::default(), [0, 0]),
        ];
        for (what, change, lasts) in cases {
            for (is_readable, last) in [true, false].into_iter().zip(lasts) {
                let mut disk = disk();
                disk.is_readable = is_readable;
                change(&mut disk);
                let expected = Vec::from_iter(1..=last);
                assert_eq!(numbers(&disk.spare()), expected, "{what}, {is_readable}");
            }
        }
    }

    #[test]
    fn a_branch_that_the_cluster_has_not_taken_begins_at_the_earlier_switch() {
        for (theirs, fork) in [(5, None), (3, Some(3)), (6, Some(5))] {
            let mut disk = disk();
            disk.history = TimelineHistory::parse(Timeline(2), "1 0/5000050 x").unwrap();
            ends(&mut disk, theirs, "");
            assert_eq!(disk.fork(), fork.map(|at| Lsn(at * SIZE + 80)));
        }
    }

    #[test]
    fn what_is_not_archived_is_offered_up_to_the_fork_and_never_spare() {
        let mut disk = disk();
        disk.ledger = Ledger::new(SystemId(1), SIZE);
        disk.ledger.settle(file(1), file(1));
        disk.ready = (4..=9).map(file).collect();
        ends(&mut disk, 6, "");
        assert_eq!(numbers(&disk.to_archive()), [4, 5]);
        assert_eq!(numbers(&disk.owed_by_others()), [2, 3]);
        assert_eq!(numbers(&disk.spare()), [1]);
    }
}
