//! The newest state seen in etcd.

use crate::core::seen::Remembered;
use crate::dcs::{LeaseRecord, RecordState};
use crate::ids::{Epoch, Revision};
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// What shows that etcd was restored from a backup (guarantee S23).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdProgress {
    /// The newest epoch of the lease record, and in that epoch the newest revision of `/sync`.
    newest: KeysVersion,
    /// The epoch and `seq` in `/record`, while etcd shows an older state than `newest`.
    outdated: Option<Renewal>,
    /// The epoch and `seq` in the first `/record` that this agent has read from this etcd.
    first: Option<Renewal>,
    /// No leader has confirmed these keys since, so they may come from a backup.
    unproved: bool,
    /// Since when `/record` has been missing or unreadable.
    missing_since: Option<MonoTime>,
    /// The revision of etcd up to which the disk is known to remember the cluster.
    stored: Option<Revision>,
    /// The epoch and `seq` in `/record` at the last decision.
    #[serde(skip_serializing_if = "Option::is_none")]
    last: Option<Renewal>,
    /// Since when `/record` may be from a backup that shows a shorter lease than its owner has.
    #[serde(skip_serializing_if = "Option::is_none")]
    shortened_at: Option<MonoTime>,
    /// The takeover wait that the disk remembered then, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    wait_before_ms: Option<u64>,
}

/// A `/record` that is the leader lock, with the evidence for and against its being current.
#[derive(Clone, Copy, Debug)]
pub struct RecordRead<'a> {
    /// The value in etcd.
    pub(in crate::core) record: &'a LeaseRecord,
    /// The revision of `/sync`, if that key exists.
    pub(in crate::core) sync: Option<Revision>,
    /// What the disk remembers of this cluster.
    pub(in crate::core) disk: Option<&'a Remembered>,
    /// The disk knows a later leadership or a later `/sync`.
    pub(in crate::core) disk_is_later: bool,
    /// The leader has confirmed these keys in another way than by a renewal.
    pub(in crate::core) is_confirmed: bool,
}

impl EtcdProgress {
    /// Whether etcd shows an older state than this member has seen.
    pub fn is_outdated(&self) -> bool {
        self.outdated.is_some()
    }

    /// Whether the keys may come from a backup, because no leader has confirmed them since we first read them.
    pub fn is_unproved(&self) -> bool {
        self.unproved
    }

    /// Since when `/record` has been missing or unreadable.
    pub fn missing_since(&self) -> Option<MonoTime> {
        self.missing_since
    }

    /// Since when `/record` may show a shorter lease than its owner has.
    pub fn shortened_at(&self) -> Option<MonoTime> {
        self.shortened_at
    }

    /// The takeover wait that the disk remembered at [`Self::shortened_at`], in milliseconds.
    pub fn wait_before_ms(&self) -> Option<u64> {
        self.wait_before_ms
    }

    /// Whether the disk is known to remember the cluster as of this revision.
    pub fn is_stored(&self, revision: Revision) -> bool {
        self.stored == Some(revision)
    }

    /// The disk has the state of this revision.
    pub fn disk_matches(&mut self, revision: Revision) {
        self.stored = Some(revision);
    }

    /// The disk must be written, and then compared again.
    pub fn disk_differs(&mut self) {
        self.stored = None;
    }

    /// We have no keys from etcd. The next ones may come from another etcd, whose revisions mean something else.
    pub fn keys_lost(&mut self) {
        (self.first, self.stored) = (None, None);
    }

    /// `/leader` is the lock, so there are no epochs to compare.
    pub fn record_unused(&mut self) {
        *self = Self {
            stored: self.stored,
            ..Self::default()
        };
    }

    /// `/record` is missing or unreadable.
    pub fn record_missing(&mut self, now: MonoTime) {
        let since = self.missing_since.unwrap_or(now);
        self.record_unused();
        self.missing_since = Some(since);
    }

    /// A peer knows this epoch, so an etcd with an earlier one is outdated.
    pub fn epoch_reported(&mut self, epoch: Epoch) {
        let sync = Revision::default();
        self.newest = self.newest.max(KeysVersion { epoch, sync });
    }

    /// `/record` is the lock. Tracks the newest state, and remembers the record if etcd falls back to an older state.
    pub fn record_read(&mut self, read: &RecordRead, now: MonoTime) {
        let record = read.record;
        let renewal = Renewal::of(record);
        self.missing_since = None;
        // Both steps recognize the first read from this etcd by `first`, so they precede its update.
        self.unproved |= self.first.is_none() && read.disk.is_some();
        self.note_shortened_lease(read, now);
        if self.first.get_or_insert(renewal).is_renewed_by(record) || read.is_confirmed {
            self.unproved = false;
        }
        let version = KeysVersion {
            epoch: record.epoch,
            // With asynchronous replication `/sync` is absent, which is no sign of a restore.
            sync: read.sync.unwrap_or(self.newest.sync),
        };
        let went_back = version < self.newest || (self.unproved && read.disk_is_later);
        // Once a running leader renews `/record`, etcd counts as current again.
        if !went_back || self.outdated.get_or_insert(renewal).is_renewed_by(record) {
            (self.newest, self.outdated) = (version, None);
        }
    }

    /// A backup from the same leadership looks current, but the lease may have grown since (guarantee S2x). That is
    /// possible if etcd was replaced under this agent, if `seq` has fallen, or if the disk remembers a longer lease. A
    /// renewal rules it out.
    fn note_shortened_lease(&mut self, read: &RecordRead, now: MonoTime) {
        let RecordRead { record, disk, .. } = *read;
        let was_longer = disk.is_some_and(|disk| disk.has_longer_lease(record));
        let is_possible = self.newest.epoch == record.epoch || was_longer;
        let last = self.last.replace(Renewal::of(record));
        let has_fallen =
            last.is_some_and(|last| last.epoch == record.epoch && last.seq > record.seq);
        if has_fallen || (self.first.is_none() && is_possible) {
            self.shortened_at = Some(now);
            self.wait_before_ms = self.wait_before_ms.max(disk.and_then(Remembered::wait_ms));
        } else if last != self.last {
            (self.shortened_at, self.wait_before_ms) = (None, None);
        }
    }
}

/// Orders the states of etcd: by the epoch of `/record`, then by the revision of `/sync`. Journals store a pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(Epoch, Revision)", into = "(Epoch, Revision)")]
struct KeysVersion {
    epoch: Epoch,
    sync: Revision,
}

impl From<(Epoch, Revision)> for KeysVersion {
    fn from((epoch, sync): (Epoch, Revision)) -> Self {
        Self { epoch, sync }
    }
}

impl From<KeysVersion> for (Epoch, Revision) {
    fn from(version: KeysVersion) -> Self {
        (version.epoch, version.sync)
    }
}

/// Identifies one write of `/record` by its owner. Journals store a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Epoch, u64)", into = "(Epoch, u64)")]
struct Renewal {
    epoch: Epoch,
    seq: u64,
}

impl Renewal {
    fn of(record: &LeaseRecord) -> Self {
        Self {
            epoch: record.epoch,
            seq: record.seq,
        }
    }

    /// A release shows nothing, because its owner may never have corrected `/sync`.
    fn is_renewed_by(self, record: &LeaseRecord) -> bool {
        self.epoch != record.epoch
            || (self.seq != record.seq && record.state != RecordState::Released)
    }
}

impl From<(Epoch, u64)> for Renewal {
    fn from((epoch, seq): (Epoch, u64)) -> Self {
        Self { epoch, seq }
    }
}

impl From<Renewal> for (Epoch, u64) {
    fn from(renewal: Renewal) -> Self {
        (renewal.epoch, renewal.seq)
    }
}
