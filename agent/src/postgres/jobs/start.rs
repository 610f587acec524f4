//! Starting PostgreSQL: write its configuration, have the guardian (the process that kills
//! PostgreSQL when the lease expires) launch it, wait until it accepts connections.

use super::gaps;
use super::replace;
use super::start_errors;
use super::stop;
use super::target_dir;
use super::target_timeline;
use crate::postgres::conf::{self, ConfState};
use crate::postgres::connect::{self, Role};
use crate::postgres::context::{PgContext, chain};
use crate::postgres::pgdata;
use crate::postgres::pgdata::history;
use crate::postgres::shared::{JobCx, JobError, POLL, ProcessSet};
use garden_client::disk;
use garden_client::postgres::ConnectError;
use garden_config::env;
use proto::core::seen::{ControlState, DataDir, Failure, JobEnd, Phase, Upstream};
use std::ffi::OsString;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// How long a start waits for the guardian to report that all processes of the previous server have exited.
const EMPTY_LIMIT: Duration = Duration::from_secs(5);

/// How long a start waits for the archive to show a stray timeline. PostgreSQL then starts and has to wait for the same
/// file, and is started again if the late response requires that.
const ARCHIVE_DELAY: Duration = Duration::from_secs(5);

/// Starts PostgreSQL as a primary ([`proto::core::seen::Job::StartPrimary`]).
pub(crate) async fn primary(job: &JobCx, timeout: Duration) -> Result<JobEnd, JobError> {
    let dir = job.ctx().data_dir();
    job.blocking(move || remove_signal_files(&dir)).await?;
    let state = ConfState {
        timeline: None,
        ..job.shared.conf_state(false, &Upstream::None)
    };
    let control = pgdata::controldata::read_all(job.ctx()).await;
    let recovers = control.is_ok_and(|control| control.data.state != ControlState::ShutDown);
    let end = launch(job, &state, timeout).await?;
    if recovers {
        super::unlogged::report(job.ctx());
    }
    Ok(end)
}

/// Starts PostgreSQL as a standby of `follow` ([`proto::core::seen::Job::StartStandby`]).
pub(crate) async fn standby(
    job: &JobCx,
    follow: &Upstream,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    let dir = job.ctx().data_dir();
    job.blocking(move || history::vacate(&dir)).await?;
    let state = |timeline| ConfState {
        timeline,
        ..job.shared.conf_state(true, follow)
    };
    let mut target = std::pin::pin!(target_timeline::for_start(job));
    let timeline = match tokio::time::timeout(ARCHIVE_DELAY, &mut target).await {
        Ok(timeline) => timeline?,
        Err(_) => {
            let latest = state(None);
            let timeline = tokio::select! {
                end = launch(job, &latest, timeout) => return end,
                Ok(Some(timeline)) = target => timeline,
            };
            stop::halt(job, &stop::Stop::immediate()).await?;
            Some(timeline)
        }
    };
    launch(job, &state(timeline), timeout).await
}

/// Writes the configuration, launches the postmaster, and waits until it accepts connections. After a timeout or a
/// cancellation the job ends, and PostgreSQL continues to start.
pub(crate) async fn launch(
    job: &JobCx,
    state: &ConfState,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    ready_to_start(job).await?;
    repair(job).await?;
    job.shared.write_conf(state).await?;
    job.enter(Phase::Starting).await;
    ready_to_start(job).await?;
    start_postmaster(job, state, timeout).await
}

/// Like [`launch`], for a bootstrap, whose data directory is still marked as unfinished.
pub(crate) async fn launch_made(
    job: &JobCx,
    state: &ConfState,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    nothing_runs(job).await?;
    repair(job).await?;
    job.shared.write_conf(state).await?;
    job.enter(Phase::Starting).await;
    start_postmaster(job, state, timeout).await
}

async fn start_postmaster(
    job: &JobCx,
    state: &ConfState,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    let command = conf::command_line(job.ctx(), state).await?;
    job.check()?;
    let env = postmaster_environment(job);
    // Have the guardian process check its fencing deadline before it starts a primary (S2). The
    // agent may have been frozen since it requested this job, so the deadline may have passed.
    let bounded = job.bounded && !state.standby;
    let pid = job
        .shared
        .guardian
        .start_postmaster(command.clone(), env, None, bounded)
        .await?;
    job.shared.note_guarded(pid);
    if state.has_sync_names() {
        job.ctx().commit_proof.loaded_by_all(pid);
    }
    job.shared.loaded(state);
    job.shared.course.send_replace(state.timeline);
    tracing::info!(pid, standby = state.standby, "postmaster started");
    let end = wait_accepting(job, pid, &command, timeout).await?;
    save_config_copies(job.ctx().config()).await;
    if !state.standby {
        gaps::fill(&job.shared);
    }
    Ok(end)
}

/// Copies the configuration files into the data directory, so that clones of this member receive them.
pub(crate) async fn save_config_copies(config: std::sync::Arc<garden_config::AgentConfig>) {
    let work = move || {
        let pg = &config.postgresql;
        super::config_copies::save_config_copies(&pg.data_dir, &pg.config_dir, &pg.config_base_name)
    };
    if let Some(Err(err)) = disk::on_disk(work).await {
        tracing::warn!(
            error = chain(&err),
            "cannot back up the configuration files into the data directory"
        );
    }
}

/// Repairs what a crash, an interrupted job or the platform has left in the way.
async fn repair(job: &JobCx) -> Result<(), JobError> {
    target_dir::see_to(job, replace::put_back).await?;
    target_dir::repair_mode(job).await?;
    target_dir::remove_empty_locks(job).await
}

/// Checks that no PostgreSQL process is running (S10), and the [`conditions`].
async fn ready_to_start(job: &JobCx) -> Result<(), JobError> {
    nothing_runs(job).await?;
    conditions(job.ctx()).await
}

/// Checks that the data directory is complete (S18) and belongs to this user. A start and its prediction share this.
pub(super) async fn conditions(ctx: &PgContext) -> Result<(), JobError> {
    let dir = ctx.data_dir();
    match pgdata::inspect(ctx).await {
        DataDir::Initialised => {
            let found = disk::on_disk(move || target_dir::foreign_owner(&dir)).await;
            let refused = found.flatten().map(|why| JobError::other(why).of_place());
            refused.map_or(Ok(()), Err)
        }
        DataDir::Unfinished(what) => Err(JobError::Failed(Failure::HalfDone(what.into()))),
        other => Err(JobError::other(format!(
            "PostgreSQL cannot start in this data directory: {}",
            pgdata::describe(&other)
        ))),
    }
}

async fn nothing_runs(job: &JobCx) -> Result<(), JobError> {
    match job.shared.process_set() {
        // A script may have just stopped its own server. `pg_ctl` returns when `postmaster.pid` is removed, some
        // milliseconds before the process exits.
        ProcessSet::Alive(pid) if pgdata::running_postmaster(&job.ctx().data_dir()).is_some() => {
            return Err(JobError::other(format!(
                "postmaster {pid} is already running"
            )));
        }
        ProcessSet::Alive(_) | ProcessSet::Orphans => {
            if !job.wait_empty(Some(EMPTY_LIMIT)).await? {
                return Err(JobError::other(
                    "processes of an earlier PostgreSQL still run in the data directory",
                ));
            }
        }
        ProcessSet::Empty | ProcessSet::Unknown => {}
    }
    Ok(())
}

/// libpq variables that the agent may inherit from a shell. They would also affect the WAL receiver's connection.
const OF_CLIENTS: [&str; 5] = [
    "PGPASSWORD",
    "PGHOSTADDR",
    "PGSERVICE",
    "PGOPTIONS",
    "PGTARGETSESSIONATTRS",
];

/// The environment of the postmaster. A stale `postmaster.pid` whose PID now belongs to another
/// process, as happens in containers, would keep PostgreSQL from starting; PostgreSQL ignores the
/// PID named by `PG_GRANDPARENT_PID` (PostgreSQL source, `CreateLockFile`).
fn postmaster_environment(job: &JobCx) -> Vec<(OsString, OsString)> {
    let mut env = env::postmaster_env();
    // Without a configured password, replication may rely on these variables, so they are kept.
    if connect::has_password(&job.ctx().config().postgresql, Role::Replication) {
        env.retain(|(name, _)| !OF_CLIENTS.iter().any(|of_clients| name == of_clients));
    }
    let dir = job.ctx().data_dir();
    let stale = pgdata::read_postmaster_pid(&dir).ok().flatten();
    if let Some(stale) = stale.filter(|_| pgdata::running_postmaster(&dir).is_none()) {
        env.push(("PG_GRANDPARENT_PID".into(), stale.pid.to_string().into()));
    }
    env
}

/// The pause between connection attempts. It grows, because PostgreSQL logs each attempt and recovery may take hours.
pub(crate) fn between_attempts(elapsed: Duration) -> Duration {
    (elapsed / 10).clamp(POLL, Duration::from_secs(1))
}

/// Tries to connect until the server accepts connections, the postmaster exits, or the timeout expires.
async fn wait_accepting(
    job: &JobCx,
    pid: i32,
    command: &[OsString],
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    let (began, started) = (Instant::now(), SystemTime::now());
    let until = began + timeout;
    let mut processes = job.shared.processes.subscribe();
    loop {
        if !matches!(*processes.borrow_and_update(), ProcessSet::Alive(alive) if alive == pid) {
            let target = *job.shared.course.borrow();
            let why = start_errors::of_start(job.ctx(), command, target, started).await;
            return Err(why
                .after(format!("postmaster {pid} exited during startup"))
                .into());
        }
        let dir = job.ctx().data_dir();
        let starting = disk::on_disk(move || pgdata::is_starting(&dir)).await == Some(true);
        let answer = match starting {
            true => Err(ConnectError::Rejecting(String::new())),
            false => match job
                .cancel
                .run_until_cancelled(connect::superuser(job.ctx()))
                .await
            {
                Some(answer) => answer,
                None => return Ok(JobEnd::StillStarting),
            },
        };
        match answer {
            Ok(_) => return Ok(JobEnd::Done),
            // The server accepts connections, so the start has succeeded. The sampler reports the rejected login.
            Err(ConnectError::Other(text) | ConnectError::Denied(_, text)) => {
                tracing::warn!(
                    error = text,
                    "PostgreSQL has started, but the agent cannot log in as the superuser"
                );
                return Ok(JobEnd::Done);
            }
            Err(ConnectError::NoAddress(text)) => return Err(JobError::other(text)),
            Err(
                ConnectError::Refused(_)
                | ConnectError::Rejecting(_)
                | ConnectError::Silent(_)
                | ConnectError::Full(_)
                | ConnectError::Cancelled(_),
            ) => {}
        }
        if Instant::now() >= until || job.cancel.is_cancelled() {
            return Ok(JobEnd::StillStarting);
        }
        let pause = match starting {
            true => POLL,
            false => between_attempts(began.elapsed()),
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = processes.changed() => {}
            () = job.cancel.cancelled() => {}
        }
    }
}

/// Removes `standby.signal` and `recovery.signal`.
pub(crate) fn remove_signal_files(dir: &std::path::Path) -> std::io::Result<()> {
    for name in ["standby.signal", "recovery.signal"] {
        match std::fs::remove_file(dir.join(name)) {
            Err(err) if err.kind() != std::io::ErrorKind::NotFound => return Err(err),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}
