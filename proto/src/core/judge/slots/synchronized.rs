//! `synchronized_standby_slots` (PostgreSQL 17 and later): a failover slot gives its consumer a change only when all listed
//! standbys have received it.

use crate::config::Tags;
use crate::core::judge::cascade;
use crate::core::seen::SqlSample;
use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::MemberName;
use std::collections::BTreeSet;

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
