//! Requests in `/failover` expire. They have no timestamp, so each member measures their age on its own clock.

use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::dcs::{ClusterView, FailoverRecord};
use std::time::Duration;

/// A leader that has not seen etcd for this long cannot tell whether the caller still waits. The worst case: a request
/// that was written just before etcd became reachable is refused, too.
const UNSEEN_LIMIT: Duration = Duration::from_secs(15);

/// How long a request waits for a candidate that cannot take the free lock, as a multiple of `ttl`. That covers the
/// wait for a lease and the wait after a loss of etcd.
const UNSERVED_TTLS: u32 = 4;

const FROM_BACKUP: &str = "it comes from a backup of etcd";

/// The request that has expired, with the reason for its caller. Must be called in every decision.
pub fn expired<'a>(cx: &mut Context<'a>) -> Option<(&'a FailoverRecord, String)> {
    let read_at = *cx.memory.leader_request.read_at.get_or_insert(cx.seen.now);
    if let (None, Some((revision, _))) = (cx.view(), &mut cx.memory.leader_request.read) {
        *revision = None;
    }
    let (view, now) = (cx.view().filter(|_| cx.seen.dcs.confirmed)?, cx.seen.now);
    cx.memory.leader_request.read_at = Some(now);
    let inherited = is_inherited(cx, view);
    let restored = is_restored(cx, view);
    let request = view
        .failover
        .as_ref()
        .filter(|request| request.scheduled_at.is_none())?;
    let age = now.since(cx.memory.leader_request.seen_since(request.modified, now));
    let unseen = unseen(cx, request, now.since(read_at));
    let prepared =
        request.is_switchover() && cx.memory.awaits_switchover() && cx.seen.job.is_none();
    // A failover may be the operator's way out while PostgreSQL is down (guarantee L15).
    let may_expire = cx.open_sample().is_some() || request.is_switchover();
    let runs = cx.open_sample().is_some() || cx.seen.postgres.recovers || cx.seen.job.is_some();
    let names_us = request.candidate.as_ref() == Some(&cx.settings.me);
    let why = match cx.lock {
        Lock::Mine(_) | Lock::Inherited if restored => FROM_BACKUP.to_owned(),
        // An operator's new request names a member that has read this etcd already. Others may read it later.
        Lock::Free if restored && names_us => FROM_BACKUP.to_owned(),
        // The rules for a crash know better whether a failover would lose commits.
        Lock::Mine(_) if prepared && cx.is_closed() => {
            String::from("the primary has failed during the preparation")
        }
        Lock::Mine(_) if prepared && cx.seen.requests.shutdown => {
            String::from("the leader's agent is shutting down")
        }
        // If the primary is stopping or down, the previous agent may have begun the switchover.
        Lock::Mine(_) | Lock::Inherited if inherited && may_expire && runs => {
            String::from("the leader's agent has restarted")
        }
        Lock::Mine(_) | Lock::Inherited if unseen.is_some() && may_expire => {
            format!(
                "the leader could not reach etcd for {} s",
                unseen?.as_secs()
            )
        }
        Lock::Free
            if age.min(now.since(cx.memory.race.free_since()?))
                >= cx.settings.cluster.timing.ttl() * UNSERVED_TTLS =>
        {
            format!("no member has taken over within {} s", age.as_secs())
        }
        _ => return None,
    };
    Some((request, format!("the request has expired, because {why}")))
}

/// Whether the request was already there when this agent first read etcd, so that its age is unknown, and we have not
/// begun to serve it. The worst case: a request that is written while the leader's agent restarts is refused, too.
fn is_inherited(cx: &mut Context, view: &ClusterView) -> bool {
    let is_served = is_served(cx);
    let known = &mut cx.memory.leader_request;
    let request = view.failover.as_ref().map(|request| request.modified);
    if known.read.is_none() && cx.memory.without_etcd_at.is_some() {
        known.inherited = request;
    }
    known
        .inherited
        .take_if(|known| Some(*known) != request || is_served);
    known.inherited.is_some()
}

/// Whether the request came with a replaced or restored etcd, and is not the one that we were serving. The worst case: a
/// request that reaches such an etcd before this member does is refused, too.
fn is_restored(cx: &mut Context, view: &ClusterView) -> bool {
    let known = &mut cx.memory.leader_request;
    let request = view.failover.as_ref().map(|request| request.modified);
    if let Some((before, pending)) = known.read.replace((Some(view.revision), request))
        && before.is_none_or(|before| view.revision < before)
        && request != pending
    {
        known.restored = request;
    }
    known.restored = known.restored.filter(|_| known.restored == request);
    known.restored.is_some()
}

/// For how long we lacked etcd before we found this request, if that was too long and we have not begun to serve it.
/// `gap` is the time since the previous decision with etcd.
fn unseen(cx: &mut Context, request: &FailoverRecord, gap: Duration) -> Option<Duration> {
    let is_served = is_served(cx);
    let unseen = &mut cx.memory.leader_request.unseen;
    if gap >= UNSEEN_LIMIT {
        *unseen = Some((request.modified, gap));
    }
    unseen.take_if(|(revision, _)| *revision != request.modified || is_served);
    unseen.map(|(_, gap)| gap)
}

fn is_served(cx: &Context) -> bool {
    cx.is_stopping() || (cx.stopped_to_hand_over() && !cx.alive())
}
