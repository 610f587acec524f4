//! The list of members in `/joined`. `/failsafe` cannot serve instead: it has no tags, and it drops absent members if
//! `failsafe_mode` is set.
//!
//! The worst cases: a member that was replaced under another name counts until `gardenctl forget`; and if the key is
//! lost, strict mode is implied again only when three members have streamed.

use crate::config::{Choice, ClusterConfig, CrossSite, Tags};
use crate::dcs::{
    ClusterView, Compare, Joined, JoinedMembers, JoinedRecord, Key, MemberRecord, Op, Txn,
};
use crate::ids::MemberName;

/// Whether the member's agent applies the defaults.
pub fn applies_defaults(member: &MemberRecord) -> bool {
    member.capabilities.is_some_and(|can| can.defaults)
}

/// The entries of `/joined`.
pub(super) fn stored(view: &ClusterView) -> impl Iterator<Item = (&MemberName, &Joined)> {
    view.joined.iter().flat_map(|list| &list.members)
}

/// The stored members, brought up to date with the member keys.
pub(crate) fn current(view: &ClusterView) -> JoinedMembers {
    let mut members = view.joined.clone().unwrap_or_default().members;
    // A key that cannot be read has no address, and says nothing.
    for (name, entry) in view
        .members
        .iter()
        .filter(|(_, m)| m.record.api_url.is_some())
    {
        let (record, joined) = (&entry.record, members.entry(name.clone()).or_default());
        let streams = record.streams();
        // While a standby confirms commits, the beginning of strict mode blocks nothing.
        joined.served |= record.is_running()
            && (streams || view.leader_name() == Some(name))
            && !view.sync.standbys.is_empty();
        joined.defaults = applies_defaults(record);
        joined.site.clone_from(&record.site);
        joined.choices = match joined.defaults {
            // Not its tags, which also show `nosync` while it shuts down.
            true => record.choices.clone(),
            false => Choice::of_tags(&Tags(record.tags.clone())).collect(),
        };
    }
    members
}

/// The transaction with which the leader `me` updates `/joined`; `None` if the key is up to date. The key is created
/// only when a default or `synchronous_cross_site` needs it.
pub fn update(view: &ClusterView, config: &ClusterConfig, me: &MemberName) -> Option<Txn> {
    let is_needed = (config.unset.mode && config.standby_cluster.is_none())
        || (config.unset.strict && config.is_synchronous())
        || config.synchronous_cross_site != CrossSite::Any;
    if !is_needed && view.joined.is_none() {
        return None;
    }
    let wanted = current(view);
    if wanted.iter().eq(stored(view)) {
        return None;
    }
    // An outdated view must not bring back a member that was just forgotten.
    let new = view.members.iter().filter(|(name, _)| !lists(view, name));
    let new = new.map(|(name, member)| Compare::OnLease(Key::Member(name.clone()), member.lease));
    let leads = Compare::Value(Key::Leader, me.as_str().to_owned());
    let when = [leads, as_read(view)].into_iter().chain(new).collect();
    Some(Txn::when(when, vec![put(&wanted)]))
}

/// The condition and the write that remove a member; `None` if it is not listed.
pub fn without(view: &ClusterView, name: &MemberName) -> Option<(Compare, Op)> {
    let mut members = view.joined.as_ref()?.members.clone();
    members.remove(name)?;
    Some((as_read(view), put(&members)))
}

fn lists(view: &ClusterView, name: &MemberName) -> bool {
    stored(view).any(|(listed, _)| listed == name)
}

fn put(members: &JoinedMembers) -> Op {
    Op::put(Key::Joined, JoinedRecord::value(members))
}

fn as_read(view: &ClusterView) -> Compare {
    let key = Key::Joined.to_string();
    let garbled = view.garbled.iter().find(|garbled| garbled.key == key);
    let read = view.joined.as_ref().map(|list| list.modified);
    match read.or(garbled.map(|garbled| garbled.modified)) {
        Some(revision) => Compare::Unchanged(Key::Joined, revision),
        None => Compare::Absent(Key::Joined),
    }
}
