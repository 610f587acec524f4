//! Commits are synchronous unless the owner has said otherwise. An explicit value always wins.
//!
//! `synchronous_mode: quorum` is *written* to `/config`, because Patroni, `patronictl` and older versions read a missing
//! key as off. The worst case: with two members, a silent standby blocks commits for `ttl`.
//!
//! Strict mode is only *implied*, by [`in_force`], because it depends on the number of members, and only the leader acts
//! on it. The worst case: after the loss of both standbys, commits wait until one returns or an operator releases them.

pub mod joined;

use super::offline;
use crate::config::{
    Choice, Choices, ClusterConfig, CrossSite, MODE_KEY, Settings, SyncMode, Tags, is_missing,
};
use crate::core::seen::{Observation, Sql};
use crate::dcs::{ClusterView, Joined, JoinedMembers, JoinedRecord};
use crate::ids::MemberName;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The default of `synchronous_mode`.
pub const MODE: &str = "quorum";

/// With this many members that may be synchronous, commits survive the loss of any one of them in strict mode.
const STRICT_FROM: usize = 3;

/// What becomes of `synchronous_mode`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// The key is set.
    Chosen,
    /// A standby cluster takes no commits. The key is written after its promotion.
    StandbyCluster,
    /// The owner manages commits with this PostgreSQL parameter.
    Declined(Choice),
    /// Fewer than two members can both confirm commits and lead. Whoever leads now, the key would outlast a switchover to
    /// the only such member, which could then never be replaced.
    NoFitStandby,
    /// These members run Patroni or an older version, or are absent and not known to run this one.
    Waits(Vec<String>),
    /// The leader writes the key, unless the cluster is paused.
    Due,
}

/// What becomes of `synchronous_mode` in this cluster.
pub fn outlook(config: &ClusterConfig, view: &ClusterView) -> Outlook {
    if !config.unset.mode {
        return Outlook::Chosen;
    }
    if config.standby_cluster.is_some() {
        return Outlook::StandbyCluster;
    }
    let members = joined::current(view);
    let published = members.values().flat_map(|member| &member.choices).copied();
    let mut choices = config.unset.declined.into_iter().chain(published);
    if let Some(choice) = choices.find(|choice| choice.is_cluster_wide()) {
        return Outlook::Declined(choice);
    }
    if members.len() > 1 && fit(&members) < 2 {
        return Outlook::NoFitStandby;
    }
    let older = members.iter().filter(|(_, member)| !member.defaults);
    let older = older.map(|(name, _)| name.to_string());
    let awaited: Vec<String> = older.chain(unknown(view, &members)).collect();
    match awaited.is_empty() {
        true => Outlook::Due,
        false => Outlook::Waits(awaited),
    }
}

/// How many members can both confirm commits and lead. A cascaded member can only if its source can. The source is not
/// recorded, so it counts only if every member could be that source.
fn fit(members: &JoinedMembers) -> usize {
    let at_most_cascaded = |member: &Joined| {
        member
            .choices
            .iter()
            .all(|choice| *choice == Choice::Cascaded)
    };
    match members.values().all(at_most_cascaded) {
        true => members.len(),
        false => members
            .values()
            .filter(|member| member.choices.is_empty())
            .count(),
    }
}

/// Whether the tags keep every standby from becoming synchronous. In synchronous mode, none is then ever elected.
pub fn tags_exclude_all_standbys(view: &ClusterView) -> bool {
    let mut standbys = joined::current(view);
    standbys.retain(|name, _| view.leader_name() != Some(name));
    let is_nosync = |member: &Joined| member.choices.contains(&Choice::NoSync);
    let behind_relay = |name: &MemberName| {
        let source = view
            .member(name)
            .and_then(|record| Tags(record.tags.clone()).replicatefrom());
        source.is_some_and(|source| standbys.get(&source).is_some_and(is_nosync))
    };
    !standbys.is_empty()
        && standbys
            .iter()
            .all(|(name, member)| is_nosync(member) || behind_relay(name))
}

/// The members of which only a name or a retained replication slot is known.
fn unknown(view: &ClusterView, members: &JoinedMembers) -> Vec<String> {
    let listed = view.failsafe.iter().flat_map(|list| list.members.keys());
    let names: BTreeSet<&MemberName> = (listed.chain(view.members.keys()))
        .chain(members.keys())
        .collect();
    let slots = view.status.retain_slots.iter();
    let slots = slots.filter(|slot| !names.iter().any(|name| name.slot_name() == **slot));
    let strangers = names.iter().filter(|name| !members.contains_key(**name));
    (strangers.map(ToString::to_string).chain(slots.cloned())).collect()
}

/// `config` with the mode and the strictness that are in force. Every reader of these two settings gets them from here.
pub fn in_force(mut config: ClusterConfig, view: &ClusterView) -> ClusterConfig {
    (config.synchronous_mode, config.synchronous_mode_strict) = implied(&config, view);
    config
}

/// The configuration in `/config`, as it is in force; `None` if that key is missing or cannot be read.
pub fn of_view(view: &ClusterView) -> Option<ClusterConfig> {
    Some(in_force(
        ClusterConfig::parse(view.config.document()?),
        view,
    ))
}

/// `config` as it will be in force once a primary has applied the defaults to the running members.
pub fn foreseen(mut config: ClusterConfig, view: &ClusterView) -> ClusterConfig {
    if outlook(&config, view) == Outlook::Due {
        (config.unset.mode, config.synchronous_mode) = (false, SyncMode::Quorum);
    }
    let mut members = joined::current(view);
    for (name, member) in &mut members {
        member.served |= view.member(name).is_some_and(|record| record.is_running());
    }
    let mut then = view.clone();
    then.joined.get_or_insert_default().members = members;
    in_force(config, &then)
}

/// The configuration in force for a member; `None` if its settings have it already. Until etcd has been read, the keys
/// come from the disk.
pub fn changed(o: &Observation, s: &Settings) -> Option<ClusterConfig> {
    let from_disk;
    let view = match &o.dcs.view {
        Some(view) => view,
        None => {
            let known = offline::remembered(o, s)?;
            from_disk = ClusterView {
                sync: known.sync.clone(),
                joined: Some(JoinedRecord {
                    members: known.joined.clone(),
                    ..JoinedRecord::default()
                }),
                ..ClusterView::default()
            };
            &from_disk
        }
    };
    let config = &s.cluster;
    (implied(config, view) != (config.synchronous_mode, config.synchronous_mode_strict))
        .then(|| in_force(config.clone(), view))
}

fn implied(config: &ClusterConfig, view: &ClusterView) -> (SyncMode, bool) {
    let mode = match config.unset.mode {
        true if stays_synchronous(config, view) => SyncMode::Quorum,
        true => SyncMode::Off,
        false => config.synchronous_mode,
    };
    if !config.unset.strict {
        return (mode, config.synchronous_mode_strict);
    }
    let leader = view.leader_name().and_then(|name| view.member(name));
    let counted = joined::stored(view).filter(|(_, member)| counts(member));
    let strict = mode != SyncMode::Off
        && config.synchronous_node_count > 0
        && leader.is_none_or(joined::applies_defaults)
        && counted.count() >= STRICT_FROM;
    (mode, strict)
}

/// When the key disappears, the standbys in `/sync` are kept until the leader has written it again. Only a running member
/// that reads the missing key as off prevents that, because members must agree on the mode.
fn stays_synchronous(config: &ClusterConfig, view: &ClusterView) -> bool {
    let mut running = view.members.values();
    view.sync.is_active()
        && running.all(|member| joined::applies_defaults(&member.record))
        && matches!(outlook(config, view), Outlook::Due | Outlook::Waits(_))
}

/// Whether a member counts towards strict mode. A delayed standby may confirm nothing for hours after a restart, and a
/// cascaded one while its source is down.
fn counts(member: &Joined) -> bool {
    let excludes =
        |choice: &Choice| matches!(choice, Choice::NoSync | Choice::Delayed | Choice::Cascaded);
    member.defaults && member.served && !member.choices.iter().any(excludes)
}

/// The absent members that count towards an implied strict mode, until `gardenctl forget`.
pub fn absent(view: &ClusterView) -> impl Iterator<Item = &MemberName> {
    let counted = joined::stored(view).filter(|(_, member)| counts(member));
    (counted.map(|(name, _)| name)).filter(|name| !view.members.contains_key(*name))
}

/// Whether the cluster is known to consist of one member, so that no standby is missing. That needs a list from which
/// absent members do not disappear.
pub fn is_single(config: &ClusterConfig, view: &ClusterView) -> bool {
    let has_list =
        view.joined.is_some() || (view.failsafe.is_some() && config.failsafe_mode.is_none());
    let members = joined::current(view);
    has_list && members.len() + unknown(view, &members).len() == 1
}

/// The choices that this member publishes. The server also shows those made by `ALTER SYSTEM` or in an included file.
pub fn own_choices(o: &Observation, s: &Settings) -> Choices {
    let mut choices = s.own.commits.clone();
    choices.extend(Choice::of_tags(&s.tags));
    if let (Sql::Sample(sample), true) = (&o.postgres.sql, s.cluster.unset.mode) {
        let level = sample.synchronous_commit.as_str().into();
        choices.extend(Choice::of_parameter("synchronous_commit", &level));
        let names = sample.synchronous_standby_names.as_str();
        let written = o
            .postgres
            .conf
            .as_ref()
            .map(|conf| conf.sync_names.as_str());
        if !names.trim().is_empty() && !s.cluster.is_synchronous() && written != Some(names) {
            choices.insert(Choice::OwnNames);
        }
    }
    choices
}

/// The first `/config` of a cluster that this member has created.
///
/// Only a new cluster gets `use_pg_rewind` and `garden.auto_reinit`, because they discard data. What `pg_rewind` needs
/// exists anyway: `wal_log_hints` is on by default, and the bootstrap creates the rewind user.
///
/// Only a new cluster gets `prefer_remote`, because it slows commits. The other members may not have started yet, so our
/// own `site` decides; within one site the value changes nothing.
pub fn first_document(s: &Settings) -> Map<String, Value> {
    let mut document = s.dynamic.clone();
    let declines = s.own.commits.iter().any(|choice| choice.is_cluster_wide());
    if s.cluster.unset.mode && s.cluster.unset.declined.is_none() && !declines {
        document.insert(MODE_KEY.into(), MODE.into());
    }
    if s.site.is_some() && is_missing(&document, CrossSite::KEY) {
        document.insert(CrossSite::KEY.into(), "prefer_remote".into());
    }
    if !s.own.no_rewind {
        switch_on(&mut document, "postgresql", "use_pg_rewind");
    }
    switch_on(&mut document, "garden", "auto_reinit");
    document
}

/// Sets a flag that the document leaves out.
fn switch_on(document: &mut Map<String, Value>, section: &str, flag: &str) {
    if is_missing(document, section) {
        document.insert(section.into(), Map::new().into());
    }
    let section = document.get_mut(section).and_then(Value::as_object_mut);
    if let Some(section) = section.filter(|section| is_missing(section, flag)) {
        section.insert(flag.into(), true.into());
    }
}

#[cfg(test)]
mod tests;
