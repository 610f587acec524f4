//! An operator's requests to restart or reinitialize this member. They are carried out now or refused with the reason,
//! so that none runs unexpectedly later. For scheduled restarts, see [`requested_restart`].

use super::context::Context;
use super::hold::Gate;
use super::preparation::{self, Budget, PlannedStop};
use super::steps::{configure, standing, upstream};
use crate::core::decision::{Action, LogLevel, OperatorRequest, RequestOutcome};
use crate::core::judge::tenure::Lock;
use crate::core::reason::Reason;
use crate::core::rules::steps::upstream::Source;
use crate::core::seen::{Asked, Job, RunningJob};
use crate::dcs::PlannedChange;
use crate::ids::{JobId, MemberName};
use std::time::Duration;

/// How long a request may be blocked, for example by a job that is being cancelled or by an unknown address.
const PATIENCE: Duration = Duration::from_secs(5);

/// As [`PATIENCE`], for a stopped primary in pause. It queries the other members, and takes the lock from an etcd that
/// may be slow.
const PATIENCE_FOR_THE_LOCK: Duration = Duration::from_secs(10);

fn patience(cx: &Context) -> Duration {
    match cx.paused() && cx.is_down() && !cx.seen.postgres.signal_file {
        true => PATIENCE_FOR_THE_LOCK,
        false => PATIENCE,
    }
}

/// Records new requests and forgets completed ones.
pub fn take_note(cx: &mut Context) {
    let requests = &cx.seen.requests;
    let restart = requests.restart.as_ref().map(|request| request.id);
    let copy = requests.reinitialize.as_ref().map(|request| request.id);
    cx.memory.requests.observe(restart, copy, cx.seen.now);
}

/// Whether the request is too old to start. The agent may have stalled since it arrived.
fn is_late(cx: &Context, asked: Option<Asked>) -> bool {
    asked.is_some_and(|asked| cx.seen.now.since(asked.since) >= patience(cx))
}

/// Restarts or reinitializes an unresponsive server without waiting for it: these requests are the
/// remedy for a start that hangs, on a dead archive for example. A server that may write without
/// the lock is stopped first (guarantee S2).
pub fn of_a_silent_server(cx: &mut Context) -> Option<Reason> {
    let leads = matches!(cx.lock, Lock::Mine(_)) && cx.seen.guardian.armed.is_some();
    if cx.may_write() && !leads {
        return None;
    }
    if let Some(reason) = requested_restart(cx) {
        return Some(reason);
    }
    match cx.lock.clone() {
        Lock::Other(leader) => requested_reinit(cx, &leader),
        _ => None,
    }
}

/// Whether to cancel the start of a standby because a restart was requested after it began. A start that began after
/// the request counts as the restart.
pub fn replace(cx: &mut Context, running: &RunningJob) -> bool {
    matches!(running.job, Job::StartStandby { .. })
        && cx
            .memory
            .requests
            .standby_starts(running.id, running.started)
}

/// Responds to a restart request when the start job that served it has ended in any way.
pub fn answer_start(cx: &mut Context, id: JobId, up: bool) {
    let asked = cx
        .memory
        .requests
        .restart()
        .filter(|asked| asked.start == Some(id));
    let outcome = match up {
        true => RequestOutcome::Done,
        false => RequestOutcome::Failed("restart failed".into()),
    };
    if let Some(asked) = asked {
        done(cx, OperatorRequest::Restart(asked.id), outcome);
    }
}

/// Refuses requests that could not be started in time. `reason` is what blocked them.
pub fn refuse_what_waits(cx: &mut Context, reason: &Reason) {
    let begun = cx.actions.iter().any(|action| {
        matches!(
            action,
            Action::Start(
                Job::Restart {
                    request: Some(_),
                    ..
                } | Job::Reinitialize {
                    request: Some(_),
                    ..
                }
            )
        )
    });
    let running = cx.seen.job.as_ref().map(|running| &running.job);
    let restarts = matches!(
        running,
        Some(Job::Restart {
            request: Some(_),
            ..
        })
    );
    let restarts = restarts || is_preparing(cx);
    let copies = matches!(
        running,
        Some(Job::Reinitialize {
            request: Some(_),
            ..
        })
    );
    let restart = cx
        .memory
        .requests
        .restart()
        .filter(|a| a.start.is_none() && !restarts);
    let copy = cx.memory.requests.copy().filter(|_| !copies);
    let waiting = [
        restart.map(|asked| (OperatorRequest::Restart(asked.id), asked)),
        copy.map(|asked| (OperatorRequest::Reinitialize(asked.id), asked)),
    ];
    for (request, asked) in waiting.into_iter().flatten().filter(|_| !begun) {
        if cx.seen.now.since(asked.since) < patience(cx) {
            cx.wake(asked.since + patience(cx));
            continue;
        }
        let what = match request {
            OperatorRequest::Reinitialize(_) => "reinitialize",
            OperatorRequest::Restart(_) | OperatorRequest::ScheduledRestart => "restart",
        };
        let why = format!("{what} is not possible now: {reason}");
        cx.log(LogLevel::Warning, why.clone());
        done(cx, request, RequestOutcome::Refused(why));
    }
}

/// Responds to a restart request that will not be carried out.
pub fn refuse_restart(cx: &mut Context, id: u64, why: String) {
    done(
        cx,
        OperatorRequest::Restart(id),
        RequestOutcome::Refused(why),
    );
}

fn done(cx: &mut Context, request: OperatorRequest, outcome: RequestOutcome) {
    match request {
        OperatorRequest::Restart(id) => cx.memory.requests.restart_answered(id),
        OperatorRequest::Reinitialize(id) => cx.memory.requests.copy_answered(id),
        OperatorRequest::ScheduledRestart => {}
    }
    cx.push(Action::Answer { request, outcome });
}

/// A restart that is being prepared counts as begun, however long its checkpoints take.
fn is_preparing(cx: &Context) -> bool {
    cx.memory.prepares(PlannedChange::Restart)
}

/// Whether the restart may begin, or why it is refused; `None` while it is being prepared.
fn prepared(cx: &mut Context, now: bool, budget: Budget) -> Option<Result<(), String>> {
    let planned = PlannedStop {
        change: PlannedChange::Restart,
        successors: &[],
        now,
        budget,
    };
    match preparation::before(cx, &planned) {
        Gate::Open => Some(Ok(())),
        Gate::Wait(_) => None,
        Gate::Refused(why) => {
            cx.log(LogLevel::Warning, format!("not restarting: {why}"));
            Some(Err(why))
        }
    }
}

/// Carries out the restart that is asked for or due, if there is one.
pub fn requested_restart(cx: &mut Context) -> Option<Reason> {
    let requested =
        cx.memory.requests.restart().is_some() || cx.seen.requests.scheduled_restart.is_some();
    if requested && !configure::before_restart(cx) {
        return None;
    }
    let request = match cx.seen.requests.restart.clone() {
        Some(request) if cx.memory.requests.is_restart_done(request.id) => return None,
        Some(_) if is_late(cx, cx.memory.requests.restart()) && !is_preparing(cx) => return None,
        Some(request) => {
            if let Err(why) = prepared(cx, request.now, Budget::of_request(request.wait))? {
                refuse_restart(cx, request.id, why);
                return None;
            }
            (request.timeout, Some(request.id))
        }
        None => (scheduled_restart(cx)?, None),
    };
    let (timeout, id) = request;
    let timeout = timeout.map_or(
        cx.settings.cluster.primary_start_timeout,
        Duration::from_secs,
    );
    upstream::restart(cx, Source::Unchanged, timeout, id);
    Some(Reason::RequestedRestart)
}

/// Returns `Some` with the timeout if a scheduled restart is due and its conditions hold. The restart is dropped if it
/// is too late, or if PostgreSQL was restarted meanwhile. It never runs during a pause.
fn scheduled_restart(cx: &mut Context) -> Option<Option<u64>> {
    let restart = cx.seen.requests.scheduled_restart.clone()?;
    if cx.paused() {
        return None;
    }
    let left = cx.seen.wall.millis_until(restart.at);
    if left > 0 {
        cx.wake_in(
            Duration::from_millis(left.unsigned_abs()).min(cx.settings.cluster.timing.loop_wait()),
        );
        return None;
    }
    let sample = cx.sample()?;
    let late = Duration::from_millis(left.unsigned_abs())
        > cx.settings.cluster.timing.loop_wait().mul_f32(1.5)
        && !is_preparing(cx);
    let restarted = restart
        .postmaster_start_time
        .as_ref()
        .is_some_and(|time| *time != sample.postmaster_start_time);
    let role = standing::role(cx);
    let meets = restart
        .role
        .as_ref()
        .is_none_or(|wanted| wanted == role.as_str())
        && restart
            .below_version
            .is_none_or(|version| sample.server_version < version)
        && (!restart.restart_pending || !sample.pending_restart.is_empty());
    let outcome = match (late || restarted, meets) {
        (true, _) => RequestOutcome::Refused("its time has passed".into()),
        (false, false) => RequestOutcome::Refused("restart conditions are not satisfied".into()),
        (false, true) => prepared(
            cx,
            restart.raw.get("now") == Some(&true.into()),
            Budget::Unlimited,
        )?
        .map_or_else(RequestOutcome::Refused, |()| RequestOutcome::Started),
    };
    let now = outcome == RequestOutcome::Started;
    cx.push(Action::Answer {
        request: OperatorRequest::ScheduledRestart,
        outcome,
    });
    now.then_some(restart.timeout)
}

pub fn requested_reinit(cx: &mut Context, leader: &MemberName) -> Option<Reason> {
    let request = cx.seen.requests.reinitialize.clone()?;
    if cx.memory.requests.is_copy_done(request.id) || is_late(cx, cx.memory.requests.copy()) {
        return None;
    }
    let source = upstream::source_of_reinit(cx, leader, request.from_leader)?;
    upstream::reinitialize(cx, source, leader, request.from_leader, Some(request.id));
    Some(Reason::Reinitialize)
}
