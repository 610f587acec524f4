//! A standby that is not connected when the primary stops cannot get the last WAL. So a request waits for a candidate
//! that is reconnecting, as after a restart of either server.
//!
//! The worst case: the candidate never connects. A switchover is then refused after [`LIMIT`], and a failover begins that
//! much later. Clients work meanwhile.

use crate::config::Tags;
use crate::core::judge::{cascade, senders};
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers::{self, Round};
use crate::core::rules::steps::successor::{self, Request};
use crate::core::seen::SenderState;
use crate::dcs::FailoverRecord;
use crate::ids::MemberName;
use std::time::Duration;

/// A standby with PostgreSQL's default `wal_retrieve_retry_interval` tries to connect every 5 s.
const LIMIT: Duration = Duration::from_secs(7);

pub enum Stream {
    /// The handover can continue with this candidate.
    Ready(MemberName),
    Awaited(String),
    Missing(String),
}

/// Checks that the `chosen` candidate streams. A candidate of our own choice is replaced by one that does.
pub fn of_candidate(
    cx: &mut Context,
    record: &FailoverRecord,
    (round, request): (&Round, &Request),
    chosen: MemberName,
) -> Stream {
    let now = cx.seen.now;
    let is_fit = |name: &MemberName| {
        let request = Request {
            candidate: Some(name.clone()),
            ..request.clone()
        };
        streams(cx, round, name) && successor::for_request(cx, round, &request).is_ok()
    };
    let serves = cx.is_primary() && cx.seen.job.is_none() && cx.memory.trouble.is_none();
    let is_urgent = record.now && !request.switchover;
    let ready = match !serves || is_urgent || streams(cx, round, &chosen) {
        true => Some(chosen.clone()),
        false if request.candidate.is_some() => None,
        false => peers::present(cx).into_iter().find(is_fit),
    };
    let Some(handover) = &mut cx.memory.handover else {
        return Stream::Ready(chosen);
    };
    if let Some(candidate) = ready {
        handover.no_stream_since = None;
        return Stream::Ready(candidate);
    }
    if now < *handover.no_stream_since.get_or_insert(now) + LIMIT {
        peers::poll(cx, &peers::present(cx), peers::FIRST_RESULTS);
        cx.wake_in(Duration::from_millis(50));
        return Stream::Awaited(format!("waiting until {chosen} streams"));
    }
    match request.switchover {
        true => Stream::Missing(format!(
            "{chosen} does not stream from the leader: `gardenctl explain {chosen}` says why"
        )),
        false => Stream::Ready(chosen),
    }
}

pub fn is_awaited(cx: &Context) -> bool {
    let since = cx.memory.handover.as_ref().and_then(|h| h.no_stream_since);
    since.is_some_and(|since| cx.seen.now < since + LIMIT)
}

/// Whether our WAL reaches the member, directly or through a cascade. The member's key and status may be from before our
/// restart, so only our own server shows the first link.
fn streams(cx: &Context, round: &Round, name: &MemberName) -> bool {
    let (Some(view), Some(sample)) = (cx.view(), cx.sample()) else {
        return false;
    };
    let reports = |name: &MemberName| round.status(name).is_some_and(|status| status.streaming);
    let source = |name: &MemberName| {
        let member = view.member(name).filter(|_| reports(name))?;
        cascade::source(view, name, &Tags(member.tags.clone()))
    };
    let barred = senders::barred(&cx.memory.senders);
    let is_connected = |name: MemberName| {
        let mut sending = (sample.wal_senders.iter())
            .filter(|sender| !matches!(sender.state, SenderState::Startup | SenderState::Backup));
        sending.any(|sender| name.same_standby(&sender.application_name))
            || (barred.contains_key(&name) && reports(&name))
    };
    let chain = std::iter::successors(Some(name.clone()), source);
    chain.take(view.members.len()).any(is_connected)
}
