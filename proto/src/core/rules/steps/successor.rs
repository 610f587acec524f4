//! Determines which member could take over from this leader.

use super::peers::{self, Round};
use crate::config::Tags;
use crate::core::judge::sites::Sites;
use crate::core::judge::{election, remedy};
use crate::core::rules::context::Context;
use crate::core::seen::{PeerAnswer, PeerStatus, RunningJob, Sql};
use crate::dcs::{ClusterView, MemberEntry};
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the candidate is queried during a handover. It samples its position at the same rate
/// (guarantee L10).
pub const ASK_EVERY: Duration = Duration::from_millis(20);

/// The longest time for which a planned change waits for a standby that is catching up.
pub const CATCH_UP_MAX: Duration = Duration::from_secs(600);

/// A switchover or failover request, as the leader evaluates it.
#[derive(Clone)]
pub struct Request {
    pub switchover: bool,
    pub candidate: Option<MemberName>,
    pub site: Option<String>,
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

/// The best successor, if it would get enough votes.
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
        site: None,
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
    for (name, answer) in &mut answers {
        answer.status = answer
            .status
            .as_ref()
            .map(|status| updated(cx, name, status));
    }
    let mut config = cx.settings.cluster.clone();
    let serves = (cx.is_primary() || cx.seen.postgres.sql == Sql::Silent)
        && !cx.memory.trouble.is_some_and(|trouble| trouble.is_outage());
    if !request.switchover && !serves {
        // The candidate may never catch up. As without a leader, the operator accepts the loss.
        config.maximum_lag_on_failover = u64::MAX;
    }
    chosen(&election::Handover {
        config: &config,
        candidate: request.candidate.as_ref(),
        site: request.site.as_deref(),
        any_member: !request.switchover,
        written: request.written,
        ..question(cx, view, &answers)
    })
}

/// A fit member that is `acceptable`, if the request leaves the choice to us.
pub fn another(
    cx: &Context,
    (round, request): (&Round, &Request),
    acceptable: impl Fn(&MemberName) -> bool,
) -> Option<MemberName> {
    let instead = |name: &MemberName| {
        let named = Request {
            candidate: Some(name.clone()),
            ..request.clone()
        };
        for_request(cx, round, &named).ok()
    };
    let mut others = eligible(cx).filter(|name| request.candidate.is_none() && acceptable(name));
    others.find_map(instead)
}

/// A member's status with the positions of our `pg_stat_replication`, where those are more recent.
pub fn updated(cx: &Context, name: &MemberName, status: &PeerStatus) -> PeerStatus {
    let (mut position, mut replayed) = (
        status.position,
        Lsn(status.position.0.saturating_sub(status.backlog)),
    );
    let senders = cx
        .sample()
        .into_iter()
        .flat_map(|sample| &sample.wal_senders);
    for sender in senders.filter(|sender| name.same_standby(&sender.application_name)) {
        position = position.max(sender.flush_lsn);
        replayed = replayed.max(sender.replay_lsn);
    }
    PeerStatus {
        position,
        backlog: position.bytes_ahead_of(replayed),
        ..status.clone()
    }
}

/// The running members that an election could choose, according to etcd.
pub fn eligible<'a>(cx: &Context<'a>) -> impl Iterator<Item = &'a MemberName> + use<'a> {
    let settings = cx.settings;
    cx.view().into_iter().flat_map(move |view| {
        let may_lead = move |(name, member): &(&MemberName, &MemberEntry)| {
            **name != settings.me
                && member.record.is_running()
                && !Tags(member.record.tags.clone()).nofailover()
                && (view.sync.lists(name) || !election::sync_active(view, &settings.cluster))
        };
        view.members.iter().filter(may_lead).map(|(name, _)| name)
    })
}

/// Whether abandoning our primary without a shutdown checkpoint costs nothing: no commit is lost, the successor has a
/// standby at once, and this member can rejoin without an operator.
pub fn costs_nothing(cx: &Context) -> bool {
    let is_ready = |(name, member): &(&MemberName, &MemberEntry)| {
        let tags = Tags(member.record.tags.clone());
        **name != cx.settings.me && member.record.is_running() && !tags.nosync() && !tags.nostream()
    };
    let Some(view) = cx.view() else { return false };
    let ready = Vec::from_iter(view.members.iter().filter(is_ready).map(|(name, _)| name));
    // Under strict `remote_only` or `local_only`, a successor commits nothing without a standby in the right site.
    let has_standby = |successor: &&MemberName| {
        let sites = Sites::of(view, &cx.settings.cluster, successor).filter(Sites::is_binding);
        let mut others = ready.iter().filter(|name| *name != successor);
        sites.is_none_or(|sites| others.any(|name| sites.is_wanted(name.as_str())))
    };
    cx.commits_wait()
        && cx.is_native()
        && remedy::is_automatic(cx.settings, cx.seen.postgres.control.as_ref())
        && ready.len() >= 2
        && ready.iter().all(has_standby)
}

/// When a requested failover stops waiting for the shutdown checkpoint of a healthy primary, which saves a rewind:
/// `garden.patience` after the stop `began` if the candidate is known to have every commit, and otherwise `ttl`.
pub fn kill_at(cx: &mut Context, began: MonoTime) -> MonoTime {
    let config = &cx.settings.cluster;
    let (patience, latest) = (
        config.native.patience.duration(),
        began + config.timing.ttl(),
    );
    let signalled = cx.seen.job.as_ref().is_some_and(RunningJob::goes_down) && cx.is_closed();
    let candidate = cx.request().and_then(|request| request.candidate.as_ref());
    let Some(candidate) = candidate.filter(|_| signalled && costs_nothing(cx)) else {
        return latest;
    };
    if cx.seen.now < began + patience {
        return latest.min(began + patience);
    }
    peers::poll(cx, &peers::present(cx), peers::FIRST_RESULTS);
    let closed_at = cx.memory.server.open_at() + patience / 2;
    let mut round = peers::received(cx, closed_at);
    round.drop_old_positions();
    match round.status(candidate).is_some() && has_everything(cx, candidate, &round) {
        true => cx.seen.now,
        false => latest,
    }
}

/// Whether the candidate has as much WAL as every synchronous standby had after the primary had stopped.
pub fn has_everything(cx: &Context, candidate: &MemberName, round: &Round) -> bool {
    let status = |name: &str| {
        let mut answers = round.answers().iter();
        let (_, answer) = answers.find(|(peer, _)| peer.same_standby(name))?;
        let status = answer.status.as_ref()?;
        (!status.agent_only && !status.lower_bound).then_some(status)
    };
    let Some(sync) = cx.view().map(|view| &view.sync) else {
        return false;
    };
    // With `quorum` 0 in `/sync`, every commit has waited for every listed standby.
    if cx
        .view()
        .is_some_and(|view| election::quorum(view, &cx.settings.cluster) == 0)
        && sync.lists(candidate)
    {
        return true;
    }
    sync.standbys.iter().all(|name| {
        let both = status(candidate.as_str()).zip(status(name));
        both.is_some_and(|(its, other)| {
            its.timeline == other.timeline && its.position >= other.position
        })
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
