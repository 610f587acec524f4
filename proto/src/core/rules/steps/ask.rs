//! Queries the other members, and determines which of them could take over.

use crate::core::decision::Action;
use crate::core::judge::election;
use crate::core::rules::context::Context;
use crate::core::seen::{PeerAnswer, Task};
use crate::dcs::ClusterView;
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for querying the other members in an election or switchover. It is short, so that a dead member delays
/// neither.
pub const ASK_LIMIT: Duration = Duration::from_millis(300);

/// Older responses are fetched again.
pub const ANSWERS_FRESH: Duration = Duration::from_millis(1500);

/// How often the candidate is queried during a handover. It samples its position at the same rate
/// (guarantee L10).
pub const ASK_EVERY: Duration = Duration::from_millis(20);

/// All other members that have a REST URL.
pub fn peers(cx: &Context) -> BTreeMap<MemberName, String> {
    let Some(view) = cx.view() else {
        return BTreeMap::new();
    };
    view.members
        .iter()
        .filter(|(name, _)| **name != cx.settings.me)
        .filter_map(|(name, entry)| Some((name.clone(), entry.record.api_url.clone()?)))
        .collect()
}

/// Whether all of `peers` were asked after `since`; asks them if not.
pub fn asked_since(
    cx: &mut Context,
    peers: BTreeMap<MemberName, String>,
    since: MonoTime,
    limit: Duration,
) -> bool {
    let fresh = peers
        .keys()
        .all(|n| cx.seen.peers.get(n).is_some_and(|a| a.asked_at >= since));
    if !fresh && cx.may(Task::Peers) {
        cx.push(Action::AskPeers { peers, limit });
    }
    fresh
}

/// A switchover or failover request, as the leader evaluates it.
pub struct Request {
    pub switchover: bool,
    pub candidate: Option<MemberName>,
    /// Our WAL position when the request arrived.
    pub written: Lsn,
}

/// Whether another member could take over.
pub enum Takeover {
    /// The requests to the other members are in flight.
    Asking,
    /// The given member could take over.
    By(MemberName),
    /// No member could take over.
    Nobody,
}

pub fn takeover_candidate(cx: &mut Context) -> Takeover {
    let since = MonoTime(cx.seen.now.0) - ANSWERS_FRESH;
    let peers = peers(cx);
    if peers.is_empty() {
        return Takeover::Nobody;
    }
    if !asked_since(cx, peers, since, ASK_LIMIT) {
        return Takeover::Asking;
    }
    match somebody_can_take_over(cx) {
        Some(name) => Takeover::By(name),
        None => Takeover::Nobody,
    }
}

/// The best successor according to the responses received so far.
pub fn somebody_can_take_over(cx: &Context) -> Option<MemberName> {
    chosen(&question(cx, cx.view()?, &cx.seen.peers)).ok()
}

fn question<'a>(
    cx: &'a Context,
    view: &'a ClusterView,
    answers: &'a BTreeMap<MemberName, PeerAnswer>,
) -> election::Handover<'a> {
    election::Handover {
        me: &cx.settings.me,
        view,
        answers,
        config: &cx.settings.cluster,
        candidate: None,
        excluded: None,
        any_member: false,
        at_least: None,
        written: Lsn::NONE,
    }
}

fn chosen(question: &election::Handover<'_>) -> Result<MemberName, election::Successors> {
    let successors = election::failover_possible(question);
    let best = successors
        .possible
        .then(|| election::best_candidate(question));
    best.flatten().ok_or(successors)
}

/// The successor for this request, or the reason why each member is unfit.
pub fn successor(cx: &Context, request: &Request) -> Result<MemberName, election::Successors> {
    let Some(view) = cx.view() else {
        return Err(election::Successors::default());
    };
    let mut answers = cx.seen.peers.clone();
    let senders = cx.sample().map(|sample| &sample.wal_senders);
    for sender in senders.into_iter().flatten() {
        // For standbys that stream from us, `pg_stat_replication` is more recent than their responses.
        for (name, answer) in &mut answers {
            if name.same_standby(&sender.application_name)
                && let Some(status) = &mut answer.status
            {
                status.position = status.position.max(sender.flush_lsn);
            }
        }
    }
    chosen(&election::Handover {
        candidate: request.candidate.as_ref(),
        any_member: !request.switchover,
        written: request.written,
        ..question(cx, view, &answers)
    })
}

/// Members that have WAL up to this position, including those that `/sync` does not list.
pub fn heirs(cx: &Context, (timeline, end): (Timeline, Lsn)) -> Vec<MemberName> {
    let Some(view) = cx.view() else {
        return Vec::new();
    };
    let successors = election::failover_possible(&election::Handover {
        at_least: Some(end),
        any_member: true,
        ..question(cx, view, &cx.seen.peers)
    });
    let on_it = |name: &MemberName| {
        let status = cx.seen.peers.get(name).and_then(|a| a.status.as_ref());
        status.is_some_and(|status| status.timeline == Some(timeline))
    };
    successors.fit.into_iter().filter(on_it).collect()
}

/// Whether another member has all our WAL, so that a stopping agent may release the lock while PostgreSQL still
/// archives.
pub fn successor_has(cx: &mut Context, (_, end): (Timeline, Lsn)) -> bool {
    let peers = peers(cx);
    let _ = asked_since(cx, peers, cx.seen.now - ASK_EVERY, ASK_LIMIT);
    cx.wake_in(ASK_EVERY);
    let Some(view) = cx.view() else { return false };
    let question = election::Handover {
        at_least: Some(end),
        ..question(cx, view, &cx.seen.peers)
    };
    election::failover_possible(&question).possible
}
