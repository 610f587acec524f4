//! Failsafe mode: a primary that cannot reach etcd keeps running while every member agrees not to
//! take over for some time. Such an agreement is a *failsafe grant* (guarantee S20).
//!
//! `/failsafe` lists the members. The leader needs the grant of each listed member, and a member
//! that is not listed does not take over from a leader that may be continuing. An unlisted member
//! that runs Patroni or an older version may take over anyway. So unless the operator has set
//! `failsafe_mode`, a member stays listed until an operator removes it with [`forget`].
//!
//! A leader without etcd misses changes of the list and of `failsafe_mode`. So it continues only while `/record` has
//! `vouch_ms`, and unlisted members wait for as long as that field is set. Only the leader removes it, by a renewal,
//! after which the takeover wait begins again and outlasts all grants.

use super::{fencing, protocol};
use crate::config::{ClusterConfig, Settings};
use crate::core::seen::Observation;
use crate::dcs::{
    ClusterView, Compare, FailsafeRecord, Key, LeaseRecord, Op, RecordState, StatusRecord, Txn,
};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// Names and REST URLs.
pub type Members = BTreeMap<MemberName, String>;

/// The `vouch_ms` that announces failsafe mode where no member confirms heartbeats. It is too short to extend a lease.
pub const ANNOUNCEMENT_MS: u64 = 1;

/// Whether failsafe mode is on. If `failsafe_mode` is not set, it is on while `/record` is quiet, because every
/// member then runs garden-agent and honours its failsafe grants.
pub fn is_on(config: &ClusterConfig, view: Option<&ClusterView>) -> bool {
    let record = view.and_then(|view| view.record.as_ref());
    let quiet = record.is_some_and(|entry| {
        entry.record.state != RecordState::Compatible && entry.record.challenge_ms.is_some()
    });
    config.failsafe_mode.unwrap_or(quiet)
}

/// The durations in a failsafe request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// How long the primary remains the leader after sending the request.
    pub length: Duration,
    /// How long after the request no other member may lead. `None` means `ttl`, as in Patroni.
    pub grant_length: Option<Duration>,
}

/// The durations for a failsafe request. If `/record` is the leader lock, they are its lease length
/// and takeover wait. A member then need not store its agreement on disk, because a restarted agent
/// waits that long before a takeover anyway.
pub fn terms(o: &Observation, s: &Settings) -> Terms {
    let entry = o.dcs.view.as_ref().and_then(|view| view.record.as_ref());
    let ours = entry.filter(|entry| entry.record.state == RecordState::Held);
    match (ours, &o.dcs.held) {
        (Some(entry), Some(held)) => Terms {
            length: held.length.min(fencing::granted_for(
                &entry.record,
                &s.cluster,
                fencing::time(o, s),
            )),
            grant_length: Some(Duration::from_millis(entry.record.wait_ms())),
        },
        _ => Terms {
            length: fencing::leads_for(s.cluster.timing.ttl(), fencing::time(o, s)),
            grant_length: None,
        },
    }
}

/// The latest time until which a primary may continue in failsafe mode, if its lease was last extended at `extended`.
/// The limit exists because a member that has joined unnoticed takes over once `/record` has been unchanged for
/// `w_ms`.
pub fn at_most(view: &ClusterView, extended: MonoTime) -> Option<MonoTime> {
    let record = &view.record.as_ref()?.record;
    let wait = Duration::from_millis(record.challenge_ms?);
    let stands = Duration::from_millis(record.w_ms).saturating_sub(2 * wait);
    record.challenger.is_none().then_some(extended + stands)
}

pub(super) fn listed(view: &ClusterView) -> impl Iterator<Item = (&MemberName, &String)> {
    view.failsafe.iter().flat_map(|list| &list.members)
}

fn is_listed(view: &ClusterView, name: &MemberName) -> bool {
    listed(view).any(|(listed, _)| listed == name)
}

/// The name and REST URL of each member that has a member key in etcd.
pub fn present(view: &ClusterView) -> impl Iterator<Item = (&MemberName, &String)> {
    let members = view.members.iter();
    members.filter_map(|(name, member)| Some((name, member.record.api_url.as_ref()?)))
}

/// Whether the settings and `/failsafe` allow this leader to continue without etcd. By default, a leader that is the
/// only listed member may not: no other member could stop it if a copy of it, or a Patroni member, took over.
fn may_continue(view: &ClusterView, s: &Settings) -> bool {
    let has_others = listed(view).any(|(name, _)| *name != s.me);
    is_on(&s.cluster, Some(view))
        && is_listed(view, &s.me)
        && (has_others || s.cluster.failsafe_mode == Some(true))
}

/// The least `vouch_ms` that this leader must write to `/record`; zero if it stops without etcd.
pub fn announcement(view: &ClusterView, s: &Settings) -> Duration {
    match s.cluster.failsafe_mode == Some(true) || may_continue(view, s) {
        true => Duration::from_millis(ANNOUNCEMENT_MS),
        false => Duration::ZERO,
    }
}

/// `/record`, while a leader holds it.
fn held(view: &ClusterView) -> Option<&LeaseRecord> {
    let record = view.record.as_ref().map(|entry| &entry.record);
    record.filter(|record| record.state == RecordState::Held)
}

/// The members that must agree before the leader continues without etcd; `None` if it may not
/// continue at all.
///
/// Members that have a member key are included even if `/failsafe` does not seem to list them,
/// because the response to the write that added them may have been lost ([`update_list`]).
pub fn members_to_ask(view: &ClusterView, s: &Settings) -> Option<Members> {
    let may = may_continue(view, s) && held(view).is_none_or(|record| record.vouch_ms.is_some());
    let others = listed(view).chain(present(view));
    let others = others.filter(|(name, _)| **name != s.me);
    may.then(|| others.map(|(n, url)| (n.clone(), url.clone())).collect())
}

/// The transaction with which the leader updates `/failsafe`; `None` if the key is up to date. If the key was lost, the
/// list starts from `last_read`.
///
/// It commits only while each added member still has its member key. So even if the response is lost, the leader knows
/// every listed member, from the old list or from the member keys.
pub fn update_list(view: &ClusterView, s: &Settings, last_read: &Members) -> Option<Txn> {
    let stored = view.failsafe.as_ref().map(|list| &list.members);
    let kept = stored.unwrap_or(last_read).iter();
    let kept = kept.filter(|_| s.cluster.failsafe_mode.is_none());
    let wanted: BTreeMap<_, _> = (kept.chain(present(view)))
        .chain([(&s.me, &s.api_url)])
        .collect();
    if wanted.iter().map(|(n, url)| (*n, *url)).eq(listed(view)) {
        return None;
    }
    let leads = Compare::Value(Key::Leader, s.me.as_str().to_owned());
    let new = view.members.iter().filter(|(n, _)| !is_listed(view, n));
    let new = new.map(|(name, member)| Compare::OnLease(Key::Member(name.clone()), member.lease));
    let when = [leads, list_as_read(view)].into_iter().chain(new).collect();
    let members = wanted.into_iter().map(|(n, url)| (n.clone(), url.clone()));
    Some(Txn::when(when, vec![put_list(members.collect())]))
}

fn list_as_read(view: &ClusterView) -> Compare {
    let key = Key::Failsafe.to_string();
    let garbled = view.garbled.iter().find(|garbled| garbled.key == key);
    let read = view.failsafe.as_ref().map(|list| list.modified);
    match read.or(garbled.map(|garbled| garbled.modified)) {
        Some(revision) => Compare::Unchanged(Key::Failsafe, revision),
        None => Compare::Absent(Key::Failsafe),
    }
}

fn put_list(members: Members) -> Op {
    let list = FailsafeRecord {
        members,
        ..FailsafeRecord::default()
    };
    Op::put(Key::Failsafe, list.to_value())
}

/// The members in `/failsafe` that have no member key.
pub fn absent(view: &ClusterView) -> impl Iterator<Item = &MemberName> {
    let names = listed(view).map(|(name, _)| name);
    names.filter(|name| !view.members.contains_key(*name))
}

/// The members in `/failsafe` that have no member key. In an etcd outage they would not respond,
/// and the leader would have to stop.
pub fn missing(view: &ClusterView, config: &ClusterConfig) -> Vec<MemberName> {
    let stay_listed = config.failsafe_mode.is_none() && config.native.record_lease;
    absent(view).filter(|_| stay_listed).cloned().collect()
}

/// Removes a member that is gone for good from `/failsafe` and `/joined`, and gives up its replication slot.
///
/// # Errors
/// The reason for the refusal, as a message for the caller.
pub fn forget(view: &ClusterView, name: &MemberName) -> Result<Txn, String> {
    let txn = forget_if_known(view, name)?;
    match txn.then.is_empty() {
        true => Err(format!("the cluster knows no member {name}")),
        false => Ok(txn),
    }
}

/// As [`forget`], but an unknown member gives a transaction without writes.
///
/// # Errors
/// When the member has its key, or the cluster has no leader.
pub fn forget_if_known(view: &ClusterView, name: &MemberName) -> Result<Txn, String> {
    if view.members.contains_key(name) {
        let leads = (view.leader.as_ref()).is_some_and(|leader| leader.name == *name);
        let first = if leads { "switch over, " } else { "" };
        return Err(format!(
            "{name} still has its key in etcd: {first}stop it, and wait until the key has expired"
        ));
    }
    // Require a current leader: a leader that has lost etcd still relies on the list that it read
    // last.
    let Some(leader) = view.leader.as_ref().filter(|leader| leader.name != *name) else {
        return Err("the cluster has no leader: members can be removed when it has one".into());
    };
    let (mut then, slot) = (Vec::new(), name.slot_name());
    if is_listed(view, name) {
        let rest = listed(view).filter(|(listed, _)| *listed != name);
        let rest = rest.map(|(name, url)| (name.clone(), url.clone()));
        then.push(put_list(rest.collect()));
    }
    if view.status.retain_slots.contains(&slot) {
        let mut status = StatusRecord::clone(&view.status);
        status.retain_slots.retain(|retained| *retained != slot);
        status.slots.remove(&slot);
        then.push(Op::put(Key::Status, status.to_value()));
    }
    let (joined_as_read, put_joined) = super::defaults::joined::without(view, name).unzip();
    then.extend(put_joined);
    let mut when = vec![
        Compare::Value(Key::Leader, leader.name.as_str().to_owned()),
        Compare::Absent(Key::Member(name.clone())),
        list_as_read(view),
    ];
    when.extend(joined_as_read);
    Ok(Txn::when(when, then))
}

/// Whether the last leader may be continuing without etcd, and without asking this member.
pub fn may_continue_without(view: &ClusterView, config: &ClusterConfig, name: &MemberName) -> bool {
    let record = view.record.as_ref().map(|entry| &entry.record);
    if record.is_some_and(|record| record.state == RecordState::Released) {
        return false;
    }
    // A leader of an older version (no `api_url` in `/record`) continues by default even if
    // `/failsafe` lists no other member.
    let stops_alone = record.filter(|r| r.api_url.is_some() && config.failsafe_mode.is_none());
    let counts = |listed: &MemberName| stops_alone.is_none_or(|record| record.owner != *listed);
    // Patroni and older versions continue without an announcement.
    let configured = is_on(config, Some(view)) && listed(view).any(|(listed, _)| counts(listed));
    let announced = held(view).is_some_and(|r| r.vouch_ms.is_some() && is_listed(view, &r.owner));
    (configured || announced) && !is_listed(view, name) && !all_renamed(view)
}

/// Like [`may_continue_without`], if the announcement may have been deleted with `/record`. The list may also come from
/// a backup of etcd, so this member still counts in the elections of others.
///
/// The worst case: Patroni has left an outdated list, and the first election without it needs an operator.
pub fn may_continue_unannounced(
    view: &ClusterView,
    config: &ClusterConfig,
    name: &MemberName,
) -> bool {
    let by_default = config.failsafe_mode.is_none() && config.native.record_lease;
    view.record.is_none()
        && by_default
        && listed(view).nth(1).is_some()
        && protocol::all_ours(view)
        && !is_listed(view, name)
        && !all_renamed(view)
}

/// Whether each listed address belongs to a member with a new name, so that none is left to lead or to give a grant.
/// The data directories would prove nothing, because they may be copies.
fn all_renamed(view: &ClusterView) -> bool {
    let is_renamed =
        |(_, address)| present(view).any(|(name, url)| url == address && !is_listed(view, name));
    listed(view).nth(1).is_some() && listed(view).all(is_renamed)
}

/// Whether `/failsafe` keeps this member from taking over automatically. As in Patroni, an explicit
/// `failsafe_mode: true` also does so after a release: the member may come from an old backup.
pub fn bars(view: &ClusterView, config: &ClusterConfig, name: &MemberName) -> bool {
    let unknown = config.failsafe_mode == Some(true)
        && listed(view).next().is_some()
        && !is_listed(view, name)
        && !all_renamed(view)
        && !is_renamed_leader(view, name);
    unknown || may_continue_without(view, config, name)
}

/// Whether this member has the address and all WAL of a leader that has shut down. An old backup has less WAL.
fn is_renamed_leader(view: &ClusterView, name: &MemberName) -> bool {
    let (Some(entry), Some(member)) = (&view.record, view.member(name)) else {
        return false;
    };
    let record = &entry.record;
    record.state == RecordState::Released
        && record.api_url == member.api_url
        && record.final_position.is_some_and(|(timeline, end)| {
            // Patroni may have led since without changing the record.
            view.highest_timeline() <= Some(timeline)
                && member.timeline == Some(timeline)
                && member.xlog_location >= Some(end)
        })
}

/// Why a failover to `candidate` could leave a second primary, if the last leader does not hand over.
pub fn second_primary(
    view: &ClusterView,
    config: &ClusterConfig,
    candidate: &MemberName,
) -> Option<String> {
    let held = held(view);
    let leader = held.map_or("the last leader", |record| record.owner.as_str());
    let why = if may_continue_without(view, config, candidate) {
        format!(
            "it continues without etcd by the consent of other members, and does not know {candidate}"
        )
    } else if may_continue_unannounced(view, config, candidate) {
        format!("/record is missing, and /failsafe does not list {candidate}")
    } else if config.pause && held.is_some_and(|record| record.owner != *candidate) {
        String::from("it has not released the leader lock, and in pause nothing stops it")
    } else {
        let other = replaced_primary(view, candidate).filter(|_| config.pause)?;
        let why = "it runs as a primary, and in pause nothing stops it";
        return Some(refusal(other.as_str(), why));
    };
    Some(refusal(leader, &why))
}

/// A member that reports a running primary although another one has led last. The key of that last leader does not
/// count, because it may be older than its release of the lock.
fn replaced_primary<'v>(view: &'v ClusterView, candidate: &MemberName) -> Option<&'v MemberName> {
    let record = view
        .record
        .as_ref()
        .filter(|_| super::tenure::is_native(view));
    let last = &record?.record.owner;
    let mut others = view
        .members
        .iter()
        .filter(|(name, _)| *name != candidate && *name != last);
    let (name, _) =
        others.find(|(_, entry)| entry.record.is_running() && entry.record.is_primary())?;
    Some(name)
}

/// The sentence with which a failover is refused because `leader` may still be the primary.
pub fn refusal(leader: &str, why: &str) -> String {
    format!(
        "{leader} may still take writes: {why}. Make sure that its PostgreSQL is down and stays down, then repeat the \
         failover with --old-primary-is-down"
    )
}
