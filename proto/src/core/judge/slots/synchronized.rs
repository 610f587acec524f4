//! The settings for failover slots (PostgreSQL 17 and later). With `sync_replication_slots` a standby keeps copies of them.
//! With `synchronized_standby_slots` such a slot gives its consumer a change only when all listed standbys have received it.

use super::lasting;
use crate::config::{ClusterConfig, Tags};
use crate::core::judge::cascade;
use crate::core::seen::SqlSample;
use crate::dcs::{ClusterView, MemberRecord, SlotFate};
use crate::ids::MemberName;
use std::collections::BTreeSet;

/// Whether this member is to synchronize the leader's failover slots when it is a standby. There is no `sample` of a
/// stopped server.
///
/// Only the synchronization can advance or drop a copy, so it stays on for as long as there is one. For the same reason
/// a member with `replicatefrom` never begins: PostgreSQL cannot synchronize from a standby.
pub fn synchronizes(
    view: &ClusterView,
    config: &ClusterConfig,
    tags: &Tags,
    sample: Option<&SqlSample>,
) -> bool {
    // Early releases of PostgreSQL 17 shut down if the setting is on while they run with too low a `wal_level`.
    let is_outdated = sample.is_some_and(|it| it.pending_restart.contains_key("wal_level"));
    let has_copy = sample.is_some_and(|it| it.slots.iter().any(|row| row.synced));
    let is_listed = lasting::records(view).any(|(_, it)| it.failover && it.fate == SlotFate::Kept);
    let may_begin = !tags.never_leads() && !tags.nostream() && tags.replicatefrom().is_none();
    // In a standby cluster, the list is left from its time as a primary cluster.
    let is_wanted = is_listed && config.standby_cluster.is_none();
    config.use_slots && (has_copy || (is_wanted && may_begin && !is_outdated))
}

/// The slots of all members that may be promoted after `me`, sorted. PostgreSQL has no quorum for
/// this setting, so all of them are listed in every synchronous mode.
///
/// The list follows the keys in etcd, not the connections: a standby that is cut off from the leader can still be
/// promoted. A standby has the list too, where PostgreSQL ignores it, so that it is in force from the promotion on.
pub fn synchronized_standby_slots(
    view: &ClusterView,
    me: &MemberName,
    sample: Option<&SqlSample>,
) -> Vec<String> {
    let may_follow = |name: &MemberName, member: &MemberRecord| {
        let tags = Tags(member.tags.clone());
        // The slot of a cascading member is never active on the leader.
        let cascades = cascade::source(view, name, &tags)
            .is_some_and(|source| source != *me && view.members.contains_key(&source));
        // A failed primary's member key remains after the failover, and must not count as a standby.
        let standby = member.is_running() && !member.is_primary();
        standby && !cascades && !tags.never_leads() && !tags.nostream()
    };
    let members = view.members.iter();
    let members = members.filter(|(name, entry)| may_follow(name, &entry.record));
    let synchronous = view.sync.standbys.iter();
    let synchronous = synchronous.map(|name| MemberName::new(name.as_str()));
    let names = members.map(|(name, _)| name.clone()).chain(synchronous);
    let mut slots: BTreeSet<String> = names.map(|name| name.slot_name()).collect();
    slots.remove(&me.slot_name());
    if let Some(sample) = sample {
        // List only existing slots: a missing slot would block all logical consumers indefinitely.
        slots.retain(|slot| {
            sample
                .slots
                .iter()
                .any(|row| row.name == *slot && !row.logical)
        });
    }
    slots.into_iter().collect()
}
