//! What this member publishes: its state, its role, and until when it leads.

use crate::core::judge::election;
use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::core::seen::{
    DataDir, Job, LastLocked, Phase, Process, RunningJob, ScheduledRestart, Sql, SqlSample,
};
use crate::dcs::{PgRole, PgState, ReplicationState};
use crate::time::MonoTime;
use crate::wal::Timeline;
use serde_json::{Map, Value, json};

pub fn state(cx: &Context) -> PgState {
    if let Some(job) = cx.seen.job.as_ref().filter(|job| !job.only_checks()) {
        return match &job.job {
            Job::Bootstrap => PgState::Initdb,
            Job::Clone { .. } | Job::Reinitialize { .. } if starts(job) => PgState::Starting,
            Job::Clone { .. } | Job::Reinitialize { .. } => PgState::CreatingReplica,
            Job::StartPrimary { .. } | Job::StartStandby { .. } => PgState::Starting,
            Job::Restart { .. } => PgState::Restarting,
            // The restart is only part of the job; the standby serves clients before and after it.
            Job::CopySlots { .. } if !matches!(cx.seen.postgres.sql, Sql::Sample(_)) => {
                PgState::Restarting
            }
            Job::Stop { .. } | Job::SetAside { .. } if cx.alive() => PgState::Stopping,
            Job::Rewind { .. } | Job::SetAside { .. } | Job::Stop { .. } => PgState::Stopped,
            Job::Promote { .. } | Job::Follow { .. } | Job::CopySlots { .. } => settled(cx),
        };
    }
    settled(cx)
}

/// Whether a clone job has reached its last phase, the start of PostgreSQL.
fn starts(job: &RunningJob) -> bool {
    job.phase == Phase::Starting
}

fn settled(cx: &Context) -> PgState {
    match (&cx.seen.postgres.process, &cx.seen.postgres.sql) {
        (Process::Alive { .. }, Sql::Sample(sample)) if sample.closed => PgState::Starting,
        (Process::Alive { .. }, Sql::Sample(_) | Sql::Silent) => PgState::Running,
        (Process::Alive { .. }, _) => PgState::Starting,
        (Process::Orphans, _) => PgState::Crashed,
        // The agent has just started, and PostgreSQL may well be running.
        (Process::Unknown, _) if cx.seen.postgres.sql_at == MonoTime::default() => {
            PgState::Starting
        }
        // During a pause, PostgreSQL may have been stopped deliberately.
        (Process::Gone | Process::Unknown, _) if cx.memory.server.was_running() && !cx.paused() => {
            PgState::Crashed
        }
        (Process::Gone | Process::Unknown, _) if cx.memory.starts.last_failed() => {
            PgState::StartFailed
        }
        (Process::Gone | Process::Unknown, _) => PgState::Stopped,
    }
}

pub fn role(cx: &Context) -> PgRole {
    let copy = cx.seen.job.as_ref();
    let copy = copy.filter(|job| matches!(job.job, Job::Clone { .. } | Job::Reinitialize { .. }));
    if copy.is_some_and(starts) {
        return PgRole::Replica;
    }
    let no_data = match &cx.seen.postgres.data_dir {
        DataDir::Empty => true,
        DataDir::Unfinished(_) => copy.is_some(),
        _ => false,
    };
    if no_data && !cx.alive() {
        return PgRole::Uninitialized;
    }
    if let Some(job) = cx
        .seen
        .job
        .as_ref()
        .filter(|j| matches!(j.job, Job::Promote { .. }))
        && job.phase.is_promoting()
    {
        return PgRole::Promoted;
    }
    cx.memory.role.known().unwrap_or(PgRole::Uninitialized)
}

/// Whether PostgreSQL is out of recovery and has not been signalled to stop, as far as is known. An unresponsive
/// primary still counts: a server without free connections serves its existing sessions.
pub fn writable(cx: &Context) -> bool {
    let out_of_recovery = match &cx.seen.postgres.sql {
        Sql::Sample(sample) => !sample.in_recovery,
        Sql::Silent => cx.memory.role.is(PgRole::Primary) || !cx.seen.postgres.signal_file,
        Sql::None | Sql::Rejecting | Sql::Refused => false,
    };
    // A stop begins with a checkpoint and the operator's script, during which clients are served.
    let told_to_stop = |phase: &Phase| phase.is_stopping() || *phase == Phase::Fencing;
    let stops = cx
        .seen
        .job
        .as_ref()
        .is_some_and(|job| told_to_stop(&job.phase));
    cx.alive() && out_of_recovery && !stops
}

/// Until when we report being the leader. `None` once PostgreSQL is signalled to stop, so that no clients are routed
/// here.
pub fn leader_until(cx: &Context) -> Option<MonoTime> {
    if cx.seen.job.as_ref().is_some_and(RunningJob::goes_down)
        || cx.seen.guardian.killing_since.is_some()
        || cx.foreign_system().is_some()
    {
        return None;
    }
    match cx.lock {
        Lock::Mine(tenure) if cx.memory.stepping_down.is_none() => Some(
            cx.unchallenged_until
                .map_or(tenure.deadline, |until| until.min(tenure.deadline)),
        ),
        _ => None,
    }
}

/// The newest timeline known to belong to a leader. A manual promotion may have created a higher
/// number. `None` in a standby cluster, whose members ask the remote primary when they start.
pub fn leaders_timeline(cx: &Context) -> Option<Timeline> {
    if cx.settings.cluster.standby_cluster.is_some() {
        return None;
    }
    let led = match &cx.lock {
        Lock::Other(leader) => cx.member(leader).filter(|member| member.is_primary()),
        _ => None,
    };
    let known = led.and_then(|leader| leader.timeline).or_else(|| {
        let (view, none) = (cx.view()?, LastLocked::default());
        let last = cx.memory.last_locked.as_deref().unwrap_or(&none);
        let claimed = election::claimed_timeline(view, last);
        claimed.or_else(|| view.highest_timeline().max(last.timeline))
    });
    // If there has never been a promotion, use the timeline on which this server has led.
    let led_here = matches!(cx.lock, Lock::Mine(_)) || cx.seen.postgres.led.is_some();
    let own = cx.seen.postgres.control.as_ref().filter(|_| led_here);
    known.or_else(|| own.map(|control| control.timeline))
}

pub fn failsafe_active(cx: &Context) -> bool {
    let has_granted = cx.seen.failsafe_caller.as_ref().is_some_and(|caller| {
        cx.seen.now < caller.until(cx.settings.cluster.timing.ttl()) && !cx.seen.dcs.confirmed
    });
    has_granted
        || (cx
            .memory
            .leading
            .failsafe_until()
            .is_some_and(|at| at > cx.seen.now)
            && !cx.seen.dcs.confirmed)
}

/// `replication_state`: `streaming`, `in archive recovery`, or nothing.
pub fn replication_state(sample: &SqlSample) -> Option<ReplicationState> {
    if sample.receiver.as_ref().is_some_and(|r| r.streams()) {
        return Some(ReplicationState::Streaming);
    }
    (sample.in_recovery && sample.has_restore_command)
        .then_some(ReplicationState::InArchiveRecovery)
}

/// `scheduled_restart` in the member key.
pub fn scheduled_restart(restart: &ScheduledRestart) -> Value {
    let mut map = Map::new();
    map.insert("schedule".into(), json!(restart.schedule));
    for (key, value) in &restart.raw {
        if key != "schedule" {
            map.insert(key.clone(), value.clone());
        }
    }
    map.insert(
        "postmaster_start_time".into(),
        json!(restart.postmaster_start_time),
    );
    Value::Object(map)
}
