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
    let now = cx.seen.now;
    let view = cx.view().filter(|_| cx.seen.dcs.confirmed);
    let gap = cx.memory.leader_request.note_contact(view.is_some(), now);
    if cx.view().is_none() {
        cx.memory.leader_request.keys_lost();
    }
    let view = view?;
    note_origin(cx, view);
    let inherited = cx.memory.leader_request.is_inherited();
    let restored = cx.memory.leader_request.is_restored();
    let request = view
        .failover
        .as_ref()
        .filter(|request| request.scheduled_at.is_none())?;
    let age = now.since(cx.memory.leader_request.seen_since(request.modified, now));
    let unseen = unseen(cx, request, gap);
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

/// Notes whether the request is older than this agent, or comes from a backup of etcd.
fn note_origin(cx: &mut Context, view: &ClusterView) {
    let is_served = is_served(cx);
    let known = &mut cx.memory.leader_request;
    let request = view.failover.as_ref().map(|request| request.modified);
    if cx.memory.without_etcd_at.is_some() {
        known.found_at_start(request);
    }
    known.note_read(view.revision, request, is_served);
}

/// For how long we lacked etcd before we found this request, if that was too long and we have not begun to serve it.
/// `gap` is the time since the previous decision with etcd.
fn unseen(cx: &mut Context, request: &FailoverRecord, gap: Duration) -> Option<Duration> {
    let is_served = is_served(cx);
    let known = &mut cx.memory.leader_request;
    if gap >= UNSEEN_LIMIT {
        known.found_after_outage(request.modified, gap);
    }
    known.outage_before(request.modified, is_served)
}

fn is_served(cx: &Context) -> bool {
    cx.is_stopping() || (cx.stopped_to_hand_over() && !cx.alive())
}
