//! Determines which member could take over from this leader.

use super::peers::{self, Round};
use crate::core::judge::election;
use crate::core::rules::context::Context;
use crate::core::seen::PeerAnswer;
use crate::dcs::ClusterView;
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the candidate is queried during a handover. It samples its position at the same rate
/// (guarantee L10).
pub const ASK_EVERY: Duration = Duration::from_millis(20);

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

/// Queries the other members, and lets `choose` pick a successor from their current responses.
pub fn search(
    cx: &mut Context,
    choose: impl Fn(&Context, &Round) -> Option<MemberName>,
) -> Takeover {
    let whom = peers::present(cx);
    let Some(round) = peers::recent(cx, &whom, MonoTime::default(), peers::FRESH) else {
        return Takeover::Asking;
    };
    match choose(cx, &round) {
        Some(name) => Takeover::By(name),
        None if round.is_complete() => Takeover::Nobody,
        None => Takeover::Asking,
    }
}

/// The best successor, if enough members are eligible.
pub fn best(cx: &Context, round: &Round) -> Option<MemberName> {
    chosen(&question(cx, cx.view()?, round.answers())).ok()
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
pub fn for_request(
    cx: &Context,
    round: &Round,
    request: &Request,
) -> Result<MemberName, election::Successors> {
    let Some(view) = cx.view() else {
        return Err(election::Successors::default());
    };
    let mut answers = round.answers().clone();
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
pub fn heirs(cx: &Context, round: &Round, (timeline, end): (Timeline, Lsn)) -> Vec<MemberName> {
    let Some(view) = cx.view() else {
        return Vec::new();
    };
    let successors = election::failover_possible(&election::Handover {
        at_least: Some(end),
        any_member: true,
        ..question(cx, view, round.answers())
    });
    let on_it = |name: &MemberName| {
        let status = round.status(name);
        status.is_some_and(|status| status.timeline == Some(timeline))
    };
    successors.fit.into_iter().filter(on_it).collect()
}

/// Whether another member has all our WAL, so that a stopping agent may release the lock while PostgreSQL still
/// archives.
pub fn has_all_wal(cx: &mut Context, (_, end): (Timeline, Lsn), stop_began: MonoTime) -> bool {
    peers::poll(cx, &peers::present(cx), ASK_EVERY);
    let round = peers::received(cx, stop_began);
    let Some(view) = cx.view() else { return false };
    let question = election::Handover {
        at_least: Some(end),
        ..question(cx, view, round.answers())
    };
    election::failover_possible(&question).possible
}
