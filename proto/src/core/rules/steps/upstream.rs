//! Chooses the servers from which a standby streams, rewinds and clones.

use crate::config::{StandbyCluster, Tags};
use crate::core::judge::cascade;
use crate::core::judge::election::is_near;
use crate::core::rules::context::Context;
use crate::core::seen::Upstream;
use crate::ids::MemberName;

/// The name under which the remote primary of a standby cluster is asked for its timeline history.
const REMOTE: &str = "remote member";

/// The remote source of a standby cluster.
pub fn remote(remote: &StandbyCluster) -> Upstream {
    Upstream::Remote {
        host: remote.host.clone(),
        port: remote.port.clone(),
        slot: remote.primary_slot_name.clone(),
    }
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
/// preferred.
pub fn offers_copy(cx: &Context, leader: &MemberName) -> Option<MemberName> {
    let view = cx.view()?;
    let offers = view.members.iter().filter(|(name, entry)| {
        **name != cx.settings.me
            && *name != leader
            && entry.record.is_running()
            && entry.record.conn_url.is_some()
            && Tags(entry.record.tags.clone()).clonefrom()
    });
    let (here, elsewhere): (Vec<_>, Vec<_>) = offers
        .map(|(name, _)| name)
        .partition(|name| is_near(view, name, cx.settings.site.as_deref()));
    let lends = cx.member(leader)?.conn_url.is_some();
    let leader_is_here = lends && is_near(view, leader, cx.settings.site.as_deref());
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
