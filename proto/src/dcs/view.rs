//! The cluster as stored in etcd: raw entries at one revision, and what they mean.

use super::keys::Key;
use super::records::*;
use super::txn::{Compare, LeaseRef, Op, Txn};
use crate::ids::{LeaseId, MemberName, Revision};
use crate::wal::Timeline;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One key as etcd stores it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The value, with invalid UTF-8 bytes replaced by the Unicode replacement character.
    pub value: String,
    /// The lease to which the key is attached; zero for none.
    pub lease: LeaseId,
    /// Revision of its creation.
    pub created: Revision,
    /// Revision of its last change.
    pub modified: Revision,
}

/// Everything below the cluster's prefix at one revision: a range read plus all events since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Snapshot {
    /// The etcd cluster that answered. A different id means that etcd was replaced (S23).
    pub cluster_id: u64,
    /// The revision of the newest change. Earlier ones may be missing if this member made it ([`super::Watched`]).
    pub revision: Revision,
    /// The entries, by their path below the prefix.
    pub entries: BTreeMap<String, Entry>,
}

impl Snapshot {
    /// Applies one watch event. Events older than the cached entry are dropped: our own writes are
    /// applied at once, and the watch delivers them a second time.
    pub fn apply_put(&mut self, suffix: &str, entry: Entry) {
        self.revision = self.revision.max(entry.modified);
        let newer = self
            .entries
            .get(suffix)
            .is_none_or(|old| old.modified <= entry.modified);
        if newer {
            self.entries.insert(suffix.to_owned(), entry);
        }
    }

    /// Applies a deletion at `revision`.
    pub fn apply_delete(&mut self, suffix: &str, revision: Revision) {
        self.revision = self.revision.max(revision);
        if self
            .entries
            .get(suffix)
            .is_some_and(|old| old.modified <= revision)
        {
            self.entries.remove(suffix);
        }
    }

    /// Applies a transaction of this member that committed at `revision`, so that the next decision
    /// sees those writes without waiting for the watch.
    pub fn apply_own(&mut self, txn: &Txn, session: LeaseId, revision: Revision) {
        for op in &txn.then {
            let suffix = op.key().to_string();
            match op {
                Op::Delete(_) => self.apply_delete(&suffix, revision),
                Op::Put { value, lease, .. } => {
                    let created = self
                        .entries
                        .get(&suffix)
                        .map_or(revision, |old| old.created);
                    let lease = match lease {
                        LeaseRef::None => LeaseId(0),
                        LeaseRef::Session => session,
                        LeaseRef::Other(id) => *id,
                    };
                    let value = value.clone();
                    self.apply_put(
                        &suffix,
                        Entry {
                            value,
                            lease,
                            created,
                            modified: revision,
                        },
                    );
                }
            }
        }
    }

    /// Whether a transaction's condition is true in this snapshot. The simulator uses this function
    /// to evaluate conditions as etcd does.
    pub fn holds(&self, compare: &Compare) -> bool {
        let entry = |key: &Key| self.entries.get(&key.to_string());
        match compare {
            Compare::Absent(key) => entry(key).is_none(),
            Compare::Present(key) => entry(key).is_some(),
            Compare::Value(key, value) => entry(key).is_some_and(|e| e.value == *value),
            Compare::Unchanged(key, revision) => {
                entry(key).is_some_and(|e| e.modified == *revision)
            }
            Compare::OnLease(key, lease) => entry(key).is_some_and(|e| e.lease == *lease),
        }
    }
}

/// A key whose value could not be read, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Garbled {
    /// Path below the prefix.
    pub key: String,
    /// The revision of the invalid value, so that each invalid value is logged only once.
    pub modified: Revision,
    /// The parse error.
    pub problem: String,
}

/// The parsed values of the cluster's etcd keys at one revision.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterView {
    /// The ID of the etcd cluster.
    pub cluster_id: u64,
    /// [`Snapshot::revision`].
    pub revision: Revision,
    /// `/leader`, when it exists with a name in it.
    pub leader: Option<LeaderRecord>,
    /// `/members/*`.
    pub members: BTreeMap<MemberName, MemberEntry>,
    /// `/initialize`.
    pub initialize: Option<Initialize>,
    /// Revision of `/initialize`.
    #[serde(default)]
    pub initialize_modified: Option<Revision>,
    /// `/config`.
    pub config: ConfigRecord,
    /// `/status`, or `/optime/leader`.
    pub status: StatusRecord,
    /// `/history`.
    pub history: HistoryRecord,
    /// `/timeline`: the highest timeline number reserved for a promotion.
    #[serde(default)]
    pub timeline: Option<TimelineClaim>,
    /// `/failover`, if it contains a request.
    pub failover: Option<FailoverRecord>,
    /// The revision of `/failover`, even if the key contains no request.
    pub failover_modified: Option<Revision>,
    /// `/sync`.
    pub sync: SyncRecord,
    /// `/failsafe`.
    pub failsafe: Option<FailsafeRecord>,
    /// `/joined`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined: Option<JoinedRecord>,
    /// `/forgotten`: a stamp for each removed member, which grows with each `gardenctl forget`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub forgotten: BTreeMap<MemberName, u64>,
    /// `/record`: the leader lock if every member runs garden-agent.
    pub record: Option<RecordEntry>,
    /// The leader lock `/record` cannot be parsed. No member may lead until an operator has
    /// intervened.
    pub record_garbled: bool,
    /// `/fence/*`: the standbys that have disconnected from the leader before a failover.
    pub fences: BTreeMap<MemberName, FenceEntry>,
    /// Whether `/procedure` exists: an upgrade or a restore has begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub procedure: bool,
    /// `/hold`: the poolers that are paused for a planned change of the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<HoldEntry>,
    /// The keys whose values could not be parsed. They are treated as absent where that is safe;
    /// `record_garbled`, [`ConfigRecord::Garbled`] and [`Initialize::Invalid`] are the exceptions.
    pub garbled: Vec<Garbled>,
}

impl ClusterView {
    /// Parses all keys of a snapshot.
    pub fn read(snapshot: &Snapshot) -> Self {
        let mut view = Self {
            cluster_id: snapshot.cluster_id,
            revision: snapshot.revision,
            ..Self::default()
        };
        let mut legacy_optime = None;
        for (suffix, entry) in &snapshot.entries {
            let Some(key) = Key::parse(suffix) else {
                continue;
            };
            let problem = view.read_entry(key, entry, &mut legacy_optime).err();
            view.garbled.extend(problem.map(|problem| Garbled {
                key: suffix.clone(),
                modified: entry.modified,
                problem,
            }));
        }
        if !view.status.present {
            view.status.optime = legacy_optime;
        }
        view
    }

    fn read_entry(
        &mut self,
        key: Key,
        entry: &Entry,
        legacy_optime: &mut Option<crate::wal::Lsn>,
    ) -> Result<(), String> {
        let value = entry.value.as_str();
        match key {
            Key::Leader => {
                // An empty value counts as unlocked.
                self.leader = (!value.is_empty()).then(|| LeaderRecord {
                    name: value.into(),
                    lease: entry.lease,
                    created: entry.created,
                    modified: entry.modified,
                });
            }
            Key::Member(name) => return self.read_member(name, entry),
            Key::Initialize => {
                self.initialize = Some(Initialize::parse(value, entry.lease));
                self.initialize_modified = Some(entry.modified);
            }
            Key::Config => {
                self.config = ConfigRecord::parse(value, entry.modified);
                if let ConfigRecord::Garbled { problem, .. } = &self.config {
                    return Err(problem.clone());
                }
            }
            Key::Status => self.status = StatusRecord::parse(value)?,
            Key::LegacyOptime => *legacy_optime = value.trim().parse().ok().map(crate::wal::Lsn),
            Key::History => {
                self.history.modified = Some(entry.modified);
                self.history = HistoryRecord {
                    modified: Some(entry.modified),
                    ..HistoryRecord::parse(value)?
                };
            }
            Key::Timeline => self.timeline = Some(TimelineClaim::parse(value, entry.modified)?),
            Key::Failover => {
                self.failover_modified = Some(entry.modified);
                self.failover = FailoverRecord::parse(value, entry.modified)?;
            }
            Key::Sync => {
                self.sync.modified = Some(entry.modified);
                self.sync = SyncRecord::parse(value, entry.modified)?;
            }
            Key::Failsafe => self.failsafe = Some(FailsafeRecord::parse(value, entry.modified)?),
            Key::Record => match RecordEntry::parse(value, entry.modified) {
                Ok(record) => self.record = Some(record),
                Err(problem) => {
                    self.record_garbled = true;
                    return Err(problem);
                }
            },
            Key::Joined => self.joined = Some(JoinedRecord::parse(value, entry.modified)?),
            Key::Forgotten => {
                self.forgotten = serde_json::from_str(value)
                    .map_err(|_| "expected an object with a number for each member")?;
            }
            Key::Procedure => self.procedure = true,
            Key::Rehearsal | Key::Backup | Key::BackupToken | Key::Events(_) => {}
            Key::Hosts | Key::Patch => {}
            Key::Hold => self.hold = Some(HoldEntry::parse(value, entry.modified)?),
            Key::Fence(name) => {
                self.fences
                    .insert(name, FenceEntry::parse(value, entry.modified)?);
            }
        }
        Ok(())
    }

    /// Adds a member. If its value cannot be parsed, the member is listed with empty fields.
    fn read_member(&mut self, name: MemberName, entry: &Entry) -> Result<(), String> {
        let (record, problem) = match MemberRecord::parse(&entry.value) {
            Ok(record) => (record, Ok(())),
            Err(problem) => (MemberRecord::default(), Err(problem)),
        };
        let member = MemberEntry {
            record,
            lease: entry.lease,
            modified: entry.modified,
        };
        self.members.insert(name, member);
        problem
    }

    /// The name in `/leader`.
    pub fn leader_name(&self) -> Option<&MemberName> {
        self.leader.as_ref().map(|l| &l.name)
    }

    /// The last timeline that a member of this cluster has reserved for a promotion.
    pub fn claimed_timeline(&self) -> Option<&TimelineClaim> {
        let system = match &self.initialize {
            Some(Initialize::System(id)) => Some(id.to_string()),
            _ => None,
        };
        let ours = |claim: &&TimelineClaim| claim.system.is_none() || claim.system == system;
        self.timeline.as_ref().filter(ours)
    }

    /// The timeline and member of the last promotion, successful or not. A timeline that is only
    /// reserved in `/timeline` counts too, because a new primary may acknowledge commits before it
    /// writes `/history`.
    pub fn last_promotion(&self) -> Option<(Timeline, Option<&str>)> {
        let line = self.history.lines.last();
        let noted = line.map(|line| (line.timeline.next(), line.new_leader.as_deref()));
        let claimed = self.claimed_timeline();
        let claimed = claimed.map(|claim| (claim.timeline, Some(claim.member.as_str())));
        match (noted, claimed) {
            (Some(noted), Some(claimed)) if noted.0 > claimed.0 => Some(noted),
            (noted, claimed) => claimed.or(noted),
        }
    }

    /// The highest timeline that a leader may have used, even if it is not in `/history`.
    pub fn highest_timeline(&self) -> Option<Timeline> {
        let noted = self.history.lines.iter().map(|line| line.timeline.next());
        let claimed = self.claimed_timeline().map(|claim| claim.timeline);
        self.history
            .cluster_timeline()
            .max(noted.max())
            .max(claimed)
    }

    /// The value of a member's key in etcd. The name must match exactly.
    pub fn member(&self, name: &MemberName) -> Option<&MemberRecord> {
        self.members.get(name).map(|m| &m.record)
    }

    /// Whether nothing at all is known of this cluster.
    pub fn is_empty(&self) -> bool {
        *self
            == Self {
                cluster_id: self.cluster_id,
                revision: self.revision,
                ..Self::default()
            }
    }
}
