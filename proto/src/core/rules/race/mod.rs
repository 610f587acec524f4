//! The leader race: whether this member may take the free lock.

mod answers;
mod unattended;
mod unknown_etcd;

use self::unattended::{streams_from_last_leader, unattended, unattended_primary};
use super::context::Context;
use super::handover;
use super::steps::{claim, epochs, fence, outdated, peers};
use crate::core::decision::LogLevel;
use crate::core::judge::election::{Race, Verdict};
use crate::core::judge::{election, failsafe, lag, transactions};
use crate::core::reason::Reason;
use crate::core::seen::{Leading, PeerAnswer, SqlSample, Task};
use crate::dcs::{ClusterView, FailoverRecord, Initialize, RecordState, SyncRecord};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the free lock is reserved for the named candidate, and how long a leader that stepped down waits for any
/// successor. The limit keeps an unfit candidate from blocking the cluster. A Patroni candidate gets `loop_wait` more,
/// because it checks once per cycle.
const CANDIDATE_GRACE: Duration = Duration::from_secs(5);

/// How long to wait for a peer that is replaying its local WAL, if no acknowledged commit depends on it. A
/// promotion has to wait for the end of replay just as long.
const REPLAY_GRACE: Duration = Duration::from_secs(10);

/// How long a member of another site leaves the lock to one in the site of the last leader. A member there that takes
/// part in the race needs only a fraction of this time.
const SITE_GRACE: Duration = Duration::from_secs(2);

/// How long the lock is left to a member with a higher `failover_priority`, which may be unable to take it. That member
/// may first wait for [`REPLAY_GRACE`] and `primary_race_backoff`.
const PRIORITY_GRACE: Duration = Duration::from_secs(15);

/// After a primary has stopped for a switchover, its standbys notice the end of streaming within this time.
const STREAM_GRACE: Duration = Duration::from_secs(2);

pub fn decide(cx: &mut Context) -> Reason {
    cx.probe(Duration::from_millis(100));
    let since = *cx.memory.race.free_since.get_or_insert(cx.seen.now);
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
    if let Some(reason) = refuse_a_second_primary(cx, sample, since) {
        return reason;
    }
    if cx.paused() {
        return match claim::failed_lately(cx) {
            Some(reason) => reason,
            None => paused(cx, sample, since),
        };
    }
    if let Some(reason) = claim::held_back(cx) {
        return reason;
    }
    if let Some(reason) = unknown_etcd::unknown_cluster(cx) {
        return reason;
    }
    if let Some(reason) = unattended(cx, sample, since) {
        return reason;
    }
    if let Some(reason) = race_backoff(cx, sample) {
        return reason;
    }
    contest(cx, sample, since)
}

/// A running primary takes a free lock if no newer timeline than its own is known.
fn primary(cx: &mut Context, sample: &SqlSample) -> Reason {
    let Some(view) = cx.view() else {
        return Reason::EtcdNeverRead;
    };
    let system = cx.seen.postgres.control.as_ref().map(|c| c.system_id);
    let same_cluster = match (&view.initialize, system) {
        (Some(Initialize::System(cluster)), Some(ours)) => *cluster == ours,
        _ => true,
    };
    let newest = view.highest_timeline();
    let up_to_date = match (sample.timeline, newest) {
        (Some(mine), Some(newest)) => mine >= newest,
        (_, None) => true,
        (None, Some(_)) => false,
    };
    // A server that was promoted manually outside a pause may lack acknowledged commits (guarantee
    // S3), and may have agreed not to take over from a leader in failsafe mode (guarantee S20).
    let by_hand = !epochs::led_last(cx);
    if same_cluster && ((up_to_date && !by_hand) || cx.paused()) {
        if let Some(reason) = unknown_etcd::led_on_elsewhere(cx) {
            return reason;
        }
        claim::claim(cx);
        return Reason::Claim {
            verdict: Verdict::Best,
        };
    }
    if cx.paused() {
        return Reason::PausedFree;
    }
    fence::depose(cx)
}

/// Refuses a failover to this member if the last leader may still accept writes, unless the operator has ruled that
/// out.
fn refuse_a_second_primary(
    cx: &mut Context,
    sample: &SqlSample,
    since: MonoTime,
) -> Option<Reason> {
    let (view, request) = (cx.view()?, cx.request()?);
    if !cx.is_named() || request.old_primary_is_down {
        return None;
    }
    if let Some(why) = failsafe::second_primary(view, &cx.settings.cluster, &cx.settings.me) {
        return Some(handover::refuse(cx, request, why));
    }
    let record = view.record.as_ref().map(|entry| entry.record.state);
    let leader = unattended_primary(cx, sample, since);
    let leader = leader.filter(|_| record != Some(RecordState::Released))?;
    if cx.seen.postgres.sql_at < since + STREAM_GRACE {
        return Some(Reason::Unattended { leader });
    }
    let why = failsafe::refusal(leader.as_str(), "its PostgreSQL still sends WAL");
    Some(handover::refuse(cx, request, why))
}

fn paused(cx: &mut Context, sample: &SqlSample, since: MonoTime) -> Reason {
    if unknown_etcd::is_named(cx) && !cx.settings.tags.nofailover() {
        // Guarantee S20: our agreement not to take over (a failsafe grant) also applies during a
        // pause, because a leader without etcd does not know of the pause.
        if let Some(reason) = claim::promised_time(cx) {
            return reason;
        }
        cx.memory.leading.by_request = true;
        // In a switchover, WAL positions are compared even during a pause: the request may have
        // been changed after the leader had waited for another candidate (guarantee S3).
        return contest(cx, sample, since);
    }
    // Our transaction that takes the lock also clears `/failover`, and the watch may show that
    // before the transaction's result arrives.
    if !cx.seen.in_flight.contains(&Task::Lock) {
        cx.memory.leading.by_request = false;
    }
    unattended(cx, sample, since).unwrap_or(Reason::PausedFree)
}

/// `primary_race_backoff`: a standby that still receives WAL waits before it races.
fn race_backoff(cx: &mut Context, sample: &SqlSample) -> Option<Reason> {
    let backoff = cx.settings.cluster.primary_race_backoff;
    let requested = cx.request().is_some();
    if backoff.is_zero() || requested || cx.settings.cluster.standby_cluster.is_some() {
        return None;
    }
    let position = lag::position(sample);
    let before = cx.memory.race.position.replace(position)?;
    let since = *cx.memory.race.backoff_since.get_or_insert(cx.seen.now);
    let passed = cx.seen.now.since(since);
    let moves = sample.receiver.is_some() && position > before;
    let waits = passed + cx.settings.cluster.timing.loop_wait() < backoff;
    if (passed < backoff && moves) || waits {
        cx.wake_in(Duration::from_secs(1));
        return Some(Reason::RaceBackoff);
    }
    None
}

fn contest(cx: &mut Context, sample: &SqlSample, since: MonoTime) -> Reason {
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
        timeline: sample.timeline,
        view: &view,
        last: &last,
        answers: &none,
        config: &cx.settings.cluster,
    };
    // The requested candidate need not compare its WAL position with the others.
    let request = view.failover.as_ref();
    // Guarantee S24: if the candidate still streams from the last leader, it first checks whether
    // that primary runs without an agent.
    let held = (view.record.as_ref()).is_some_and(|entry| entry.record.state == RecordState::Held);
    let may_run = held && streams_from_last_leader(cx, sample).is_some();
    let is_free = |r: &FailoverRecord| r.old_primary_is_down || !may_run;
    if request.is_some_and(|r| r.candidate.as_ref() == Some(&cx.settings.me) && is_free(r))
        && election::stand(&race) == Verdict::Requested
    {
        claim::claim(cx);
        return Reason::ClaimAsCandidate;
    }
    let whom = peers_to_ask(cx, &race, sample);
    let Some(round) = answers::positions(cx, &whom, since) else {
        return Reason::AskPeers;
    };
    if !unknown_etcd::knows_cluster(cx)
        && let Some((_, epoch)) = unknown_etcd::later_epoch(cx, since)
    {
        outdated::remember(cx, epoch);
        // Guarantee S23: we were not the last primary after all.
        cx.memory.leading = Leading::default();
        return claim::not_allowed(
            cx,
            "another member became the leader before etcd lost its data",
        );
    }
    let answers: BTreeMap<MemberName, PeerAnswer> = round
        .answers()
        .iter()
        .filter(|(_, answer)| !unknown_etcd::promoted_by_hand(cx, sample, answer))
        .map(|(name, answer)| (name.clone(), answer.clone()))
        .collect();
    let verdict = election::stand(&Race {
        answers: &answers,
        ..race
    });
    settle(cx, since, verdict)
}

fn peers_to_ask(cx: &Context, race: &Race<'_>, sample: &SqlSample) -> peers::Whom {
    let mut whom = election::peers_to_ask(race);
    let owner = race.view.record.as_ref().map(|entry| &entry.record.owner);
    if owner == Some(&cx.settings.me) && cx.is_native() {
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
    if view.failover.is_some() && unknown_etcd::request(cx).is_none() {
        view.to_mut().failover = None;
    }
    if outdated::is_outdated(cx) {
        let view = view.to_mut();
        (view.sync, view.record) = (SyncRecord::default(), None);
    }
    view
}

fn settle(cx: &mut Context, since: MonoTime, verdict: Verdict) -> Reason {
    if verdict.is_yes() {
        claim::claim(cx);
        return Reason::Claim { verdict };
    }
    cx.wake_in(answers::ASK_AGAIN);
    let waited = cx.seen.now.since(requested_at(cx).max(since));
    let grace = match verdict {
        Verdict::PeerReplays { enough: true, .. } => Some(REPLAY_GRACE),
        Verdict::PeerInLeadersSite { .. } => Some(SITE_GRACE),
        Verdict::HigherPriority { .. } => {
            Some(PRIORITY_GRACE + cx.settings.cluster.primary_race_backoff)
        }
        _ => None,
    };
    if grace.is_some_and(|grace| cx.seen.now.since(since) >= grace) {
        claim::claim(cx);
        return Reason::Claim {
            verdict: Verdict::Best,
        };
    }
    match verdict {
        Verdict::SteppingDown { .. } if waited >= CANDIDATE_GRACE => {
            drop_request(
                cx,
                "no other member has taken the leader lock that this member released",
            );
        }
        Verdict::LeaveTo { candidate } => {
            let ours = cx
                .member(&candidate)
                .is_some_and(|m| m.capabilities.is_some());
            let cycle = cx.settings.cluster.timing.loop_wait();
            let grace = CANDIDATE_GRACE + if ours { Duration::ZERO } else { cycle };
            if waited >= grace {
                let why =
                    format!("{candidate} has not taken the leader lock that was released for it");
                drop_request(cx, &why);
            }
            return Reason::LeaveToCandidate { candidate };
        }
        _ => {}
    }
    cx.probe(Duration::from_millis(100));
    Reason::NotBest { verdict }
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
