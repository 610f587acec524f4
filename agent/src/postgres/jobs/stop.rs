//! Stops PostgreSQL. The job ends when the guardian (the postmaster's parent) reports that no
//! process is left (S10), not when only the postmaster has exited.
//!
//! In a clean shutdown, a primary terminates its sessions and then writes the shutdown checkpoint. From then on
//! `pg_control` says `shut down`, and no process can write WAL. The archiver and the WAL senders may run much longer,
//! so the job reports the end of the WAL as soon as that checkpoint is written.

use super::archive;
use super::blockers::{self, Escalation};
use super::senders;
use crate::postgres::PgEvent;
use crate::postgres::connect;
use crate::postgres::context::chain;
use crate::postgres::pgdata;
use crate::postgres::pgdata::{children, controldata, replaced};
use crate::postgres::shared::tool::Tool;
use crate::postgres::shared::{JobCx, JobError, POLL, ProcessSet, Shared};
use garden_config::value::shell_words;
use garden_guardian::fence::{Scope, sweep};
use garden_guardian::proc::Process;
use nix::sys::signal::Signal;
use proto::core::seen::{ControlState, JobEnd, Phase, StopMode, StopReason};
use proto::wal::{Lsn, Timeline};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use tokio::time::Instant;

/// A checkpoint counts as hung when the checkpointer has not woken up for this long.
const CHECKPOINT_STALL: Duration = Duration::from_secs(300);

/// The shortest and the longest polling interval for the control file during a shutdown. `pg_controldata` runs only
/// when the file has changed.
const END_POLL: Duration = Duration::from_millis(3);
const END_POLL_MAX: Duration = Duration::from_millis(250);

/// After SIGQUIT the postmaster itself kills its children after five seconds (PostgreSQL source,
/// `SIGKILL_CHILDREN_AFTER_SECS`).
const QUIT_LIMIT: Duration = Duration::from_secs(6);

/// How long the guardian may take to kill the processes that survive SIGQUIT.
const FENCE_LIMIT: Duration = Duration::from_secs(10);

/// How long a hung disk may delay a stop. The check of the directory then continues in the background.
const DIRECTORY_LIMIT: Duration = Duration::from_millis(250);

/// The options of a shutdown.
pub(crate) struct Stop {
    /// The shutdown mode.
    pub mode: StopMode,
    /// Run `CHECKPOINT` before the shutdown.
    pub checkpoint_first: bool,
    /// After this time the shutdown becomes an immediate one. `None` means no timeout.
    pub timeout: Option<Duration>,
    /// Without a `timeout`, when a shutdown that makes no progress becomes an immediate one.
    pub escalation: Escalation,
    /// Report the end of the WAL to the HA loop, which can then act before the last process has
    /// exited.
    pub tells_end: bool,
}

impl Stop {
    /// A fast shutdown without a preceding checkpoint.
    pub fn fast(timeout: Option<Duration>) -> Self {
        Self {
            mode: StopMode::Fast,
            checkpoint_first: false,
            timeout,
            escalation: Escalation::Always,
            tells_end: false,
        }
    }

    /// An immediate shutdown, for data that is about to be discarded.
    pub fn immediate() -> Self {
        Self {
            mode: StopMode::Immediate,
            checkpoint_first: false,
            timeout: Some(QUIT_LIMIT),
            escalation: Escalation::Always,
            tells_end: false,
        }
    }
}

/// Stops PostgreSQL ([`proto::core::seen::Job::Stop`]).
pub(crate) async fn run(job: &JobCx, stop: &Stop, why: StopReason) -> Result<JobEnd, JobError> {
    halt(job, stop).await?;
    let shutdown = shutdown_position(job).await;
    if why == StopReason::DemoteCluster && shutdown.is_some() {
        archive::last_segment(job).await?;
    }
    if why == StopReason::Shutdown && shutdown.is_some() {
        super::clean_stop::note(job.ctx()).await;
    }
    Ok(JobEnd::Stopped { shutdown })
}

/// Stops all PostgreSQL processes. If the job is cancelled after the signal was sent, the shutdown continues.
pub(crate) async fn halt(job: &JobCx, stop: &Stop) -> Result<(), JobError> {
    let postmaster = match job.shared.process_set() {
        ProcessSet::Empty | ProcessSet::Unknown => return Ok(()),
        // There is no postmaster to signal, so the guardian process must kill the remaining
        // processes.
        ProcessSet::Orphans => return fence(job).await,
        ProcessSet::Alive(pid) => pid,
    };
    if job.shared.hand_over(postmaster).await.is_err() {
        return stop_unguarded(job, postmaster, stop).await;
    }
    if has_lost_its_directory(job, postmaster).await {
        // A checkpoint would write this server's control file into the other directory.
        return quit(job).await;
    }
    if stop.checkpoint_first {
        job.enter(Phase::Checkpoint).await;
        let done = job
            .cancel
            .run_until_cancelled(checkpoint(&job.shared, stop.timeout))
            .await;
        if let Err(error) = done.ok_or(JobError::Cancelled)? {
            tracing::warn!(error, "checkpoint before the stop failed");
        }
    }
    before_stop(job).await?;
    job.check()?;
    let watched = stop.tells_end && stop.mode != StopMode::Immediate;
    let before = match watched {
        true => controldata::read_all(job.ctx()).await.ok(),
        false => None,
    };
    job.enter(Phase::Stopping).await;
    let signal = match stop.mode {
        StopMode::Smart => Signal::SIGTERM,
        StopMode::Fast => Signal::SIGINT,
        StopMode::Immediate => Signal::SIGQUIT,
    };
    job.shared.guardian.signal(signal)?;
    let tell = tell_end(job, before.map(|control| control.data.checkpoint));
    // A smart shutdown waits for sessions on purpose.
    let escalation = match stop.timeout.is_some() || stop.mode == StopMode::Smart {
        true => Escalation::Never,
        false => stop.escalation,
    };
    let limit = tokio::select! {
        emptied = job.wait_empty(stop.timeout) => match emptied? {
            true => return Ok(()),
            false => stop.timeout,
        },
        limit = blockers::stalled(job, escalation) => Some(limit),
        never = tell => never,
        never = senders::end_those_that_block(job) => never,
    };
    if stop.mode != StopMode::Immediate {
        tracing::warn!(
            limit = limit.map(proto::time::human),
            "PostgreSQL has not stopped in time: requesting an immediate shutdown"
        );
        return quit(job).await;
    }
    fence(job).await
}

/// Requests an immediate shutdown, and kills the processes that survive it.
async fn quit(job: &JobCx) -> Result<(), JobError> {
    job.enter(Phase::StoppingImmediately).await;
    job.shared.guardian.signal(Signal::SIGQUIT)?;
    if job.wait_empty(Some(QUIT_LIMIT)).await? {
        return Ok(());
    }
    fence(job).await
}

/// Whether the data directory was [`replaced`], perhaps since the last sample. The stop is the last chance to mark it.
async fn has_lost_its_directory(job: &JobCx, postmaster: i32) -> bool {
    let dir = job.ctx().data_dir();
    let check = tokio::task::spawn_blocking(move || {
        if !replaced::is_under(postmaster, &dir) {
            return false;
        }
        tracing::error!(
            "another directory was mounted or moved to {} while PostgreSQL was running: stopping it without a checkpoint",
            dir.display()
        );
        if let Err(error) = replaced::mark(&dir) {
            tracing::error!(%error, "cannot mark the data directory as unusable: reinitialize this member");
        }
        true
    });
    matches!(
        tokio::time::timeout(DIRECTORY_LIMIT, check).await,
        Ok(Ok(true))
    )
}

/// Reports the end of a primary's WAL once the shutdown checkpoint is written. The checkpoint at `before` is ignored:
/// if a server is stopped during startup, its control file may still show the previous shutdown.
async fn tell_end(job: &JobCx, before: Option<Lsn>) -> ! {
    let began = Instant::now();
    while let Some(before) = before {
        tokio::time::sleep((began.elapsed() / 16).clamp(END_POLL, END_POLL_MAX)).await;
        let Ok(control) = controldata::read(job.ctx()).await else {
            continue;
        };
        let new = control.state == ControlState::ShutDown && control.checkpoint != before;
        if let Some(end) = control.checkpoint_end.filter(|_| new) {
            tracing::info!(%end, "PostgreSQL has written its shutdown checkpoint, and is archiving and sending the remaining WAL");
            let event = PgEvent::WalEnded {
                id: job.id,
                end: (control.timeline, end),
            };
            // Sending fails only while the agent is exiting.
            let _ = job.shared.events.send(event).await;
            break;
        }
    }
    std::future::pending().await
}

/// Fences PostgreSQL: the guardian kills all its processes.
async fn fence(job: &JobCx) -> Result<(), JobError> {
    tracing::warn!("asking the guardian to kill all processes of PostgreSQL");
    job.enter(Phase::Fencing).await;
    job.shared.guardian.fence()?;
    if job.wait_empty(Some(FENCE_LIMIT)).await? {
        return Ok(());
    }
    Err(JobError::other(format!(
        "processes of PostgreSQL still run {} after they were killed",
        proto::time::human(FENCE_LIMIT)
    )))
}

/// Stops a postmaster that the guardian does not accept, and kills what is left of it.
async fn stop_unguarded(job: &JobCx, pid: i32, stop: &Stop) -> Result<(), JobError> {
    let postmaster = Process::read(pid);
    let signal = match stop.mode == StopMode::Immediate || has_lost_its_directory(job, pid).await {
        true => rustix::process::Signal::QUIT,
        false => rustix::process::Signal::INT,
    };
    job.enter(Phase::Stopping).await;
    if postmaster.is_some_and(|process| process.signal(signal)) {
        let limit = stop
            .timeout
            .unwrap_or(job.ctx().config().postgresql.pg_ctl_timeout);
        let until = Instant::now() + limit;
        while pgdata::is_alive(pid) && Instant::now() < until {
            job.pause(POLL).await?;
        }
    }
    let dir = job.ctx().data_dir();
    job.blocking(move || {
        let dir = garden_guardian::canonical(&dir);
        let scope = Scope {
            data_dir: Some(dir.as_os_str().as_bytes()),
            postmaster,
            ..Scope::default()
        };
        let survive =
            || std::io::Error::other("processes of PostgreSQL still run after they were killed");
        sweep(&scope, FENCE_LIMIT).map(drop).ok_or_else(survive)
    })
    .await
}

/// `CHECKPOINT` on the local server. Without a `limit`, it may take as long as it makes progress.
pub(crate) async fn checkpoint(shared: &Shared, limit: Option<Duration>) -> Result<(), String> {
    let work = async {
        // A former leader is rewound only after this checkpoint, and the commits that fill the server may wait for it.
        let client = connect::superuser_or_wal_sender(&shared.ctx)
            .await
            .map_err(|err| chain(&err))?;
        // `SET LOCAL`, because this may be the shared monitoring session.
        let sql = "SET LOCAL statement_timeout = 0; CHECKPOINT";
        client.batch_execute(sql).await.map_err(|err| chain(&err))
    };
    let mut work = std::pin::pin!(work);
    let mut before = None;
    loop {
        if let Ok(done) = tokio::time::timeout(limit.unwrap_or(CHECKPOINT_STALL), &mut work).await {
            return done;
        }
        if let Some(limit) = limit {
            return Err(format!(
                "CHECKPOINT took longer than {}",
                proto::time::human(limit)
            ));
        }
        let wakeups = checkpointer_wakeups(shared);
        if std::mem::replace(&mut before, wakeups) == wakeups {
            return Err(format!(
                "CHECKPOINT made no progress for {}",
                proto::time::human(CHECKPOINT_STALL)
            ));
        }
    }
}

/// A number that grows with each write or flush for which the checkpointer has waited.
fn checkpointer_wakeups(shared: &Shared) -> Option<i64> {
    let ProcessSet::Alive(postmaster) = shared.process_set() else {
        return None;
    };
    children::status(
        children::titled(postmaster, "checkpointer")?.pid,
        "voluntary_ctxt_switches:",
    )
}

/// Runs `before_stop`. A failure of the script does not prevent the shutdown.
async fn before_stop(job: &JobCx) -> Result<(), JobError> {
    let config = job.ctx().config();
    let Some(command) = &config.postgresql.before_stop else {
        return Ok(());
    };
    job.phase("before_stop").await;
    let words = shell_words(command).unwrap_or_default();
    let Some(script) = Tool::from_words(&words) else {
        return Ok(());
    };
    match job
        .tool(script.limit(config.postgresql.pg_ctl_timeout))
        .await
    {
        Ok(_) => {}
        Err(JobError::Cancelled) => return Err(JobError::Cancelled),
        Err(failure) => tracing::warn!(%failure, "before_stop failed"),
    }
    Ok(())
}

/// The timeline and the end of the WAL of a cleanly stopped primary. `None` for a standby, whose WAL continues after
/// its last checkpoint record.
async fn shutdown_position(job: &JobCx) -> Option<(Timeline, Lsn)> {
    let control = match controldata::read(job.ctx()).await {
        Ok(control) => control,
        Err(err) => {
            tracing::warn!(
                error = chain(&err),
                "cannot read the final WAL position from the control file"
            );
            return None;
        }
    };
    match control.state {
        ControlState::ShutDown => Some((control.timeline, control.checkpoint_end?)),
        _ => None,
    }
}
