//! The truth: a cluster, its clock and its repository. Each segment has one commit.

use crate::Former;
use crate::checks::Broken;
use garden_backup::catalog::{ArchivedTimeline, Database, Hole};
use garden_backup::logbook::{Logbook, Outcome};
use garden_backup::record::Record;
use garden_backup::retention::Keep;
use garden_backup::shelf::Shelf;
use garden_backup::{Backup, Catalog, Kind, Schedule};
use jiff::Timestamp;
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Timeline, TimelineHistory};
use std::collections::{BTreeMap, BTreeSet};

pub const SIZE: u64 = 16 << 20;
pub const DAY: i64 = 86_400_000;
pub const SYSTEM: SystemId = SystemId(7);

/// 2027-01-01 03:00 UTC.
const BEGINNING: i64 = 1_798_772_400_000;

/// A segment's timeline and number.
pub type Name = (Timeline, u64);

#[derive(Clone, Copy, Debug)]
pub struct Commit {
    pub real: i64,
    /// What the clock has said.
    pub dated: i64,
    pub creates_tablespace: bool,
}

/// A directory of the repository.
#[derive(Clone, Debug)]
pub struct Stored {
    pub backup: Backup,
    pub real: i64,
    pub tablespaces: BTreeSet<u32>,
    pub is_listed: bool,
    pub has_manifest: bool,
    pub has_files: bool,
    pub is_corrupt: bool,
}

pub struct World {
    pub rng: fastrand::Rng,
    pub former: Option<Former>,
    pub story: Vec<String>,
    pub real: i64,
    /// How far the clock is ahead, and when that has last changed.
    pub clock: (i64, i64),
    /// The logbook has the date of a backup from after the clock's step.
    pub is_clock_recorded: bool,
    /// When the clock was last corrected without that. No rule can know of this.
    pub unnoticed_clock: i64,
    pub history: TimelineHistory,
    /// Each history that the cluster has had, with when it began: in truth, and by the clock.
    pub used: Vec<(TimelineHistory, i64, i64)>,
    /// The number of the next segment.
    pub next: u64,
    /// All commits that were ever made.
    pub commits: BTreeMap<Name, Commit>,
    pub tablespaces: BTreeSet<u32>,
    pub has_damaged_page: bool,

    pub keep: Option<Keep>,
    /// The last `keep` that the owner has chosen.
    pub owed: Keep,
    pub trials: Schedule,
    pub has_room_for_trials: bool,
    /// Names the writing cluster.
    pub writer: u32,
    pub record: Record,
    /// Only in the leader's memory.
    pub outcome: Option<Outcome>,

    pub stored: Vec<Stored>,
    /// Labels stay in pgBackRest's history after their backups.
    pub highest_label: String,
    /// Whether each archived segment is intact.
    pub archive: BTreeMap<Name, bool>,
    pub logbook: Logbook,
    pub is_full: bool,
    /// A file was damaged after the last verification whose result was kept, which nothing can know.
    pub has_hidden_damage: bool,
    /// The labels of the backups that the logbook has once called proved.
    pub proved: BTreeSet<String>,
    /// The days since the last fault or interruption.
    pub calm_days: u32,
}

pub fn stamp(millis: i64) -> Timestamp {
    Timestamp::from_millisecond(millis).expect("a time")
}

pub fn file_name((timeline, number): Name) -> String {
    format!("{:08X}{:08X}{:08X}", timeline.0, number >> 8, number & 0xFF)
}

/// The segment with this number that a recovery along `history` reads.
pub fn along(history: &TimelineHistory, number: u64) -> Name {
    let later = history
        .switches
        .iter()
        .find(|it| it.switch.0 / SIZE > number);
    (later.map_or(history.timeline, |it| it.parent), number)
}

impl Stored {
    pub fn segment(&self) -> Name {
        (self.backup.timeline, self.backup.start_lsn.0 / SIZE)
    }

    pub fn is_full(&self) -> bool {
        self.is_listed && self.backup.kind == Kind::Full
    }
}

impl World {
    pub fn new(seed: u64, former: Option<Former>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let keep = rng
            .choice([
                None,
                None,
                Some(Keep::Days(40)),
                Some(Keep::Full(1)),
                Some(Keep::Full(3)),
            ])
            .flatten();
        Self {
            trials: if rng.u8(..4) == 0 {
                Schedule::OFF
            } else {
                Schedule::VERIFY
            },
            rng,
            former,
            story: vec![format!("keep: {keep:?}")],
            real: BEGINNING,
            clock: (0, 0),
            is_clock_recorded: false,
            unnoticed_clock: 0,
            history: TimelineHistory::first(),
            used: vec![(TimelineHistory::first(), 0, 0)],
            next: 1,
            commits: BTreeMap::new(),
            tablespaces: BTreeSet::new(),
            has_damaged_page: false,
            keep,
            owed: keep.unwrap_or(Keep::Days(Keep::USUAL_DAYS)),
            has_room_for_trials: true,
            writer: 0,
            record: Record::default(),
            outcome: None,
            stored: Vec::new(),
            highest_label: String::new(),
            archive: BTreeMap::new(),
            logbook: Logbook::default(),
            is_full: false,
            has_hidden_damage: false,
            proved: BTreeSet::new(),
            calm_days: 0,
        }
    }

    pub fn day(&mut self) -> Result<(), Broken> {
        self.real = BEGINNING + ((self.real - BEGINNING) / DAY + 1) * DAY;
        self.calm_days += 1;
        self.commit(false);
        self.happen();
        self.commit(false);
        if self.calm_days == 0 {
            self.check_restores()?;
        }
        self.lead()?;
        self.commit(false);
        self.check_restores()?;
        self.check_progress()
    }

    pub fn has(&self, former: Former) -> bool {
        self.former == Some(former)
    }

    pub fn now(&self) -> WallTime {
        WallTime(self.real + self.clock.0)
    }

    pub fn tell(&mut self, what: impl std::fmt::Display) {
        self.story.push(format!(
            "{:.0} segment {}: {what}",
            stamp(self.real),
            self.next
        ));
    }

    /// Writes and archives a segment.
    pub fn commit(&mut self, creates_tablespace: bool) -> Name {
        self.real += 600_000;
        let name = (self.history.timeline, self.next);
        let (real, dated) = (self.real, self.now().0);
        self.commits.insert(
            name,
            Commit {
                real,
                dated,
                creates_tablespace,
            },
        );
        self.archive.insert(name, true);
        (self.next, self.real) = (self.next + 1, self.real + 600_000);
        name
    }

    pub fn find(&self, label: &str) -> Option<&Stored> {
        self.stored.iter().find(|it| it.backup.label == label)
    }

    /// Whether all files of this backup are there and intact.
    pub fn is_intact(&self, backup: &Backup) -> bool {
        let mut parts = backup.needs.iter().chain([&backup.label]);
        parts.all(|label| {
            self.find(label)
                .is_some_and(|it| it.has_manifest && it.has_files && !it.is_corrupt)
        })
    }

    pub fn catalog(&self) -> Catalog {
        let listed = self.stored.iter().filter(|it| it.is_listed);
        let database = Database {
            system: SYSTEM,
            version: 15,
            directory: "15-1".into(),
            first_segment: None,
            last_segment: None,
        };
        Catalog {
            backups: listed.map(|it| it.backup.clone()).collect(),
            databases: vec![database],
            unplaced: Vec::new(),
        }
    }

    pub fn shelf(&self) -> Shelf {
        let mut shelf = Shelf::default();
        shelf.add(
            &format!("backup.history/0/{}.manifest.gz", self.highest_label),
            1,
        );
        for it in &self.stored {
            let is_assumed = it.is_listed && self.has(Former::TrustsTheCatalog);
            for (is_there, name) in [
                (it.has_manifest, "backup.manifest"),
                (it.has_files, "bundle/1"),
            ] {
                if is_there || is_assumed {
                    shelf.add(&format!("{}/{name}", it.backup.label), it.backup.stored);
                }
            }
        }
        shelf
    }

    pub fn timelines(&self) -> Vec<ArchivedTimeline> {
        let timeline = |(history, _, began): &(TimelineHistory, i64, i64)| {
            let own = self
                .archive
                .range((history.timeline, 0)..(history.timeline.next(), 0));
            let names = Vec::from_iter(own.map(|(name, _)| *name));
            let holes = names.windows(2).filter(|pair| pair[0].1 + 1 < pair[1].1);
            let at = |name: &Name| WallTime(self.commits[name].dated);
            let hole = |pair: &[Name]| Hole {
                after: file_name(pair[0]),
                after_at: at(&pair[0]),
                before: file_name(pair[1]),
            };
            let is_first = history.switches.is_empty();
            ArchivedTimeline {
                timeline: history.timeline,
                history: (!is_first).then(|| history.clone()),
                began: (!is_first).then_some(WallTime(*began)),
                first: names.first().copied().map(file_name),
                last: names.last().copied().map(file_name),
                last_at: names.last().map(at),
                holes: holes.map(hole).collect(),
            }
        };
        self.used.iter().map(timeline).collect()
    }
}
