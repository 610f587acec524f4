//! What standbys do while the leader stops for a switchover. The step needs a reload of
//! PostgreSQL, and is done early so that it does not delay the first write on the new primary.

use super::super::context::Context;
use crate::config::SyncMode;
use crate::core::reason::Reason;
use crate::core::rules::steps::upstream::{self, Source};
use crate::core::seen::{SqlSample, Upstream};
use crate::ids::MemberName;
use std::time::Duration;

/// The candidate of a switchover or failover request that is to be carried out now.
fn candidate<'a>(cx: &Context<'a>) -> Option<&'a MemberName> {
    let request = cx.view()?.failover.as_ref()?;
    let promotes = !cx.paused() && cx.settings.cluster.standby_cluster.is_none();
    let now = request.scheduled_at.is_none();
    request.candidate.as_ref().filter(|_| promotes && now)
}

/// Disconnects a standby other than the candidate as soon as the leader has ended the stream. That must happen before
/// its WAL is compared with the candidate's ([`may_be_ahead`](super::rejoin::may_be_ahead)), and the new primary's
/// commits wait for this standby. It reconnects if the request ends without a new leader.
pub fn let_go(cx: &mut Context, leader: &MemberName, sample: &SqlSample) -> Option<Reason> {
    let next = candidate(cx).filter(|name| **name != cx.settings.me && *name != leader)?;
    // This saves time only with quorum commit, where the first commit waits for another standby. With Patroni members a
    // switchover takes seconds anyway.
    if cx.settings.cluster.synchronous_mode != SyncMode::Quorum || !cx.is_native() {
        return None;
    }
    // While the leader prepares its stop, its commits need this standby.
    if cx.member(leader).is_some_and(|member| member.is_running()) {
        return None;
    }
    cx.probe(Duration::from_millis(20));
    if sample.receiver.is_some() {
        return None;
    }
    match cx.seen.postgres.upstream() {
        Upstream::Member { name, .. } if name == leader => {
            upstream::change(cx, Source::Nobody);
        }
        Upstream::None => {}
        Upstream::Member { .. } | Upstream::Voter { .. } | Upstream::Remote { .. } => return None,
    }
    let leader = next.clone();
    Some(Reason::CheckLineage { leader })
}
