//! Starting PostgreSQL: write its configuration, have the guardian launch it, wait until it accepts
//! connections.

use super::gaps;
use super::start_errors;
use super::target_dir;
use super::target_timeline;
use crate::postgres::conf::{self, ConfState};
use crate::postgres::connect::{self, Role};
use crate::postgres::context::chain;
use crate::postgres::pgdata;
use crate::postgres::pgdata::history;
use crate::postgres::shared::{JobCx, JobError, POLL, ProcessSet};
use garden_client::disk;
use garden_client::postgres::ConnectError;
use garden_config::env;
use proto::core::seen::{DataDir, Failure, JobEnd, STARTING, Upstream};
use std::ffi::OsString;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// How long the end of a postmaster may take to be reported after its last process is gone; a start
/// that comes right after a stop waits for it.
const EMPTY_LIMIT: Duration = Duration::from_secs(5);

/// [`proto::core::seen::Job::StartPrimary`].
pub(crate) async fn primary(job: &JobCx, timeout: Duration) -> Result<JobEnd, JobError> {
    let dir = job.ctx().data_dir();
    job.blocking(move || remove_signal_files(&dir)).await?;
    let state = ConfState {
        timeline: None,
        ..job.shared.conf_state(false, &Upstream::None)
    };
    launch(job, &state, timeout).await
}

/// [`proto::core::seen::Job::StartStandby`].
pub(crate) async fn standby(
    job: &JobCx,
    follow: &Upstream,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    let dir = job.ctx().data_dir();
    job.blocking(move || history::vacate(&dir)).await?;
    let state = ConfState {
        timeline: target_timeline::for_start(job).await?,
        ..job.shared.conf_state(true, follow)
    };
    launch(job, &state, timeout).await
}

/// Writes the files, launches the postmaster and waits. When it lives but does not accept connections
/// at the limit, or when the job is cancelled from then on, the start goes on without the job.
pub(crate) async fn launch(
    job: &JobCx,
    state: &ConfState,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    ready_to_start(job).await?;
    job.shared.write_conf(state).await?;
    job.phase(STARTING).await;
    ready_to_start(job).await?;
    start_postmaster(job, state, timeout).await
}

/// The same for what a bootstrap has just made, which carries its mark.
pub(crate) async fn launch_made(
    job: &JobCx,
    state: &ConfState,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    nothing_runs(job).await?;
    job.shared.write_conf(state).await?;
    job.phase(STARTING).await;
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
    // S2: the agent may have stood still since it ordered this, for longer than the deadline of then.
    let bounded = job.bounded && !state.standby;
    let pid = job
        .shared
        .guardian
        .start_postmaster(command.clone(), env, None, bounded)
        .await?;
    // The guardian's own report may already have said more, for example that it has ended.
    job.shared.processes.send_if_modified(|set| {
        let fresh = matches!(*set, ProcessSet::Unknown | ProcessSet::Empty);
        if fresh && job.shared.guardian.postmaster() == Some(pid) {
            *set = ProcessSet::Alive(pid);
        }
        fresh
    });
    job.shared.loaded(state);
    job.shared.course.send_replace(state.timeline);
    tracing::info!(pid, standby = state.standby, "postmaster started");
    let end = wait_accepting(job, pid, &command, timeout).await?;
    save_config_copies(job).await;
    if !state.standby {
        gaps::fill(&job.shared);
    }
    Ok(end)
}

/// Whoever clones from here gets the configuration files with the data.
async fn save_config_copies(job: &JobCx) {
    let config = job.ctx().config();
    let work = move || {
        let pg = &config.postgresql;
        super::clone::save_config_copies(&pg.data_dir, &pg.config_dir, &pg.config_base_name)
    };
    if let Some(Err(err)) = disk::on_disk(work).await {
        tracing::warn!(error = chain(&err), "cannot copy the configuration files");
    }
}

/// Nothing may run, and nothing unfinished may be started (S10, S18).
async fn ready_to_start(job: &JobCx) -> Result<(), JobError> {
    nothing_runs(job).await?;
    match pgdata::inspect(job.ctx()).await {
        DataDir::Initialised => target_dir::see_to(job, target_dir::startable).await,
        DataDir::Unfinished(what) => Err(JobError::Failed(Failure::HalfDone(what))),
        other => Err(JobError::other(format!(
            "PostgreSQL cannot start in this data directory: {}",
            pgdata::describe(&other)
        ))),
    }
}

async fn nothing_runs(job: &JobCx) -> Result<(), JobError> {
    match job.shared.process_set() {
        // A script that has used a server of its own waits for the end of `postmaster.pid`, which is removed some
        // milliseconds before the process ends.
        ProcessSet::Alive(pid) if pgdata::running_postmaster(&job.ctx().data_dir()).is_some() => {
            return Err(JobError::other(format!("postmaster {pid} runs already")));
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

/// Where somebody's shell sends its own clients, and with which password. Its WAL receiver would go there, too.
const OF_CLIENTS: [&str; 5] = [
    "PGPASSWORD",
    "PGHOSTADDR",
    "PGSERVICE",
    "PGOPTIONS",
    "PGTARGETSESSIONATTRS",
];

/// The environment of the postmaster. A stale `postmaster.pid` whose number meanwhile belongs to
/// another process, as happens in containers, would keep PostgreSQL from starting; it ignores the one
/// named by `PG_GRANDPARENT_PID` (PostgreSQL source, `CreateLockFile`).
fn postmaster_environment(job: &JobCx) -> Vec<(OsString, OsString)> {
    let mut env = env::postmaster_env();
    // Without a password in the configuration, that of the environment is meant.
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

/// Each attempt leaves a line in PostgreSQL's log, and a recovery may take hours.
pub(crate) fn between_attempts(elapsed: Duration) -> Duration {
    (elapsed / 10).clamp(POLL, Duration::from_secs(1))
}

/// Asks by connecting, which is what clients do, until the server accepts, the process dies, or the
/// time is over.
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
            let why = start_errors::of_start(job.ctx(), command, started).await;
            return Err(why
                .after(format!("postmaster {pid} ended while it was starting"))
                .into());
        }
        let dir = job.ctx().data_dir();
        let starting = disk::on_disk(move || pgdata::is_starting(&dir)).await == Some(true);
        let answer = match starting {
            true => Err(ConnectError::Rejecting(String::new())),
            false => connect::superuser(job.ctx()).await,
        };
        match answer {
            Ok(_) => return Ok(JobEnd::Done),
            // The server takes sessions, which is what this job waits for. The sampler says who is refused.
            Err(ConnectError::Other(text) | ConnectError::Denied(_, text)) => {
                tracing::warn!(
                    error = text,
                    "PostgreSQL has started but refuses the login of the superuser"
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
