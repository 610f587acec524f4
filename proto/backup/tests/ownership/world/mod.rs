//! Clusters and a repository in memory, which run the real rounds and the real gate. Nothing here judges the outcome.
//!
//! [`Cluster::round`] and [`Cluster::archive`] run to their end. [`Cluster::step`] and [`Cluster::step_gate`] take a
//! single step, so that a caller can interleave and interrupt them.

mod repository;
mod steps;

pub use repository::Repository;
pub use steps::{Outcome, Passed};

use garden_backup::ownership::gate::{self, Offer};
use garden_backup::ownership::{self, Claim, Facts, Note, Primary, Step};
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Switch, Timeline, TimelineHistory};
use std::collections::{BTreeMap, BTreeSet};

pub const SEGMENT_BYTES: u64 = 16 << 20;

/// A file of `pg_wal` or of the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum File {
    Segment {
        /// The name of the cluster that has written it.
        author: &'static str,
        /// Counts that cluster's segments.
        serial: u64,
    },
    History(TimelineHistory),
}

/// The decisions, which a test can replace with wrong ones.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub round: fn(&Facts) -> Step,
    pub gate: fn(&Offer) -> gate::Step,
}

impl Rules {
    pub const REAL: Self = Self {
        round: ownership::next,
        gate: gate::next,
    };
}

/// A machine.
#[derive(Clone, Debug, Default)]
pub struct Member {
    pub note: Option<Note>,
    reader: Option<String>,
    /// When the reading began that permits the gate to store.
    permit: Option<WallTime>,
    /// The files that wait for `archive_command`.
    pub ready: BTreeSet<String>,
    /// While this is set, the member sees `below_mount` instead of the shared repository.
    pub is_unmounted: bool,
    pub below_mount: Repository,
    /// The running round. Remove it to interrupt the round.
    pub round: Option<Facts>,
    sleeps_since: Option<WallTime>,
    /// The running `archive_command`, and when it began.
    gate: Option<(Offer, WallTime)>,
}

/// A cluster with its own etcd. All clusters have the same `scope` and the same settings.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Each of its tokens begins with this name.
    pub name: &'static str,
    pub rules: Rules,
    pub members: Vec<Member>,
    pub leader: usize,
    pub is_standby_cluster: bool,
    /// `/backup_token`.
    pub claim: Option<String>,
    /// etcd has `/initialize`.
    pub is_initialized: bool,
    pub system: SystemId,
    pub history: TimelineHistory,
    /// The number of the segment that the primary writes.
    pub segment: u64,
    /// The finished files of its history. Each member has all of them in `pg_wal`.
    pub wal: BTreeMap<String, File>,
    /// Makes tokens and segments unique.
    serial: u64,
}

fn segment_name(timeline: Timeline, number: u64) -> String {
    format!("{:08X}{:08X}{:08X}", timeline.0, number >> 8, number & 0xFF)
}

fn history_name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.0)
}

impl Cluster {
    /// A new database.
    pub fn new(name: &'static str, members: usize) -> Self {
        Self {
            name,
            rules: Rules::REAL,
            members: vec![Member::default(); members],
            leader: 0,
            is_standby_cluster: false,
            claim: None,
            is_initialized: true,
            system: SystemId(7),
            history: TimelineHistory::first(),
            segment: 1,
            wal: BTreeMap::new(),
            serial: 0,
        }
    }

    /// Makes this a standby cluster that has all WAL of `source`. Its own WAL is rewound.
    pub fn replicate(&mut self, source: &Self) {
        (self.system, self.segment) = (source.system, source.segment);
        let own = std::mem::replace(&mut self.wal, source.wal.clone());
        self.history = source.history.clone();
        for member in &mut self.members {
            member
                .ready
                .retain(|name| source.wal.get(name) == own.get(name));
            (member.round, member.gate) = (None, None);
        }
        self.is_standby_cluster = true;
    }

    /// Makes `member` the primary of a new timeline: a failover, the promotion of a site, or the end of a recovery.
    pub fn promote(&mut self, member: usize, share: &Repository) {
        // `restore_command` shows which numbers are taken, except to a reader.
        let sees = self.members[member].reader.is_none() && !self.members[member].is_unmounted;
        let mut timeline = self.history.timeline.next();
        while sees && share.files.contains_key(&history_name(timeline)) {
            timeline = timeline.next();
        }
        self.serial += 1;
        let offset = self.serial * 256 + self.name.bytes().next().map_or(0, u64::from);
        self.history.switches.push(Switch {
            parent: std::mem::replace(&mut self.history.timeline, timeline),
            switch: Lsn(self.segment * SEGMENT_BYTES + offset),
            reason: String::new(),
        });
        // An agent whose role changes begins a new round.
        for (index, each) in self.members.iter_mut().enumerate() {
            if self.is_standby_cluster || index == member || index == self.leader {
                each.round = None;
            }
        }
        (self.leader, self.is_standby_cluster) = (member, false);
        self.finish(history_name(timeline), File::History(self.history.clone()));
    }

    /// The primary finishes a segment. Returns its name.
    pub fn write(&mut self) -> String {
        let name = segment_name(self.history.timeline, self.segment);
        (self.segment, self.serial) = (self.segment + 1, self.serial + 1);
        let (author, serial) = (self.name, self.serial);
        self.finish(name.clone(), File::Segment { author, serial });
        name
    }

    fn finish(&mut self, name: String, file: File) {
        self.members[self.leader].ready.insert(name.clone());
        self.wal.insert(name, file);
    }

    /// etcd loses its keys. The leader writes `/initialize` again when the caller sets `is_initialized`.
    pub fn lose_keys(&mut self) {
        (self.claim, self.is_initialized) = (None, false);
    }

    /// What `/backup_token` says.
    pub fn parsed_claim(&self) -> Claim {
        serde_json::from_str(self.claim.as_deref().unwrap_or("{}")).expect("a claim")
    }

    /// Whether the repository's record has one of this cluster's tokens.
    pub fn is_named_in(&self, repository: &Repository) -> bool {
        let record = repository.record.as_ref();
        record.is_some_and(|record| record.token.starts_with(self.name))
    }

    pub fn is_primary(&self, member: usize) -> bool {
        member == self.leader && !self.is_standby_cluster
    }

    fn primary(&self) -> Primary {
        Primary {
            system: self.system,
            version: 15,
            history: self.history.clone(),
            segment: segment_name(self.history.timeline, self.segment),
            segment_bytes: SEGMENT_BYTES,
        }
    }
}
