//! Processes the result of each finished job exactly once.

use super::context::Context;
use super::steps::release;
use super::{handover, requests};
use crate::core::decision::{Action, LogLevel, OperatorRequest, RequestOutcome};
use crate::core::judge::remedy;
use crate::core::judge::tenure::Lock;
use crate::core::seen::{
    DataDir, Failure, Finished, Job, JobEnd, RewindState, StopReason, Upstream,
};
use crate::dcs::PgRole;
use std::time::Duration;

/// Wait after a failed start; doubled with each failure, up to the last value.
const START_BACKOFF: [Duration; 4] = [
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(5),
    Duration::from_secs(10),
];

pub fn take_note(cx: &mut Context) {
    let Some(finished) = &cx.seen.finished else {
        return;
    };
    if cx.memory.seen_job == Some(finished.id) {
        return;
    }
    cx.memory.seen_job = Some(finished.id);
    cx.memory.server.job_ended(finished);
    if let JobEnd::Failed(failure) = &finished.end {
        let text = format!("{} failed: {}", finished.job.label(), failure);
        cx.log(LogLevel::Error, text);
    }
    match &finished.job {
        Job::Bootstrap => bootstrap(cx, finished),
        Job::Clone { .. } | Job::Reinitialize { .. } => copied(cx, finished),
        Job::StartPrimary { .. } | Job::StartStandby { .. } => started(cx, finished),
        Job::Restart { request, .. } => restarted(cx, finished, *request),
        Job::Stop { .. } => stopped(cx, finished),
        Job::Promote { .. } => promoted(cx, finished),
        Job::CopySlots { .. } => copied_slots(cx, finished),
        Job::Rewind { .. } => rewound(cx, finished),
        Job::Follow { .. } => {
            cx.memory.rejoin.connects_anew();
            if finished.end != JobEnd::Done {
                cx.memory.starts.delay(cx.seen.now + Duration::from_secs(1));
            }
        }
        Job::SetAside { .. } => set_aside(cx, finished),
    }
}

fn bootstrap(cx: &mut Context, finished: &Finished) {
    match &finished.end {
        JobEnd::Done | JobEnd::StillStarting => {
            cx.memory.bootstrap.created();
            cx.memory.server.note_running();
            cx.memory.role.become_primary();
            // The cluster has no keys yet.
            cx.memory.server.defer_callback();
        }
        JobEnd::Failed(failure) => {
            cx.memory
                .bootstrap
                .job_failed(failure.to_string(), cx.seen.now);
        }
        JobEnd::Cancelled | JobEnd::Stopped { .. } => {
            cx.memory.bootstrap.abandoned();
            give_claim_back(cx);
        }
    }
}

/// Handles the end of the job that moves our redundant, newly bootstrapped data directory aside. The next step is to
/// clone the existing cluster.
fn set_aside(cx: &mut Context, finished: &Finished) {
    match &finished.end {
        JobEnd::Failed(failure) => {
            // Guarantee S2: no PostgreSQL process may outlive the agent.
            cx.push(Action::Fence);
            cx.push(Action::Exit {
                code: 1,
                why: format!(
                    "failed to move the data directory of an abandoned bootstrap aside: {failure}"
                ),
            });
        }
        JobEnd::Cancelled => {}
        JobEnd::Done | JobEnd::StillStarting | JobEnd::Stopped { .. } => {
            if cx.memory.server.note_stopped() {
                cx.callback("on_stop", cx.memory.role.known().unwrap_or(PgRole::Primary));
            }
            cx.memory.bootstrap.ended();
            cx.memory.rejoin.history_replaced();
            cx.memory.role.data_removed();
        }
    }
}

/// Releases `/initialize`. If we have no etcd lease, the key has expired with it.
fn give_claim_back(cx: &mut Context) {
    if let Some(session) = &cx.seen.dcs.session {
        cx.push(Action::Write {
            task: crate::core::seen::Task::Initialize,
            txn: crate::core::judge::transactions::give_up_initialize(session),
        });
    }
}

fn copied(cx: &mut Context, finished: &Finished) {
    if let Job::Reinitialize {
        request: Some(request),
        ..
    } = finished.job
    {
        cx.memory.requests.copy_ended(request);
    }
    let dir = &cx.seen.postgres.data_dir;
    if let (Job::Reinitialize { second_copies, .. }, JobEnd::Failed(why)) =
        (&finished.job, &finished.end)
        && !second_copies.is_empty()
        && (*dir == DataDir::Initialised || dir.half_rewound())
    {
        let now = cx.seen.now;
        cx.memory.rejoin.auto_reinit_refused(now, why.to_string());
        // This is no failed start: those make a leader give up its lock.
        if cx.alive() {
            return;
        }
    }
    // The standby has kept running, and must follow the next leader without a delay.
    let is_over = match (&finished.job, &finished.end) {
        (Job::Reinitialize { request, .. }, JobEnd::Failed(_)) => request.is_some(),
        (Job::Reinitialize { .. }, JobEnd::Cancelled) => true,
        _ => false,
    };
    if is_over && *dir == DataDir::Initialised && cx.open_sample().is_some() {
        return;
    }
    match finished.end {
        JobEnd::Done | JobEnd::StillStarting => {
            // The first member of a standby cluster: its keys are written next. Any other copy belongs to an existing
            // cluster, even if we have tried to claim `/initialize` before (guarantee S23).
            let is_first = matches!(
                finished.job,
                Job::Clone {
                    source: Some(Upstream::Remote { .. }),
                    ..
                }
            );
            cx.memory.bootstrap.cloned(is_first);
            cx.memory.is_up(PgRole::Replica);
            cx.memory.rejoin.cloned();
            cx.memory.own_wal.forget_fork();
            match finished.end {
                JobEnd::Done => cx.callback("on_start", PgRole::Replica),
                _ => cx.memory.server.defer_callback(),
            }
        }
        JobEnd::Cancelled if cx.seen.postgres.awaits_approval => {}
        _ => {
            if cx.seen.postgres.data_dir != DataDir::Initialised {
                cx.memory.starts.data_removed();
            }
            back_off_after(cx, &finished.end);
        }
    }
}

fn back_off(cx: &mut Context) {
    let step = usize::try_from(cx.memory.starts.failed())
        .unwrap_or(usize::MAX)
        .min(START_BACKOFF.len() - 1);
    let wait = START_BACKOFF
        .get(step)
        .copied()
        .unwrap_or(Duration::from_secs(10));
    cx.memory.starts.count_failure();
    cx.memory.starts.delay(cx.seen.now + wait);
}

/// The longest retry delay for failures that only an operator can fix.
const PLACE_BACKOFF_MAX: Duration = Duration::from_secs(60);

fn back_off_after(cx: &mut Context, end: &JobEnd) {
    back_off(cx);
    let more = cx.memory.starts.failed().saturating_sub(4).min(3);
    if more > 0 && matches!(end, JobEnd::Failed(Failure::Place(_))) {
        let wait = Duration::from_secs(10) * (1 << more);
        cx.memory
            .starts
            .delay(cx.seen.now + wait.min(PLACE_BACKOFF_MAX));
    }
}

fn started(cx: &mut Context, finished: &Finished) {
    let primary = matches!(finished.job, Job::StartPrimary { .. });
    requests::answer_start(cx, finished.id, finished.end == JobEnd::Done);
    match finished.end {
        JobEnd::Done | JobEnd::StillStarting => {
            let before = cx.memory.role.known();
            let leads = matches!(cx.lock, Lock::Mine(_));
            let role = if primary {
                PgRole::Primary
            } else if leads && cx.settings.cluster.standby_cluster.is_some() {
                PgRole::StandbyLeader
            } else {
                PgRole::Replica
            };
            cx.memory.is_up(role);
            if primary && cx.replicates_synchronously() {
                // Guarantee S9: a crash restart may make unreplicated commits visible, so health
                // checks fail until the standbys have caught up.
                cx.memory.recovered.begin();
            }
            // A role that a restarted agent has inferred from the data directory was never reported to callbacks.
            let guessed = before == Some(PgRole::Demoted) && !cx.memory.server.callback_called();
            let changed = !primary && !guessed && before.is_some_and(|b| b != role);
            if changed {
                cx.callback("on_role_change", role);
            } else if finished.end == JobEnd::Done {
                cx.callback("on_start", role);
            } else {
                cx.memory.server.defer_callback();
            }
        }
        JobEnd::Failed(_) => {
            cx.memory.starts.start_failed();
            cx.memory.server.note_stopped();
            if cx.memory.rejoin.state() == RewindState::Done {
                cx.memory.rejoin.retry();
            }
            back_off_after(cx, &finished.end);
        }
        JobEnd::Cancelled | JobEnd::Stopped { .. } => {
            cx.memory.server.note_stopped();
        }
    }
}

fn restarted(cx: &mut Context, finished: &Finished, request: Option<u64>) {
    let stopped = !matches!(finished.end, JobEnd::Failed(_)) || !cx.alive();
    if stopped && cx.memory.role.is(PgRole::Primary) && cx.replicates_synchronously() {
        // Guarantee S9: commits that were waiting for a standby at the stop are visible after the
        // restart, so health checks fail until the standbys have caught up.
        cx.memory.recovered.begin();
    }
    let outcome = match &finished.end {
        JobEnd::Done => {
            let role = cx.memory.role.known().unwrap_or(PgRole::Replica);
            cx.memory.is_up(role);
            cx.callback("on_restart", role);
            RequestOutcome::Done
        }
        JobEnd::Cancelled if cx.sample().is_some_and(|sample| sample.in_recovery) => {
            RequestOutcome::Failed(String::from(
                "the restart was cancelled, and PostgreSQL keeps running",
            ))
        }
        JobEnd::Cancelled => RequestOutcome::Failed(String::from("postgres is still starting")),
        // PostgreSQL may still come up, but the requested timeout has passed.
        JobEnd::StillStarting => RequestOutcome::Failed(String::from("restart failed")),
        // PostgreSQL was not stopped, because it would have failed to start again.
        JobEnd::Failed(failure) if !stopped => {
            if request.is_none() {
                back_off(cx);
            }
            RequestOutcome::Refused(failure.to_string())
        }
        JobEnd::Failed(_) | JobEnd::Stopped { .. } => {
            cx.memory.starts.start_failed();
            cx.memory.server.note_stopped();
            back_off(cx);
            RequestOutcome::Failed(String::from("restart failed"))
        }
    };
    if let Some(id) = request {
        cx.memory.requests.restart_ended(id);
        cx.push(Action::Answer {
            request: OperatorRequest::Restart(id),
            outcome,
        });
    }
}

fn copied_slots(cx: &mut Context, finished: &Finished) {
    cx.memory.logical_slots.copy_ended(cx.seen.now);
    match &finished.end {
        JobEnd::Done | JobEnd::StillStarting => cx.memory.is_up(PgRole::Replica),
        // PostgreSQL was not stopped.
        _ if cx.alive() => {}
        end => {
            // Treat this like any failed start. A cancelled start is retried at once.
            cx.memory.server.note_stopped();
            if matches!(end, JobEnd::Failed(_)) {
                cx.memory.starts.start_failed();
                back_off(cx);
            }
        }
    }
}

fn stopped(cx: &mut Context, finished: &Finished) {
    let JobEnd::Stopped { shutdown } = finished.end else {
        return;
    };
    cx.memory.server.note_stopped();
    let role = cx.memory.role.known();
    cx.memory.role.demote();
    let handed_over = matches!(
        finished.job,
        Job::Stop {
            why: StopReason::Switchover | StopReason::ManualFailover,
            ..
        }
    );
    if handed_over {
        handover::note_stop(cx, shutdown, finished.at);
    }
    release::note_stop(cx, shutdown);
    // Like Patroni, report the previous role, except after a handover, when another member may already lead.
    let told = role.filter(|_| !handed_over).or(cx.memory.role.known());
    cx.callback("on_stop", told.unwrap_or(PgRole::Replica));
}

fn promoted(cx: &mut Context, finished: &Finished) {
    match &finished.end {
        JobEnd::Done | JobEnd::StillStarting => {
            cx.memory.is_up(PgRole::Primary);
            cx.memory.candidacy.promotion_ended(true);
            cx.memory.own_wal.forget_fork();
            cx.memory.rejoin.history_replaced();
            cx.callback("on_role_change", PgRole::Primary);
        }
        JobEnd::Failed(Failure::PrePromote(_)) => {
            cx.memory
                .candidacy
                .abstain(cx.seen.now + cx.settings.cluster.timing.ttl());
        }
        // PostgreSQL is stopped next, and its control file then shows whether it was promoted.
        JobEnd::Cancelled if cx.seen.requests.shutdown => {}
        // The job has ended before it changed anything, so that a higher timeline number is reserved.
        JobEnd::Cancelled
            if cx.seen.archive_silent && cx.memory.server.told_to_promote().is_none() => {}
        JobEnd::Failed(_) | JobEnd::Cancelled | JobEnd::Stopped { .. } => {
            cx.memory.candidacy.promotion_ended(false);
            back_off(cx);
        }
    }
}

fn rewound(cx: &mut Context, finished: &Finished) {
    remedy::note_rewind(&finished.end, cx.seen.now, &mut cx.memory.rejoin);
    if cx.memory.rejoin.state() == RewindState::Check {
        cx.memory.starts.delay(cx.seen.now + Duration::from_secs(1));
    }
    cx.memory.server.note_stopped();
}
