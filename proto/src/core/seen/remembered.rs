//! What a member's disk remembers of the cluster, for a start without etcd and for an etcd that has lost data.

use crate::dcs::{JoinedMembers, LeaseRecord, SyncRecord};
use crate::ids::{Epoch, MemberName, SystemId};
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The contents of the file `garden.cluster`. Other versions read and write the same format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remembered {
    /// The name of the cluster. A backup may carry the file into another one.
    pub scope: String,
    /// PostgreSQL's system identifier.
    pub system: SystemId,
    /// The members in `/failsafe`, with their REST URLs.
    pub listed: BTreeMap<MemberName, String>,
    /// The members that have a key, and are not listed with that URL yet.
    pub joining: BTreeMap<MemberName, String>,
    /// The members in `/joined`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub joined: JoinedMembers,
    /// The highest epoch.
    pub epoch: Epoch,
    /// The highest timeline that a leader has reserved.
    pub timeline: Option<Timeline>,
    /// `/record` without its counter of renewals, while it is the leader lock.
    pub record: Option<LeaseRecord>,
    /// `/sync`.
    pub sync: SyncRecord,
    /// Whether the cluster has a primary of its own, unlike a standby cluster.
    pub writable: bool,
    /// The local timeline, if a promotion by hand has created it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by_hand: Option<Timeline>,
    /// The local timeline, if this server has run as its primary after losing a part of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forked: Option<Timeline>,
    /// The last checkpoint, if the data was found stopped as a primary that has not led, and has not streamed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_at: Option<Lsn>,
    /// The epoch of the leader, if its member key has shown a pause when it was last seen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_leadership: Option<Epoch>,
}

impl Remembered {
    /// The REST URL of a member.
    pub fn address(&self, name: &MemberName) -> Option<&String> {
        self.joining.get(name).or_else(|| self.listed.get(name))
    }

    /// Whether the remembered lease is of the same leadership as `record`, and longer.
    pub fn has_longer_lease(&self, record: &LeaseRecord) -> bool {
        let old = self.record.as_ref();
        old.is_some_and(|old| old.epoch == record.epoch && old.l_ms > record.l_ms)
    }

    /// The takeover wait of the remembered lease, in milliseconds.
    pub fn wait_ms(&self) -> Option<u64> {
        self.record.as_ref().map(LeaseRecord::wait_ms)
    }
}
