//! Whom a standby streams from, and whose history counts.

use crate::config::{StandbyCluster, Tags};
use crate::core::judge::cascade;
use crate::core::judge::election::is_near;
use crate::core::rules::context::Context;
use crate::core::seen::Upstream;
use crate::ids::MemberName;

/// The name under which the remote primary of a standby cluster is asked for its lineage.
const REMOTE: &str = "remote member";

/// The remote source of a standby cluster.
pub fn remote(remote: &StandbyCluster) -> Upstream {
    Upstream::Remote {
        host: remote.host.clone(),
        port: remote.port.clone(),
        slot: remote.primary_slot_name.clone(),
    }
}

/// Whose history decides whether our WAL has diverged, and where a rewind copies from: the leader's, or
/// in a standby cluster, whose leader follows somebody itself, the remote primary's.
pub fn trunk(cx: &Context, leader: &MemberName) -> Option<(MemberName, Upstream)> {
    match &cx.settings.cluster.standby_cluster {
        Some(cluster) => Some((REMOTE.into(), remote(cluster))).filter(|(_, to)| to.streams()),
        None => Some((leader.clone(), cx.upstream_of(leader)?)),
    }
}

/// Whom to stream from.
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

/// Whom a new copy comes from: a member that offers itself for copies (tag `clonefrom`), else the leader, and those of
/// our own site before all others.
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
