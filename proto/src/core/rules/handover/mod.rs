//! The leader hands over: a planned switchover, or a failover asked for by hand.
//!
//! ```text
//! request ─▶ ask peers ─▶ choose, name the candidate in /failover ─▶ CHECKPOINT, stop fast
//!         ─▶ candidate has the end of WAL? ─yes─▶ release ─▶ rejoin
//!                                          └─no, in time─▶ start again in place, clear the request
//! ```
//!
//! The end of WAL is known as soon as the shutdown checkpoint is written. The archiver may go on for long after it, and
//! nobody waits for that. A request that cannot be begun soon is refused, with the reason; none is carried out later,
//! when nobody expects it.

mod admission;
mod kill;

pub use kill::after_kill;

use self::admission::{Admit, admissible, is_planned};
use super::context::Context;
use super::hold::{self, Gate};
use super::steps::{ask, release};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::tenure::Lock;
use crate::core::judge::transactions;
use crate::core::reason::{Reason, Trigger};
use crate::core::seen::{Handover, Job, Refusal, RunningJob, Sql, StopMode, StopReason, Task};
use crate::dcs::{FailoverRecord, PgRole, PlannedChange};
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::Lsn;
use std::time::Duration;

/// How long the stopped leader waits for the candidate to have everything, before it starts again
/// itself (L4: old primary back in 5 s).
const END_OF_WAL_LIMIT: Duration = Duration::from_secs(2);

/// The same while PostgreSQL still sends what is left.
const SEND_LIMIT: Duration = Duration::from_secs(5);

/// How long the stop of a switchover may take before the processes are ended.
const STOP_LIMIT_MIN: Duration = Duration::from_secs(5);

/// The same for a server that answers nobody, where no other limit is set: it may hang for ever.
const SILENT_STOP_LIMIT: Duration = Duration::from_secs(60);

/// Crash recovery is mostly over within this time, and then nothing is lost; what takes longer is handed over as it is.
const RECOVERY_GRACE: Duration = Duration::from_secs(3);

/// A standby that has not received within this time what was written before the request is behind, and not only busy.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(1500);

/// What could not be begun within this time is refused. Whoever asked over REST still waits for the answer then.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long an old leader waits, stopped, for its successor to appear.
const SUCCESSOR_GRACE: Duration = Duration::from_secs(3);

/// So long a stopped leader whose archiver still works leaves the free lock to others, before it ends the archiver and
/// stands for election itself.
const SUCCESSOR_LIMIT: Duration = Duration::from_secs(15);

/// Looks at `/failover`. `None`: nothing to do.
pub fn decide(cx: &mut Context) -> Option<Reason> {
    let Some(record) = cx.view().and_then(|v| v.failover.as_ref()) else {
        cx.memory.handover = None;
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
        Admit::Now => prepare(cx, record),
        Admit::Later => None,
        Admit::Clear(why) => Some(refuse(cx, record, why)),
    }
}

/// Takes the request out of etcd, and keeps the reason for whoever asked.
pub fn refuse(cx: &mut Context, record: &FailoverRecord, why: String) -> Reason {
    cx.memory.handover = None;
    cx.memory.leader_request.refused = Some(Refusal {
        request: record.modified,
        why: why.clone(),
    });
    cx.write(Task::Failover, transactions::clear_failover(record));
    Reason::HandoverRefused { why }
}

pub fn is_refused(cx: &Context, record: &FailoverRecord) -> bool {
    let refused = cx
        .memory
        .leader_request
        .refused
        .as_ref()
        .map(|refused| refused.request);
    refused == Some(record.modified)
}

/// Whatever keeps the leader from looking at a request for now: it does not wait for a better day.
pub fn refuse_what_waits(cx: &mut Context) {
    let Some(record) = cx.view().and_then(|view| view.failover.as_ref()) else {
        cx.memory.leader_request.seen = None;
        return;
    };
    let since = (cx.memory.leader_request).seen_since(record.modified, cx.seen.now);
    let begun = cx
        .memory
        .handover
        .as_ref()
        .is_some_and(|h| h.stop_ordered.is_some());
    let begun = begun || cx.memory.stepping_down.is_some();
    let begun = begun || cx.memory.hold.prepares(PlannedChange::Switchover);
    if !matches!(cx.lock, Lock::Mine(_)) || !cx.seen.dcs.confirmed || begun {
        return;
    }
    if is_refused(cx, record) {
        cx.write(Task::Failover, transactions::clear_failover(record));
    } else if record.scheduled_at.is_some() {
        // Its time has a limit of its own.
    } else if cx.seen.now.since(since) < PATIENCE {
        cx.wake(since + PATIENCE);
    } else {
        let why = match &cx.seen.job {
            Some(running) => format!("{} is in progress", running.job.label()),
            None => format!("it could not be begun within {} s", PATIENCE.as_secs()),
        };
        let reason = refuse(cx, record, why);
        cx.log(LogLevel::Warning, reason.to_string());
    }
}

/// Since when our PostgreSQL has been starting: where its WAL ends is not known before it is up.
fn recovering_since(cx: &Context) -> Option<MonoTime> {
    match (&cx.seen.job, &cx.seen.postgres.sql) {
        (Some(running), _) => {
            matches!(running.job, Job::StartPrimary { .. }).then_some(running.started)
        }
        (None, Sql::Rejecting | Sql::Refused) if cx.alive() => {
            Some(cx.memory.server.starting_since.unwrap_or(cx.seen.now))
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
        let chosen = cx.memory.handover.take().filter(|h| {
            // Naming the candidate changed the revision: the same operation goes on.
            h.candidate.is_some() && h.candidate == record.candidate
        });
        let since = chosen.map_or(now, |h| h.since);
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
        });
    }
}

fn prepare(cx: &mut Context, record: &FailoverRecord) -> Option<Reason> {
    cx.probe(Duration::from_millis(50));
    let now = cx.seen.now;
    remember(cx, record);
    let since = cx.memory.handover.as_ref().map_or(now, |h| h.since);
    let peers = ask::peers(cx);
    if peers.is_empty() {
        return Some(refuse(cx, record, "there is no other member".into()));
    }
    if !ask::asked_since(cx, peers, since, Duration::from_secs(1)) {
        cx.wake_in(Duration::from_millis(50));
        return Some(Reason::HandoverPreparing {
            what: "asking the other members".into(),
        });
    }
    let request = ask::Request {
        switchover: record.is_switchover(),
        candidate: record.candidate.clone(),
        written: cx.memory.handover.as_ref().map_or(Lsn::NONE, |h| h.written),
    };
    let candidate = match ask::successor(cx, &request) {
        Ok(candidate) => candidate,
        Err(nobody) if nobody.may_catch_up() && now.since(since) < CATCH_UP_LIMIT => {
            let again = now - ask::ASK_LIMIT;
            let _ = ask::asked_since(cx, ask::peers(cx), again, ask::ASK_LIMIT);
            cx.wake_in(Duration::from_millis(50));
            return Some(Reason::HandoverPreparing {
                what: "waiting until a member has caught up".into(),
            });
        }
        Err(nobody) => return Some(refuse(cx, record, nobody.refusal())),
    };
    // The schedule is dropped, so that the request is due for every member, whatever its clock shows.
    if record.candidate.as_ref() != Some(&candidate) || record.scheduled_at.is_some() {
        if let Some(handover) = &mut cx.memory.handover {
            handover.candidate = Some(candidate.clone());
        }
        cx.write(
            Task::Failover,
            transactions::name_candidate(record, &candidate),
        );
        return Some(Reason::HandoverPreparing {
            what: format!("naming {candidate} as the candidate"),
        });
    }
    Some(hold_and_stop(cx, record, &candidate))
}

/// Only a switchover holds the clients first.
fn hold_and_stop(cx: &mut Context, record: &FailoverRecord, candidate: &MemberName) -> Reason {
    if !is_planned(cx, record) || cx.seen.job.is_some() {
        return stop(cx, record, candidate, false);
    }
    match hold::before(cx, PlannedChange::Switchover, record.now) {
        Gate::Open { checkpointed } => stop(cx, record, candidate, checkpointed),
        Gate::Wait(what) => Reason::HandoverPreparing { what: what.into() },
        Gate::Refused(why) => refuse(cx, record, why),
    }
}

fn stop(
    cx: &mut Context,
    record: &FailoverRecord,
    candidate: &MemberName,
    checkpointed: bool,
) -> Reason {
    if let Some(running) = &cx.seen.job {
        // Only the start of a primary that recovers is looked at here. Its end is not waited for any more.
        if !running.cancelled {
            cx.push(Action::Cancel(running.id));
        }
        if let Some(handover) = &mut cx.memory.handover {
            handover.recovering = true;
        }
        return Reason::HandoverPreparing {
            what: "its recovery takes long and is ended".into(),
        };
    }
    // It may be too busy with its recovery to say so.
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
            "PostgreSQL has not recovered from its crash: what {candidate} had not received is lost"
        );
        cx.log(LogLevel::Warning, text);
    }
    cx.memory.rejoin.doubt();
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
        checkpoint_first: answers && why == StopReason::Switchover && !checkpointed,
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

/// A stop for a hand-over has written the end of its WAL; what is left of PostgreSQL archives and sends.
pub fn during_stop(cx: &mut Context, running: &RunningJob) -> Option<Reason> {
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

/// The lock was let go, and nobody takes it while our archiver works: we may be the only one left.
fn nobody_comes(cx: &mut Context, running: &RunningJob) -> Option<Reason> {
    if cx.lock != Lock::Free || running.cancelled || cx.paused() {
        return None;
    }
    let since = *cx.memory.race.free_since.get_or_insert(cx.seen.now);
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

/// A stop that is given up leaves a server that only archives and sends: it is ended, so that it can be started again.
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

/// PostgreSQL is down, and the lock is ours. One that crashed before we stopped it recovers first, and the request can
/// wait.
pub fn after_stop_or_crash(cx: &mut Context) -> Option<Reason> {
    let stopped = |handover: &Handover| handover.stop_ordered.is_some();
    if cx.memory.handover.as_ref().is_some_and(stopped) {
        return Some(after_stop(cx));
    }
    cx.memory.handover = None;
    None
}

/// The lock was let go, and the candidate has a moment to take it before we spend time on a start without a leader.
pub fn waits_for_successor(cx: &mut Context) -> Option<Reason> {
    cx.memory.handover.as_ref()?;
    let since = *cx.memory.race.free_since.get_or_insert(cx.seen.now);
    if cx.seen.now.since(since) < SUCCESSOR_GRACE {
        cx.wake_in(Duration::from_millis(200));
        return Some(Reason::WaitSuccessor);
    }
    cx.memory.handover = None;
    None
}

/// PostgreSQL has stopped for a hand-over, or does nothing more than to archive, and the lock is still ours.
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
        // A standby's stop has no end of WAL, and what it has, its remote primary has. Where that
        // of a server ends which did not recover, nobody knows: the candidate was compared with
        // what was last told.
        return release::begin(cx, None, Reason::Releasing);
    }
    let (Some((_, end)), Some(ended)) = (handover.shutdown, handover.ended_at) else {
        // It did not stop in order. A switchover must lose nothing, so the server recovers first.
        return match handover.switchover {
            true => back(cx, &candidate),
            false => kill::begin(cx),
        };
    };
    if handover.given_up {
        return back(cx, &candidate);
    }
    let answer = cx
        .seen
        .peers
        .get(&candidate)
        .filter(|a| a.asked_at >= ended);
    if answer
        .and_then(|a| a.status.as_ref())
        .is_some_and(|status| status.position >= end)
    {
        // Everything is there: nothing acknowledged can be lost by letting go.
        return release::begin(cx, handover.shutdown, Reason::Releasing);
    }
    let limit = match cx.seen.job {
        Some(_) => SEND_LIMIT,
        None => END_OF_WAL_LIMIT,
    };
    if cx.seen.now.since(ended) >= limit {
        return back(cx, &candidate);
    }
    let again = answer.map_or(cx.seen.now, |answer| answer.asked_at + ask::ASK_EVERY);
    if cx.seen.now >= again
        && cx.may(Task::Peers)
        && let Some(url) = cx.member(&candidate).and_then(|m| m.api_url.clone())
    {
        let peers = [(candidate.clone(), url)].into();
        cx.push(Action::AskPeers {
            peers,
            limit: ask::ASK_LIMIT,
        });
    }
    cx.wake(if cx.seen.now < again {
        again
    } else {
        cx.seen.now + ask::ASK_EVERY
    });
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
        cx.memory.leader_request.refused = Some(Refusal {
            request: record.modified,
            why: reason.to_string(),
        });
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
        cx.memory.role = Some(PgRole::Primary);
    }
    cx.wake_in(Duration::from_millis(1));
    reason
}
