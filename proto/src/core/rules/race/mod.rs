//! The leader race: whether this member may take the free lock.

mod answers;
mod stranded;
mod unattended;
mod unknown_etcd;
mod voters;

use self::unattended::{streams_from_last_leader, unattended, unattended_primary};
use super::context::Context;
use super::handover;
use super::steps::claim::{Admitted, Complete, Excluded};
use super::steps::{by_hand, claim, doubt, fence, older_data, outdated, peers};
use crate::config::Tags;
use crate::core::decision::LogLevel;
use crate::core::judge::election::{Elected, Proof, Race, Verdict, absence};
use crate::core::judge::{election, failsafe, lag, transactions};
use crate::core::reason::Reason;
use crate::core::seen::{PeerAnswer, SqlSample, Task};
use crate::dcs::{ClusterView, RecordState, SyncRecord};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the free lock is reserved for the named candidate, and how long a leader that stepped down waits for any
/// successor. The limit keeps an unfit candidate from blocking the cluster. A Patroni candidate gets `loop_wait` more,
/// because it checks once per cycle.
const CANDIDATE_GRACE: Duration = Duration::from_secs(5);

/// After a primary has stopped for a switchover, its standbys notice the end of streaming within this time.
const STREAM_GRACE: Duration = Duration::from_secs(2);

pub fn decide(cx: &mut Context) -> Reason {
    cx.probe(Duration::from_millis(100));
    let since = cx.memory.race.begin(cx.seen.now);
    let Some(sample) = cx.sample() else {
        // Without a WAL position this member cannot be a candidate. An unresponsive standby keeps running.
        return match cx.paused() && cx.may_write() {
            true => Reason::PausedFree,
            false => Reason::Starting,
        };
    };
    if !sample.in_recovery {
        return primary(cx, sample);
    }
    if let Some(reason) =
        refuse_a_second_primary(cx, sample, since).or_else(|| voters::disconnect(cx, sample, since))
    {
        return reason;
    }
    if cx.paused() {
        let named = outdated::is_named(cx) && !cx.settings.tags.nofailover();
        // Our transaction that takes the lock also clears `/failover`, and the watch may show that before the
        // transaction's result arrives.
        if named || !cx.seen.in_flight.contains(&Task::Lock) {
            cx.memory.leading.note_request(named);
        }
        if let Some(evidence) = claim::evidence::paused_standby_leader(cx, sample) {
            return claim::claim(cx, evidence).unwrap_or(Reason::Claim {
                verdict: Verdict::Best,
            });
        }
        if !named {
            // A standby that merely lags is no news in pause.
            let was_primary = cx.memory.leading.last_primary() && !sample.lower_bound;
            let older = older_data::missing(cx)
                .filter(|_| was_primary)
                .or(cx.memory.own_wal.reverted_from())
                .map(older_data::reason);
            return unattended(cx, sample, since)
                .or(older)
                .unwrap_or(Reason::PausedFree);
        }
    }
    let excluded = Excluded::lock_is_free(cx).ok_or(Reason::WaitLeader);
    let admitted = match excluded.and_then(|excluded| claim::admit(cx, excluded)) {
        Ok(admitted) => admitted,
        Err(reason) => return reason,
    };
    if let Some(reason) = unattended(cx, sample, since) {
        return reason;
    }
    if let Some(reason) = race_backoff(cx, sample) {
        return reason;
    }
    contest(cx, sample, since, admitted)
}

/// A running primary takes a free lock if no other member has led since. Otherwise it is stopped.
fn primary(cx: &mut Context, sample: &SqlSample) -> Reason {
    if let Some(evidence) = claim::evidence::running_primary(cx, sample) {
        match unknown_etcd::may_be_superseded(cx) {
            None => return Reason::AskPeers,
            Some(false) => {
                return claim::claim(cx, evidence).unwrap_or(Reason::Claim {
                    verdict: Verdict::Best,
                });
            }
            Some(true) => {}
        }
    }
    if !cx.paused() {
        return fence::depose(cx);
    }
    match cx.request().zip(claim::evidence::second_primary(cx)) {
        Some((request, why)) => handover::refuse(cx, request, why),
        None => Reason::PausedFree,
    }
}

/// Refuses a failover to this member if the last leader may still accept writes, unless the operator has ruled that
/// out.
fn refuse_a_second_primary(
    cx: &mut Context,
    sample: &SqlSample,
    since: MonoTime,
) -> Option<Reason> {
    let request = cx.request()?;
    if !cx.is_named() || request.old_primary_is_down {
        return None;
    }
    if let Some(why) = claim::evidence::second_primary(cx) {
        return Some(handover::refuse(cx, request, why));
    }
    if let Some(leader) = unattended::commits_unnoticed(cx, since) {
        let why = failsafe::refusal(leader.as_str(), "it has missed the end of the pause");
        return Some(handover::refuse(cx, request, why));
    }
    // An agent that has released the lock would take it again if its primary were started.
    let leader = unattended_primary(cx, sample, since).filter(|leader| {
        !unattended::is_released(cx) || unattended::has_no_agent(cx, leader, since)
    })?;
    if cx.seen.postgres.sql_at < since + STREAM_GRACE {
        return Some(Reason::Unattended { leader });
    }
    let why = failsafe::refusal(leader.as_str(), "its PostgreSQL still sends WAL");
    Some(handover::refuse(cx, request, why))
}

/// `primary_race_backoff`: a standby that still receives WAL waits before it races.
fn race_backoff(cx: &mut Context, sample: &SqlSample) -> Option<Reason> {
    let backoff = cx.settings.cluster.primary_race_backoff;
    let requested = cx.request().is_some();
    if backoff.is_zero() || requested || cx.settings.cluster.standby_cluster.is_some() {
        return None;
    }
    let position = lag::position(sample);
    let (before, since) = cx.memory.race.back_off(position, cx.seen.now)?;
    let passed = cx.seen.now.since(since);
    let moves = sample.receiver.is_some() && position > before;
    let waits = passed + cx.settings.cluster.timing.loop_wait() < backoff;
    if (passed < backoff && moves) || waits {
        cx.wake_in(Duration::from_secs(1));
        return Some(Reason::RaceBackoff);
    }
    None
}

fn contest(cx: &mut Context, sample: &SqlSample, since: MonoTime, admitted: Admitted) -> Reason {
    let Some(view) = cx.view() else {
        return Reason::EtcdNeverRead;
    };
    let view = what_counts(cx, view);
    let last = cx.memory.last_locked.clone().unwrap_or_default();
    let none = BTreeMap::new();
    let race = Race {
        me: &cx.settings.me,
        tags: &cx.settings.tags,
        position: lag::position(sample),
        backlog: lag::backlog(sample),
        timeline: sample.timeline,
        by_hand: by_hand::applies(cx),
        view: &view,
        last: &last,
        answers: &none,
        config: &cx.settings.cluster,
    };
    if let Some(elected) = without_asking(cx, &race, sample) {
        admitted.claim(cx, &Complete::elected(&elected));
        return Reason::ClaimAsCandidate;
    }
    let whom = peers_to_ask(cx, &race, sample);
    let Some(round) = answers::positions(cx, &whom, since) else {
        return Reason::AskPeers;
    };
    if !outdated::knows_cluster(cx)
        && !outdated::is_named(cx)
        && let Some((_, epoch)) = unknown_etcd::later_epoch(cx, since)
    {
        outdated::remember(cx, epoch);
        // Guarantee S23: we were not the last primary after all.
        cx.memory.leading.superseded();
        return claim::not_allowed("another member became the leader before etcd lost its data");
    }
    let answers: BTreeMap<MemberName, PeerAnswer> = round
        .answers()
        .iter()
        .filter(|(_, answer)| !unknown_etcd::promoted_by_hand(cx, sample, answer))
        .map(|(name, answer)| (name.clone(), answer.clone()))
        .collect();
    cx.wake_in(answers::ASK_AGAIN);
    let race = Race {
        answers: &answers,
        ..race
    };
    let result = election::elect(&race);
    if let Some(reason) = stranded::fetch_wal(cx, &race, &result, since) {
        return reason;
    }
    match result {
        Ok(elected)
            if round
                .awaited()
                .any(|name| whom.contains(name) && matters(cx, &race, &elected, name)) =>
        {
            Reason::AskPeers
        }
        Ok(elected) => won(cx, &race, since, admitted, &elected),
        Err(verdict) => lost(cx, &race, since, verdict),
    }
}

/// The election of a requested candidate that need not compare its WAL position with the others.
fn without_asking(cx: &Context, race: &Race<'_>, sample: &SqlSample) -> Option<Elected> {
    let request = race.view.failover.as_ref()?;
    // Guarantee S24: if the candidate still streams from the last leader, it first checks whether
    // that primary runs without an agent.
    let held =
        (race.view.record.as_ref()).is_some_and(|entry| entry.record.state == RecordState::Held);
    // A switchover is released by an agent that has just stopped its primary.
    let may_run = (held || !request.is_switchover())
        && !request.old_primary_is_down
        && streams_from_last_leader(cx, sample).is_some();
    if may_run || election::weighs_failover(race.view, race.config, race.me) {
        return None;
    }
    election::elect(race)
        .ok()
        .filter(|elected| *elected.verdict() == Verdict::Requested)
}

/// Whether to wait for the outstanding response of this member, although the others have elected us.
fn matters(cx: &Context, race: &Race<'_>, elected: &Elected, name: &MemberName) -> bool {
    let owner = race.view.record.as_ref().map(|entry| &entry.record.owner);
    let is_lost_leader = race.last.leader.as_ref().or(owner) == Some(name);
    if !outdated::knows_cluster(cx) || cx.memory.etcd.is_unproved() {
        // Guarantee S23: any member may know a later state than etcd.
        return true;
    }
    let Some(member) = cx.member(name) else {
        return false;
    };
    if is_lost_leader {
        // It may be recovering. The worst case: it is lost, and the failover takes up to 2 s longer.
        return elected.proof() == Proof::Asynchronous && doubt::key_may_be_stale(cx);
    }
    let requested = race
        .view
        .failover
        .as_ref()
        .and_then(|r| r.candidate.as_ref());
    let preferred = match requested {
        Some(candidate) => candidate == name,
        None => election::is_preferred_by_key(race, name, &Tags(member.tags.clone())),
    };
    preferred || matches!(elected.proof(), Proof::Asynchronous | Proof::Operator)
}

fn peers_to_ask(cx: &Context, race: &Race<'_>, sample: &SqlSample) -> peers::Whom {
    let mut whom = election::peers_to_ask(race);
    let owner = race.view.record.as_ref().map(|entry| &entry.record.owner);
    let unsure = cx.memory.etcd.is_unproved() || !outdated::knows_cluster(cx);
    if unsure || (owner == Some(&cx.settings.me) && cx.is_native()) {
        // Guarantee S23: if etcd was restored, its `/sync` does not name the members that know of a
        // later leader.
        whom.extend(peers::known(cx));
    }
    // The last leader may be a primary without an agent.
    whom.extend(streams_from_last_leader(cx, sample).filter(|_| cx.is_native()));
    whom
}

/// The etcd keys as the election should see them: without a request that is not due, and without stale data from a
/// restored etcd.
fn what_counts<'a>(cx: &Context, view: &'a ClusterView) -> Cow<'a, ClusterView> {
    let mut view = Cow::Borrowed(view);
    if view.failover.is_some() && (outdated::request(cx).is_none() || is_interrupted(cx, &view)) {
        view.to_mut().failover = None;
    }
    if outdated::is_outdated(cx) {
        let view = view.to_mut();
        (view.sync, view.record) = (SyncRecord::default(), None);
    }
    view
}

/// Whether the leader has lost the lock before it has completed or refused a switchover. Nothing shows that the
/// candidate has the last commits, so there is an ordinary election.
fn is_interrupted(cx: &Context, view: &ClusterView) -> bool {
    let (Some(entry), Some(request)) = (&view.record, &view.failover) else {
        return false;
    };
    entry.record.state == RecordState::Held && request.is_switchover() && !cx.paused()
}

fn won(
    cx: &mut Context,
    race: &Race<'_>,
    mut since: MonoTime,
    admitted: Admitted,
    elected: &Elected,
) -> Reason {
    if let Some(reason) = voters::await_disconnections(cx, race, elected, since) {
        return reason;
    }
    if let Some(absence) = absence::of_leader(race) {
        // A preferred member waits just as long, and gets its time afterwards.
        since = since + absence.rest;
        if cx.seen.now < since {
            cx.wake(since);
            return Reason::NotBest {
                verdict: absence.verdict,
            };
        }
    }
    let (delay, verdict) = (
        elected.delay(&cx.settings.cluster),
        elected.verdict().clone(),
    );
    let since = match (elected.proof(), &verdict) {
        (Proof::Operator, _) => requested_at(cx).max(since),
        // What has delayed us, such as wrong access rules, has probably delayed the last leader just as long.
        (_, Verdict::LeaderHasMore { .. }) => cx.memory.race.await_leader(cx.seen.now),
        _ => since,
    };
    if !leader_stays_silent(cx, &verdict) && cx.seen.now < since + delay {
        return Reason::NotBest { verdict };
    }
    admitted.claim(cx, &Complete::elected(elected));
    Reason::Claim {
        verdict: if delay.is_zero() {
            verdict
        } else {
            Verdict::Best
        },
    }
}

/// Guarantee L11: a server that has started and does not respond gets `ttl`, not the time of a recovery. The worst
/// case: it would have responded later, and its last asynchronous commits are lost.
fn leader_stays_silent(cx: &mut Context, verdict: &Verdict) -> bool {
    let is_silent = matches!(verdict, Verdict::LeaderIsSilent { .. });
    let since = cx.memory.race.note_silent_leader(is_silent, cx.seen.now);
    since.is_some_and(|since| cx.seen.now >= since + cx.settings.cluster.timing.ttl())
}

fn lost(cx: &mut Context, race: &Race<'_>, since: MonoTime, verdict: Verdict) -> Reason {
    cx.memory.race.note_silent_leader(false, cx.seen.now);
    let waited = cx.seen.now.since(requested_at(cx).max(since));
    match verdict {
        Verdict::SteppingDown { .. } if waited >= CANDIDATE_GRACE => {
            drop_request(
                cx,
                "no other member has taken the leader lock that this member released",
            );
        }
        Verdict::LeaveTo { candidate } => {
            if waited >= candidate_grace(cx, race, since, &candidate) {
                let why =
                    format!("{candidate} has not taken the leader lock that was released for it");
                drop_request(cx, &why);
            }
            return Reason::LeaveToCandidate { candidate };
        }
        Verdict::PeerAhead { ref peer, .. }
        | Verdict::PeerOnNewerTimeline { ref peer, .. }
        | Verdict::PeerOnClaimedTimeline { ref peer, .. } => pass_on(cx, peer),
        _ => {}
    }
    Reason::NotBest { verdict }
}

/// How long the free lock is left to the candidate of a request.
fn candidate_grace(
    cx: &Context,
    race: &Race<'_>,
    since: MonoTime,
    candidate: &MemberName,
) -> Duration {
    let timing = &cx.settings.cluster.timing;
    let ours = cx
        .member(candidate)
        .is_some_and(|m| m.capabilities.is_some());
    // A voter that still replays keeps the candidate of a failover waiting.
    let round = peers::received(cx, since);
    let replays = cx.sample().is_some_and(|sample| sample.lower_bound)
        || round
            .answers()
            .keys()
            .any(|name| round.status(name).is_some_and(|status| status.lower_bound));
    let grace = CANDIDATE_GRACE
        + match (ours, replays) {
            (false, _) => timing.loop_wait(),
            (true, true) => election::REPLAY_GRACE,
            (true, false) => Duration::ZERO,
        };
    // Guarantee L15: a candidate that has just started may wait out the old lease for up to `ttl`. Dropping an
    // operator's failover earlier helps only if we can lead instead. The worst case: an election that needs the vote of
    // a member without a key begins `ttl` later.
    let is_failover = cx.request().is_some_and(|request| !request.is_switchover());
    match is_failover && !wins_without_request(race) {
        true => grace + timing.ttl(),
        false => grace,
    }
}

/// Whether we would take the lock within `ttl` in an ordinary election.
fn wins_without_request(race: &Race<'_>) -> bool {
    let view = ClusterView {
        failover: None,
        ..race.view.clone()
    };
    let ordinary = Race {
        view: &view,
        ..*race
    };
    election::elect(&ordinary)
        .is_ok_and(|elected| elected.delay(race.config) < race.config.timing.ttl())
}

/// Guarantee S3: passes a manual failover that names us on to a voter with more WAL.
fn pass_on(cx: &mut Context, peer: &MemberName) {
    if let Some(request) = cx
        .request()
        .filter(|request| cx.is_named() && !request.is_switchover())
        && cx.write(Task::Failover, transactions::name_candidate(request, peer))
    {
        cx.log(
            LogLevel::Warning,
            format!("the candidate may lack the last commits, so {peer} takes over"),
        );
    }
}

/// When we first saw the current request. It may arrive long after the lock became free.
fn requested_at(cx: &mut Context) -> MonoTime {
    let request = cx.view().and_then(|view| view.failover.as_ref());
    let Some(revision) = request.map(|request| request.modified) else {
        return MonoTime::default();
    };
    (cx.memory.leader_request).seen_since(revision, cx.seen.now)
}

fn drop_request(cx: &mut Context, why: &str) {
    cx.log(LogLevel::Warning, why);
    if let Some(request) = cx.view().and_then(|v| v.failover.as_ref()) {
        cx.write(Task::Failover, transactions::clear_failover(request));
    }
}
