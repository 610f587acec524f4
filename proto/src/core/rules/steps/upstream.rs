//! Chooses the servers from which a standby streams, rewinds and clones. Every job that sets an upstream is ordered
//! here, so that none can connect a standby to a leader with which it has not been compared (guarantees S3, S18).

use super::by_hand;
use crate::config::{Choice, StandbyCluster, Tags};
use crate::core::judge::election::{self, is_near};
use crate::core::judge::tenure::Lock;
use crate::core::judge::{cascade, damage};
use crate::core::rules::context::Context;
use crate::core::seen::{Job, RewindState, SqlSample, Upstream};
use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::MemberName;
use std::time::Duration;

/// The name under which the remote primary of a standby cluster is asked for its timeline history.
const REMOTE: &str = "remote member";

/// What a standby is to stream from.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Nobody,
    /// The upstream that is configured now.
    Unchanged,
    /// The remote primary in a standby cluster, otherwise no upstream.
    Outside,
    /// This leader, or the member that `replicatefrom` names. No upstream while a comparison is outstanding.
    Leader(&'a MemberName),
}

/// Lets the last comparison expire if the leader has changed, or if our server may have written WAL of its own.
pub fn take_note(cx: &mut Context) {
    if cx.may_write() || cx.is_stopping() || (cx.memory.role.is_unknown() && cx.is_down()) {
        cx.memory.rejoin.doubt();
    }
    let leader = match &cx.lock {
        // The result of a clone or a rewind refers to the leader at the start of its job.
        _ if cx.seen.job.is_some() => return,
        Lock::Other(leader) => leader,
        Lock::Mine(_) if cx.alive() => &cx.settings.me,
        _ => return,
    };
    let timeline = cx.member(leader).and_then(|member| member.timeline);
    cx.memory.rejoin.leader_is(leader, timeline);
}

/// Whether our WAL must be compared with the leader's before we connect to [`target`]. No commit waits for a running
/// standby of another standby, nor for a member of a standby cluster. A timeline from a promotion by hand is always
/// compared, because streaming ends the memory of that promotion.
pub fn needs_comparison(cx: &Context, leader: &MemberName) -> bool {
    let (current, target) = (cx.seen.postgres.upstream(), target(cx, leader));
    let is_leader = |to: &Upstream| matches!(to, Upstream::Member { name, .. } if name == leader);
    cx.settings.cluster.standby_cluster.is_none()
        && match cx.alive() {
            true if by_hand::applies(cx) => target.streams() && *current != target,
            true => is_leader(&target) && !is_leader(current),
            false => *current != target || cx.memory.rejoin.state() != RewindState::Initial,
        }
}

fn resolve(cx: &Context, source: Source) -> Upstream {
    match source {
        Source::Unchanged => cx.seen.postgres.upstream().clone(),
        Source::Outside => cx
            .settings
            .cluster
            .standby_cluster
            .as_ref()
            .map(remote)
            .unwrap_or_default(),
        Source::Leader(leader)
            if cx.memory.rejoin.is_behind(leader) || !needs_comparison(cx, leader) =>
        {
            target(cx, leader)
        }
        Source::Leader(_) | Source::Nobody => Upstream::None,
    }
}

/// Starts the stopped server in recovery.
pub fn start(cx: &mut Context, source: Source) {
    let (follow, timeout) = (resolve(cx, source), cx.start_limit());
    cx.start(Job::StartStandby { follow, timeout });
}

/// Changes the upstream of the running standby.
pub fn change(cx: &mut Context, source: Source) {
    let follow = resolve(cx, source);
    cx.start(Job::Follow { follow });
}

/// Streams from a standby during an election. No commit waits for us there, so that needs no comparison.
pub fn fetch_from(cx: &mut Context, voter: &MemberName) {
    let follow = of_voter(cx, voter);
    if let Some(follow) = follow.filter(|to| to != cx.seen.postgres.upstream())
        && !cx.too_early()
    {
        cx.start(Job::Follow { follow });
    }
}

fn of_voter(cx: &Context, voter: &MemberName) -> Option<Upstream> {
    let (name, conn_url) = (voter.clone(), cx.member(voter)?.conn_url.clone()?);
    Some(Upstream::Voter { name, conn_url })
}

/// Restarts the server in its current role. `request` is the id of the operator's request.
pub fn restart(cx: &mut Context, source: Source, timeout: Duration, request: Option<u64>) {
    let follow = resolve(cx, source);
    cx.start(Job::Restart {
        timeout,
        request,
        follow,
    });
}

/// Restarts the standby with copies of these logical slots.
pub fn copy_slots(cx: &mut Context, leader: Upstream, slots: Vec<String>) {
    let (follow, timeout) = (resolve(cx, Source::Unchanged), cx.start_limit());
    cx.start(Job::CopySlots {
        slots,
        leader,
        follow,
        timeout,
    });
}

/// Fills the empty data directory. A new copy has no WAL of its own, so it needs no comparison.
pub fn clone(cx: &mut Context, source: Option<Upstream>, then: Source) {
    let follow = match then {
        Source::Leader(leader) => target(cx, leader),
        other => resolve(cx, other),
    };
    cx.start(Job::Clone {
        source,
        follow,
        basebackup_only: false,
    });
}

/// As [`clone`], over an existing data directory.
pub fn reinitialize(
    cx: &mut Context,
    source: Upstream,
    leader: &MemberName,
    basebackup_only: bool,
    request: Option<u64>,
) {
    let follow = target(cx, leader);
    cx.start(Job::Reinitialize {
        source,
        follow,
        basebackup_only,
        request,
        second_copies: Vec::new(),
    });
}

/// As [`reinitialize`], for `garden.auto_reinit`. Returns `None` if the leader's address is unknown.
pub fn reinitialize_unasked(
    cx: &mut Context,
    leader: &MemberName,
    second_copies: Vec<Upstream>,
) -> Option<()> {
    let (source, follow) = (source_of_reinit(cx, leader, false)?, target(cx, leader));
    cx.start(Job::Reinitialize {
        source,
        follow,
        basebackup_only: false,
        request: None,
        second_copies,
    });
    Some(())
}

/// The server to clone over existing data. The leader must be the source or the upstream, so that the job can verify
/// that ours is not the last copy of the data.
pub fn source_of_reinit(cx: &Context, leader: &MemberName, from_leader: bool) -> Option<Upstream> {
    let leading = cx.upstream_of(leader)?;
    let any = !from_leader && target(cx, leader) == leading;
    let offered = offers_copy(cx, leader).filter(|_| any);
    let offered = offered.and_then(|name| cx.upstream_of(&name));
    Some(offered.unwrap_or(leading))
}

/// The remote source of a standby cluster.
pub fn remote(remote: &StandbyCluster) -> Upstream {
    Upstream::Remote {
        host: remote.host.clone(),
        port: remote.port.clone(),
        slot: remote.primary_slot_name.clone(),
    }
}

/// Whether this member is set up to follow the remote primary. An agent that has started in pause has not written the
/// recovery settings, so it relies on the WAL receiver.
pub fn follows_remote(cx: &Context, sample: &SqlSample) -> bool {
    let Some(cluster) = &cx.settings.cluster.standby_cluster else {
        return false;
    };
    if let Some(conf) = &cx.seen.postgres.conf {
        return conf.upstream == remote(cluster);
    }
    let sender = sample.receiver.as_ref().and_then(|it| it.sender.as_ref());
    sender.is_some_and(|(host, port)| cluster.names_server(host, *port))
}

/// The server against which divergence is checked, and the source of a rewind: the leader, or in a standby cluster the
/// remote primary.
pub fn trunk(cx: &Context, leader: &MemberName) -> Option<(MemberName, Upstream)> {
    match &cx.settings.cluster.standby_cluster {
        Some(cluster) => Some((REMOTE.into(), remote(cluster))).filter(|(_, to)| to.streams()),
        None => Some((leader.clone(), cx.upstream_of(leader)?)),
    }
}

/// The upstream from which the standby streams.
pub fn target(cx: &Context, leader: &MemberName) -> Upstream {
    if cx.settings.tags.nostream() {
        return Upstream::None;
    }
    let wanted = cx
        .view()
        .and_then(|view| cascade::source(view, &cx.settings.me, &cx.settings.tags));
    let source = wanted
        .filter(|name| cx.member(name).is_some())
        .unwrap_or_else(|| leader.clone());
    cx.upstream_of(&source).unwrap_or_default()
}

/// The source of a clone: a member with the tag `clonefrom`, otherwise the leader. Members of our own site are
/// preferred. A member with damaged pages is the last choice, because its clone would fail or have them, too.
pub fn offers_copy(cx: &Context, leader: &MemberName) -> Option<MemberName> {
    let view = cx.view()?;
    let leaders_timeline = cx.member(leader)?.timeline;
    let leader_is_sound = !damage::is_damaged(view, leader);
    let offers = view.members.iter().filter(|(name, entry)| {
        // Such a member may have diverged, and so would its copy. At worst it only lags, and the leader does its work.
        let timelines = entry.record.timeline.zip(leaders_timeline);
        let is_on_another_timeline = timelines.is_some_and(|(its, leaders)| its != leaders);
        **name != cx.settings.me
            && *name != leader
            && !is_on_another_timeline
            && entry.record.is_running()
            && entry.record.conn_url.is_some()
            && !entry.record.damaged
            && (Tags(entry.record.tags.clone()).clonefrom()
                || (!leader_is_sound && may_stand_in(cx, view, name, &entry.record)))
    });
    let (here, elsewhere): (Vec<_>, Vec<_>) = offers
        .map(|(name, _)| name)
        .partition(|name| is_near(view, name, cx.settings.site.as_deref()));
    let lends = cx.member(leader)?.conn_url.is_some();
    let leader_is_here =
        lends && leader_is_sound && is_near(view, leader, cx.settings.site.as_deref());
    let offers = match here.is_empty() {
        true if leader_is_here => return Some(leader.clone()),
        true => elsewhere,
        false => here,
    };
    let pick = usize::try_from(cx.seen.dice).unwrap_or(0) % offers.len().max(1);
    match offers.get(pick) {
        Some(name) => Some((*name).clone()),
        None => lends.then(|| leader.clone()),
    }
}

/// Whether a standby without the tag `clonefrom` may replace the leader as the source. Guarantee S3: while `/sync` lists
/// us, our clone counts as having our commits, which a standby may lack. While our server runs, it may get listed.
fn may_stand_in(
    cx: &Context,
    view: &ClusterView,
    name: &MemberName,
    record: &MemberRecord,
) -> bool {
    let has_all = view.sync.lists(name) && election::quorum(view, &cx.settings.cluster) == 0;
    let is_safe = !cx.alive() && (has_all || !view.sync.involves(&cx.settings.me));
    record.streams()
        && !record.choices.contains(&Choice::Delayed)
        && (is_safe || !election::sync_active(view, &cx.settings.cluster))
}
