//! The leader hands over: a planned switchover, or a failover asked for by hand.
//!
//! ```text
//! request ─▶ ask peers ─▶ choose, name the candidate in /failover ─▶ prepare, stop fast
//!         ─▶ candidate has the end of WAL? ─yes─▶ release ─▶ rejoin
//!                                          └─no, in time─▶ start again in place, clear the request
//! ```
//!
//! The end of WAL is known as soon as the shutdown checkpoint is written. The handover does not wait for the archiver,
//! which may run much longer. A request that cannot be started soon is refused with the reason, so that it never runs
//! unexpectedly later.

mod admission;
mod catch_up;
mod checkpoint;
mod choice;
mod damage;
mod kill;
mod logical_slots;
mod neighbour;
mod stream;

pub use checkpoint::is_running as runs_checkpoint;
pub use kill::{after_kill, is_ordered as kills};

use self::admission::{Admit, admissible, is_planned};
use self::stream::Stream;
use super::context::Context;
use super::hold::Gate;
use super::preparation::{self, Budget, PlannedStop};
use super::steps::{peers, release, successor};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::election;
use crate::core::judge::tenure::Lock;
use crate::core::judge::transactions;
use crate::core::reason::{Reason, Trigger};
use crate::core::seen::{
    FailoverCheckpoint, Handover, Job, RunningJob, Sql, StopMode, StopReason, Task,
};
use crate::dcs::{FailoverRecord, PlannedChange};
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use std::time::Duration;

/// How long the stopped leader waits for the candidate to receive all WAL, before it starts again
/// itself (guarantee L4: old primary back in 5 s).
const END_OF_WAL_LIMIT: Duration = Duration::from_secs(2);

/// Replaces [`END_OF_WAL_LIMIT`] while PostgreSQL is still sending the remaining WAL.
const SEND_LIMIT: Duration = Duration::from_secs(5);

/// The minimum time that the stop of a switchover gets before the processes are terminated.
const STOP_LIMIT_MIN: Duration = Duration::from_secs(5);

/// The stop timeout for an unresponsive server if `primary_stop_timeout` is not set, since it could hang forever.
const SILENT_STOP_LIMIT: Duration = Duration::from_secs(60);

/// How long a handover waits for crash recovery, after which no commit is lost. A longer recovery is abandoned.
const RECOVERY_GRACE: Duration = Duration::from_secs(3);

/// A request that cannot be started within this time is refused, while the REST caller is still waiting.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long the old leader keeps PostgreSQL stopped while it waits for its successor to take the
/// lock.
const SUCCESSOR_GRACE: Duration = Duration::from_secs(3);

/// How long a stopped leader that is still archiving leaves the free lock to others. Then it terminates the archiver
/// and joins the election.
const SUCCESSOR_LIMIT: Duration = Duration::from_secs(15);

/// Processes the request in `/failover`. Returns `None` if there is nothing to do.
pub fn decide(cx: &mut Context) -> Option<Reason> {
    let Some(record) = cx.view().and_then(|v| v.failover.as_ref()) else {
        if let Some(handover) = cx
            .memory
            .handover
            .take()
            .filter(|handover| handover.stop_ordered.is_none())
        {
            let why = String::from("the request was cancelled");
            cx.log(LogLevel::Info, format!("not handing over: {why}"));
            cx.memory.leader_request.refuse(handover.request, why);
        }
        return None;
    };
    if !cx.seen.dcs.confirmed || is_refused(cx, record) {
        return None;
    }
    if let Some(since) = recovering_since(cx).filter(|_| cx.memory.handover.is_none())
        && cx.seen.now.since(since) < RECOVERY_GRACE
    {
        cx.wake(since + RECOVERY_GRACE);
        return None;
    }
    match admissible(cx, record) {
        Admit::Now => choose_and_stop(cx, record),
        Admit::Later => None,
        Admit::Clear(why) => Some(refuse(cx, record, why)),
    }
}

/// Whether a request waits for a standby that lags, or is not connected or synchronous yet.
pub fn awaits_catch_up(cx: &Context) -> bool {
    catch_up::is_awaited(cx) || stream::is_awaited(cx) || neighbour::awaited(cx).is_some()
}

/// The candidate of a switchover that has begun.
pub fn switchover_candidate(cx: &Context) -> Option<MemberName> {
    let switchover = cx.memory.handover.as_ref().filter(|it| it.switchover)?;
    switchover.candidate.clone()
}

/// Forgets the handover, because the lock is released for another cause.
pub fn abandon(cx: &mut Context) {
    cx.memory.handover = None;
}

/// Notes when the handover's stop job has ended, and the end of WAL if the shutdown was clean.
pub fn note_stop(cx: &mut Context, shutdown: Option<(Timeline, Lsn)>, at: MonoTime) {
    if let Some(handover) = &mut cx.memory.handover {
        (handover.shutdown, handover.ended_at) = (shutdown, Some(at));
    }
}

/// Removes the request from etcd, and keeps the reason for the caller.
pub fn refuse(cx: &mut Context, record: &FailoverRecord, why: String) -> Reason {
    cx.memory.handover = None;
    cx.memory
        .leader_request
        .refuse(record.modified, why.clone());
    cx.write(Task::Failover, transactions::clear_failover(record));
    Reason::HandoverRefused { why }
}

pub fn is_refused(cx: &Context, record: &FailoverRecord) -> bool {
    let refused = cx
        .memory
        .leader_request
        .refused()
        .map(|refused| refused.request);
    refused == Some(record.modified)
}

/// Refuses a request that the leader could not start within [`PATIENCE`], for whatever reason.
pub fn refuse_what_waits(cx: &mut Context) {
    let Some(record) = cx.view().and_then(|view| view.failover.as_ref()) else {
        cx.memory.leader_request.gone();
        return;
    };
    let seen = (cx.memory.leader_request).seen_since(record.modified, cx.seen.now);
    // The checkpoint before a failover does not count.
    let since = match &cx.memory.handover {
        Some(handover) if !record.is_switchover() => seen.max(handover.since),
        _ => seen,
    };
    let begun = cx
        .memory
        .handover
        .as_ref()
        .is_some_and(|h| h.stop_ordered.is_some());
    let begun = begun || cx.memory.stepping_down.is_some() || awaits_catch_up(cx);
    let begun = begun || cx.memory.prepares(PlannedChange::Switchover) || runs_checkpoint(cx);
    if !matches!(cx.lock, Lock::Mine(_)) || !cx.seen.dcs.confirmed || begun {
        return;
    }
    if is_refused(cx, record) {
        cx.write(Task::Failover, transactions::clear_failover(record));
    } else if record.scheduled_at.is_some() {
        // A scheduled request has its own limit for lateness.
    } else if cx.seen.now.since(since) < PATIENCE {
        cx.wake(since + PATIENCE);
    } else {
        let why = match &cx.seen.job {
            Some(running) => format!("{} is in progress", running.job.label()),
            None => format!("it could not start within {} s", PATIENCE.as_secs()),
        };
        let reason = refuse(cx, record, why);
        cx.log(LogLevel::Warning, reason.to_string());
    }
}

/// Since when our PostgreSQL has been starting: where its WAL ends is not known before it is up.
fn recovering_since(cx: &Context) -> Option<MonoTime> {
    match (&cx.seen.job, &cx.seen.postgres.sql) {
        (Some(running), _) => running.job.is_start().then_some(running.started),
        (None, Sql::Rejecting | Sql::Refused) if cx.alive() => {
            Some(cx.memory.server.starting_since().unwrap_or(cx.seen.now))
        }
        _ => None,
    }
}

fn remember(cx: &mut Context, record: &FailoverRecord) {
    let now = cx.seen.now;
    let fresh = cx
        .memory
        .handover
        .as_ref()
        .is_none_or(|h| h.request != record.modified);
    if fresh {
        // An operator who repeats a request, or interrupts other work, has waited already.
        let is_first = cx.memory.handover.is_none() && cx.memory.preparation.is_none();
        let wants_checkpoint = is_first && !record.is_switchover() && !record.now;
        if runs_checkpoint(cx) {
            abandon(cx);
        }
        let chosen = cx.memory.handover.take().filter(|h| {
            // Writing the candidate to `/failover` changed its revision, but it is still the same request.
            h.candidate.is_some() && h.candidate == record.candidate
        });
        if chosen.is_none() || !record.is_switchover() {
            preparation::forget_switchover(cx);
        }
        let (since, may_choose_again) = chosen.map_or((now, record.candidate.is_none()), |h| {
            (h.since, h.may_choose_again)
        });
        cx.memory.handover = Some(Handover {
            request: record.modified,
            switchover: is_planned(cx, record),
            candidate: record.candidate.clone(),
            since,
            written: cx.sample().map_or(Lsn::NONE, |s| s.flush_lsn),
            stop_ordered: None,
            shutdown: None,
            ended_at: None,
            recovering: false,
            given_up: false,
            killed: false,
            backlog: None,
            no_stream_since: None,
            checkpoint: wants_checkpoint.then_some(FailoverCheckpoint::Due),
            may_choose_again,
        });
    }
}

fn choose_and_stop(cx: &mut Context, record: &FailoverRecord) -> Option<Reason> {
    let now = cx.seen.now;
    remember(cx, record);
    // Under load a candidate may lag or respond late for a moment, so it is judged again only at the end.
    if preparation::is_working(cx, PlannedChange::Switchover)
        && is_planned(cx, record)
        && cx.seen.job.is_none()
        && let Some(candidate) = &record.candidate
        && damage::refusal(cx, record, candidate).is_none()
    {
        choice::note_position(cx);
        return Some(prepare_and_stop(cx, record, candidate));
    }
    if let Some(reason) = choice::again(cx, record) {
        return Some(reason);
    }
    cx.probe(Duration::from_millis(50));
    if let Some(candidate) = neighbour::awaited(cx) {
        let what = format!("waiting until {candidate} is a synchronous standby");
        cx.wake_in(Duration::from_millis(50));
        return Some(Reason::HandoverPreparing { what });
    }
    let since = cx.memory.handover.as_ref().map_or(now, |h| h.since);
    let others = peers::present(cx);
    if others.is_empty() {
        return Some(refuse(cx, record, "there is no other member".into()));
    }
    let Some(round) = peers::once(cx, &others, since) else {
        return Some(asking());
    };
    let request = successor::Request {
        switchover: record.is_switchover(),
        candidate: record.candidate.clone(),
        site: record.site.clone(),
        written: cx.memory.handover.as_ref().map_or(Lsn::NONE, |h| h.written),
    };
    let chosen = successor::for_request(cx, &round, &request);
    let catches_up = catch_up::waits(
        cx,
        chosen.as_ref().err().and_then(|nobody| nobody.least_lag()),
    );
    let candidate = match chosen {
        Ok(candidate) => candidate,
        Err(_) if catches_up => {
            peers::poll(cx, &others, peers::FIRST_RESULTS);
            cx.wake_in(Duration::from_millis(50));
            return Some(Reason::HandoverPreparing {
                what: "waiting until a member has caught up".into(),
            });
        }
        Err(_) if peers::is_response_due(cx, &others, since) => return Some(asking()),
        Err(nobody) => return Some(refuse(cx, record, nobody.refusal())),
    };
    match stream::of_candidate(cx, record, (&round, &request), candidate) {
        Stream::Ready(candidate) => Some(without_harm(cx, record, (&round, &request), candidate)),
        Stream::Awaited(what) => Some(Reason::HandoverPreparing { what }),
        Stream::Missing(why) => Some(refuse(cx, record, why)),
    }
}

fn asking() -> Reason {
    Reason::HandoverPreparing {
        what: "checking which members can take over".into(),
    }
}

/// Continues with a candidate that has the logical slots, and no damaged pages.
fn without_harm(
    cx: &mut Context,
    record: &FailoverRecord,
    (round, request): (&peers::Round, &successor::Request),
    chosen: MemberName,
) -> Reason {
    let keeper = logical_slots::keeper(cx, record, (round, request), chosen);
    match keeper.and_then(|keeper| damage::sound(cx, record, (round, request), keeper)) {
        Ok(candidate) => with_voters(cx, record, round, &candidate),
        Err(_) if record.candidate.is_none() && !round.is_complete() => asking(),
        Err(why) => refuse(cx, record, why),
    }
}

/// Continues with this candidate, unless a switchover would leave it without enough voters.
fn with_voters(
    cx: &mut Context,
    record: &FailoverRecord,
    round: &peers::Round,
    candidate: &MemberName,
) -> Reason {
    let lacking = cx
        .view()
        .filter(|_| record.is_switchover())
        .and_then(|view| election::lacks_voters(view, &cx.settings.cluster, round.answers()));
    match lacking {
        Some(_) if !round.is_complete() => asking(),
        Some(why) => refuse(cx, record, why),
        None => announce_and_stop(cx, record, candidate),
    }
}

/// Names the candidate in `/failover`, and stops the primary when the candidate is ready.
fn announce_and_stop(cx: &mut Context, record: &FailoverRecord, candidate: &MemberName) -> Reason {
    // The schedule is dropped, so that the request is due for every member, whatever its clock shows.
    if record.candidate.as_ref() != Some(candidate) || record.scheduled_at.is_some() {
        // An earlier write may still arrive. If we had forgotten its candidate, that would count as the operator's
        // choice, which is never reviewed.
        let candidate = match &mut cx.memory.handover {
            Some(handover) => handover.candidate.get_or_insert(candidate.clone()).clone(),
            None => candidate.clone(),
        };
        cx.write(
            Task::Failover,
            transactions::name_candidate(record, &candidate),
        );
        return Reason::HandoverPreparing {
            what: format!("writing {candidate} to /failover as the candidate"),
        };
    }
    prepare_and_stop(cx, record, candidate)
}

/// Stops the primary. A switchover is prepared first; a failover gets only a checkpoint.
fn prepare_and_stop(cx: &mut Context, record: &FailoverRecord, candidate: &MemberName) -> Reason {
    if checkpoint::is_awaited(cx) {
        return Reason::HandoverPreparing {
            what: "running a checkpoint".into(),
        };
    }
    if !is_planned(cx, record) || cx.seen.job.is_some() {
        return stop(cx, record, candidate);
    }
    let planned = PlannedStop {
        change: PlannedChange::Switchover,
        successors: std::slice::from_ref(candidate),
        now: record.now,
        budget: Budget::of_request(record.wait),
    };
    match preparation::before(cx, &planned) {
        Gate::Open => stop(cx, record, candidate),
        Gate::Wait(what) => Reason::HandoverPreparing { what },
        Gate::Refused(why) => refuse(cx, record, why),
    }
}

fn stop(cx: &mut Context, record: &FailoverRecord, candidate: &MemberName) -> Reason {
    if let Some(running) = &cx.seen.job {
        // A start or a restart may never end, so stop waiting for it.
        if !running.cancelled {
            cx.push(Action::Cancel(running.id));
        }
        if let Some(handover) = &mut cx.memory.handover {
            handover.recovering = true;
        }
        return Reason::HandoverPreparing {
            what: match running.job.is_start() {
                true => "its crash recovery takes too long and is aborted".into(),
                false => format!("{} is interrupted", running.job.label()),
            },
        };
    }
    // A server in crash recovery may be too busy to report that it is starting up.
    let recovered = cx.memory.handover.as_ref().is_none_or(|h| !h.recovering);
    let recovering = cx.sample().is_none() && (!recovered || recovering_since(cx).is_some());
    if let Some(handover) = &mut cx.memory.handover {
        handover.candidate = Some(candidate.clone());
        handover.stop_ordered = Some(cx.seen.now);
        handover.recovering = recovering;
    }
    let synchronous = cx.view().is_some_and(|v| v.sync.lists(candidate));
    if recovering && !synchronous {
        let text = format!(
            "PostgreSQL has not recovered from its crash: commits that {candidate} had not received are lost"
        );
        cx.log(LogLevel::Warning, text);
    }
    let why = if is_planned(cx, record) {
        StopReason::Switchover
    } else {
        StopReason::ManualFailover
    };
    let answers = cx.sample().is_some();
    let configured = cx.settings.cluster.primary_stop_timeout;
    let limit = (!configured.is_zero()).then_some(configured.max(STOP_LIMIT_MIN));
    cx.start(Job::Stop {
        mode: match recovering {
            true => StopMode::Immediate,
            false => StopMode::Fast,
        },
        // A standby leader has no preparation.
        checkpoint_first: why == StopReason::Switchover
            && cx.sample().is_some_and(|sample| sample.in_recovery),
        timeout: limit.or((!answers).then_some(SILENT_STOP_LIMIT)),
        why,
    });
    Reason::HandoverStop {
        candidate: candidate.to_string(),
        trigger: match why == StopReason::ManualFailover && cx.has_stalled_too_long() {
            true => Trigger::Automatic,
            false => Trigger::Manual,
        },
    }
}

/// Continues a handover while the stop job runs. After the shutdown checkpoint, PostgreSQL only archives and sends WAL.
pub fn during_stop(cx: &mut Context, running: &RunningJob) -> Option<Reason> {
    if cx.request().is_some_and(|request| !request.is_switchover())
        && let Some(handover) = &mut cx.memory.handover
    {
        // An operator has given up waiting for the stop of the switchover.
        handover.switchover = false;
    }
    let Some(end) = running.ended.filter(|_| !kill::is_ordered(cx)) else {
        return kill::during_stop(cx);
    };
    if !matches!(cx.lock, Lock::Mine(_)) {
        return nobody_comes(cx, running);
    }
    let now = cx.seen.now;
    let handover = cx.memory.handover.as_mut()?;
    handover.shutdown = Some(end);
    handover.ended_at.get_or_insert(now);
    (!handover.given_up).then(|| after_stop(cx))
}

/// Gives the handover up if no member takes the released lock while our archiver runs: we may be the only member left.
fn nobody_comes(cx: &mut Context, running: &RunningJob) -> Option<Reason> {
    if cx.lock != Lock::Free || running.cancelled || cx.paused() {
        return None;
    }
    let since = cx.memory.race.begin(cx.seen.now);
    if cx.seen.now.since(since) < SUCCESSOR_LIMIT {
        cx.wake(since + SUCCESSOR_LIMIT);
        return Some(Reason::WaitSuccessor);
    }
    cx.memory.handover.as_mut()?.given_up = true;
    cx.push(Action::Cancel(running.id));
    Some(Reason::JobCancelled {
        job: running.job.label(),
        why: "nobody has taken the leader lock".into(),
    })
}

/// After an abandoned handover, terminates the remaining archiver and WAL senders, so that PostgreSQL can start again.
pub fn end_the_rest(cx: &mut Context) -> Option<Reason> {
    let given_up = cx.memory.handover.as_ref().filter(|h| h.given_up)?;
    if cx.sample().is_some() {
        return None;
    }
    let why = match given_up.switchover {
        true => StopReason::Switchover,
        false => StopReason::ManualFailover,
    };
    let candidate = given_up.candidate.clone();
    cx.start(Job::Stop {
        mode: StopMode::Immediate,
        checkpoint_first: false,
        timeout: Some(STOP_LIMIT_MIN),
        why,
    });
    Some(Reason::HandoverBack {
        candidate: candidate.map_or_else(String::new, |name| name.to_string()),
    })
}

/// Continues a handover when PostgreSQL is down and we hold the lock. If the server crashed before
/// we stopped it, it recovers first, and the request waits.
pub fn after_stop_or_crash(cx: &mut Context) -> Option<Reason> {
    let stopped = |handover: &Handover| handover.stop_ordered.is_some();
    if cx.memory.handover.as_ref().is_some_and(stopped) {
        return Some(after_stop(cx));
    }
    cx.memory.handover = None;
    None
}

/// After the release, gives the candidate time to take the lock before we start PostgreSQL without a leader.
pub fn waits_for_successor(cx: &mut Context) -> Option<Reason> {
    cx.memory.handover.as_ref()?;
    let since = cx.memory.race.begin(cx.seen.now);
    if cx.seen.now.since(since) < SUCCESSOR_GRACE {
        cx.wake_in(Duration::from_millis(200));
        return Some(Reason::WaitSuccessor);
    }
    cx.memory.handover = None;
    None
}

/// Continues a handover while we still hold the lock, and PostgreSQL has stopped or only archives WAL.
fn after_stop(cx: &mut Context) -> Reason {
    let Some(handover) = cx.memory.handover.clone() else {
        return Reason::Releasing;
    };
    let Some(candidate) = handover.candidate.clone() else {
        return Reason::Releasing;
    };
    if cx.settings.cluster.standby_cluster.is_some()
        || (handover.recovering && handover.switchover && handover.shutdown.is_none())
    {
        // A standby leader has no end of WAL, and the remote primary has all its data. After an unfinished recovery the
        // end of WAL is unknown; the candidate was compared with the last published position.
        return release::begin(cx, None, Reason::Releasing);
    }
    let (Some((_, end)), Some(ended)) = (handover.shutdown, handover.ended_at) else {
        // PostgreSQL did not shut down cleanly. A switchover must lose nothing, so the server recovers first.
        return match handover.switchover {
            true => back(cx, &candidate),
            false => kill::begin(cx),
        };
    };
    let cancelled = handover.switchover && cx.view().is_some_and(|view| view.failover.is_none());
    if handover.given_up || cancelled {
        return back(cx, &candidate);
    }
    if peers::received_from(cx, &candidate, ended)
        .and_then(|a| a.status.as_ref())
        .is_some_and(|status| status.position >= end)
    {
        // The candidate has all WAL, so the release cannot lose an acknowledged commit.
        return release::begin(cx, handover.shutdown, Reason::Releasing);
    }
    let limit = match cx.seen.job {
        Some(_) => SEND_LIMIT,
        None => END_OF_WAL_LIMIT,
    };
    if cx.seen.now.since(ended) >= limit {
        if handover.switchover || !handover.recovering {
            return back(cx, &candidate);
        }
        // Guarantee L15: a start that was interrupted for a failover may hang again.
        let text = format!("{candidate} lacks the last WAL: the failover may lose commits");
        cx.log(LogLevel::Warning, text);
        return kill::begin(cx);
    }
    let whom = peers::only(&candidate);
    if peers::once(cx, &whom, ended).is_some() {
        peers::poll(cx, &whom, successor::ASK_EVERY);
    }
    cx.wake(ended + limit);
    Reason::HandoverWait {
        candidate: candidate.to_string(),
        lsn: end,
    }
}

fn back(cx: &mut Context, candidate: &MemberName) -> Reason {
    let reason = Reason::HandoverBack {
        candidate: candidate.to_string(),
    };
    if let Some(record) = cx.view().and_then(|v| v.failover.as_ref()) {
        cx.memory
            .leader_request
            .refuse(record.modified, reason.to_string());
        cx.write(Task::Failover, transactions::clear_failover(record));
    }
    if let Some(running) = &cx.seen.job {
        if let Some(handover) = &mut cx.memory.handover {
            handover.given_up = true;
        }
        cx.push(Action::Cancel(running.id));
        return reason;
    }
    cx.memory.handover = None;
    if cx.settings.cluster.standby_cluster.is_none() {
        cx.memory.role.become_primary();
    }
    cx.wake_in(Duration::from_millis(1));
    reason
}
