//! The state that the PostgreSQL jobs and tasks share, the context of a job, and job errors.
//!
//! `event` defines the reports to the HA loop, `tool` runs external programs, and `callbacks` runs
//! the operator's callbacks.

pub(crate) mod callbacks;
pub mod event;
pub mod tool;

use super::PgEvent;
use super::conf::{ConfError, ConfState};
use super::connect::same_number;
use super::context::chain;
use super::context::{PgContext, ProgramError};
use super::pgdata;
use super::pgdata::controldata::ControlError;
use crate::guardian::{GuardianClient, GuardianError};
use callbacks::Callbacks;
use garden_client::postgres::ConnectError;
use garden_client::postgres::causes;
use proto::core::decision::WantedConf;
use proto::core::reason::{Cause, Diagnosis};
use proto::core::seen::{AppliedConf, Failure, JobEnd, Lineage, Phase, Upstream};
use proto::ids::JobId;
use proto::wal::Timeline;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tool::{Tool, ToolError};

/// The polling interval while a job waits for PostgreSQL to change its state. A connection over a socket costs about 2
/// ms.
pub(super) const POLL: Duration = Duration::from_millis(20);

/// The state of the local PostgreSQL processes, as the guardian (the postmaster's parent) reports
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ProcessSet {
    /// The guardian (the postmaster's parent) has not reported yet, so `postmaster.pid` is used.
    #[default]
    Unknown,
    /// No process is running.
    Empty,
    /// The postmaster has exited, but its children may still be running.
    Orphans,
    /// The postmaster with this PID is running.
    Alive(i32),
}

/// The result of a trial backup, which spares its source another one for a while.
#[derive(Clone, Debug)]
pub(crate) struct Trial {
    /// The server that was read.
    pub source: Upstream,
    /// When the agent may read it again by itself.
    pub rests_until: tokio::time::Instant,
    /// The error, if the source could not be read whole.
    pub result: Result<(), String>,
}

/// Everything that jobs and short tasks share.
pub(crate) struct Shared {
    /// Configuration and programs.
    pub ctx: PgContext,
    /// Runs the operator's callbacks.
    pub callbacks: Callbacks,
    /// The connection to the guardian, which is the postmaster's parent.
    pub guardian: GuardianClient,
    /// The process state that the guardian reported last.
    pub processes: watch::Sender<ProcessSet>,
    /// The postmaster that the last sample has found. The guardian may not know it.
    pub sampled: watch::Sender<Option<i32>>,
    /// The configuration that was written last and loaded; `None` until this agent has done that.
    pub applied: watch::Sender<Option<AppliedConf>>,
    /// The version number of the settings in `ctx` ([`proto::config::Settings::conf_generation`]).
    pub generation: AtomicU64,
    /// The configuration that the HA loop last requested.
    pub wanted: watch::Sender<Option<WantedConf>>,
    /// The leader that last responded to a request for its timeline history.
    pub last_leader: watch::Sender<Upstream>,
    /// Copies of logical slots that are not proved to be usable yet.
    pub unproved: watch::Sender<BTreeSet<String>>,
    /// The last sample was of a [closed](proto::core::seen::SqlSample::closed) standby.
    pub closed: AtomicBool,
    /// The generation of the settings that PostgreSQL has loaded last; `None` until this agent has made it load any.
    pub loaded_generation: watch::Sender<Option<u64>>,
    /// The last generation of the settings that is due to the operator.
    pub operators_generation: AtomicU64,
    /// The operator's settings or the upstream have changed, and `on_reload` has not run yet.
    pub reload_untold: AtomicBool,
    /// History files for skipped timeline numbers are being archived.
    pub filling: Arc<AtomicBool>,
    /// The newest timeline that a leader had, as far as the HA rules know.
    pub led: watch::Sender<Option<Timeline>>,
    /// See [`proto::core::Standing::archive_off`].
    pub archive_off: AtomicBool,
    /// Whether etcd had no leader key when it was last read.
    pub leaderless: watch::Sender<bool>,
    /// The `recovery_target_timeline` of the running server; `None` means `latest`.
    pub course: watch::Sender<Option<Timeline>>,
    /// The WAL senders of the last sample, and whether each serves a member.
    pub senders: watch::Sender<Vec<(proto::core::seen::WalSender, bool)>>,
    /// The host names in the member keys.
    pub hosts: watch::Sender<BTreeSet<String>>,
    /// The last request for a reinitialization that is not to check its source.
    pub unchecked_reinit: watch::Sender<Option<u64>>,
    /// The result of the last trial backup.
    pub last_trial: watch::Sender<Option<Trial>>,
    /// See [`proto::core::seen::LocalPostgres::clean_stop`].
    pub clean_stop: watch::Sender<proto::core::seen::CleanStop>,
    /// Reports to the HA loop.
    pub events: mpsc::Sender<PgEvent>,
    /// Serializes writes to the configuration files and the state file, which a job and a short task may attempt at the
    /// same time. It is held during the whole update.
    pub files: Mutex<()>,
}

impl Shared {
    /// Which processes run. That the guardian knows none proves nothing, so a postmaster that the HA rules have seen
    /// counts for as long as it lives.
    pub fn process_set(&self) -> ProcessSet {
        let known = *self.processes.borrow();
        let found = match known {
            ProcessSet::Alive(_) | ProcessSet::Orphans => return known,
            ProcessSet::Empty => self.sampled.borrow().filter(|pid| pgdata::is_alive(*pid)),
            ProcessSet::Unknown => pgdata::running_postmaster(&self.ctx.data_dir()),
        };
        found.map_or(ProcessSet::Empty, ProcessSet::Alive)
    }

    /// Makes the guardian supervise this postmaster, unless it has one.
    ///
    /// # Errors
    /// The guardian has refused, or cannot be reached.
    pub async fn hand_over(&self, pid: i32) -> Result<(), GuardianError> {
        if self.guardian.postmaster().is_none() {
            self.guardian.adopt(pid).await?;
        }
        self.note_guarded(pid);
        Ok(())
    }

    /// Notes the guardian's response that it supervises this postmaster, unless it has reported the exit since.
    pub fn note_guarded(&self, pid: i32) {
        self.processes.send_if_modified(|set| {
            let is_news = matches!(*set, ProcessSet::Unknown | ProcessSet::Empty)
                && self.guardian.postmaster() == Some(pid);
            if is_news {
                *set = ProcessSet::Alive(pid);
            }
            is_news
        });
    }

    /// The configuration for a server that starts or changes its upstream now.
    pub fn conf_state(&self, standby: bool, follow: &Upstream) -> ConfState {
        // The generation is read before the settings, so that a concurrent change counts as not loaded.
        let generation = self.generation.load(Ordering::Acquire);
        let wanted = self.wanted.borrow();
        let wanted =
            WantedConf::at_start(wanted.as_ref(), generation, &self.ctx.cluster(), standby);
        self.conf_of(wanted, standby, follow)
    }

    /// The configuration that results from a request of the HA rules.
    pub fn conf_ordered(&self, order: WantedConf, standby: bool, follow: &Upstream) -> ConfState {
        let with =
            WantedConf::at_start(Some(&order), order.generation, &self.ctx.cluster(), standby);
        self.conf_of(order.carried_out(with), standby, follow)
    }

    fn conf_of(&self, wanted: WantedConf, standby: bool, follow: &Upstream) -> ConfState {
        let is_cut_off = self.is_cut_off();
        ConfState {
            upstream: follow.allowed(standby, is_cut_off),
            cut_off: standby && is_cut_off,
            archive_off: standby && self.archive_off.load(Ordering::Relaxed),
            as_primary: wanted.as_primary,
            sync_names: wanted.sync_names().map(str::to_owned),
            generation: wanted.generation,
            standby,
            timeline: *self.course.borrow(),
            ..ConfState::default()
        }
    }

    /// Whether the state file records that this standby must stay disconnected from an old leader
    /// (a cut-off). Also `true` if the file is unreadable.
    pub fn is_cut_off(&self) -> bool {
        pgdata::read_state(&self.ctx.data_dir())
            .or_strictest()
            .cut_off_epoch
            .is_some()
    }

    /// The upstream that this agent has configured, if any.
    pub fn upstream(&self) -> Upstream {
        let applied = self.applied.borrow();
        applied
            .as_ref()
            .map_or(Upstream::None, |conf| conf.upstream.clone())
    }

    /// Writes the configuration; returns whether a file changed.
    pub async fn write_conf(&self, state: &ConfState) -> Result<bool, ConfError> {
        if !matches!(self.process_set(), ProcessSet::Alive(_)) {
            self.ctx.clashes.with(|found| found.asked = None);
        }
        let waited = same_number::ask_once(&self.ctx, &state.upstream).await;
        let _writer = self.files.lock().await;
        // S19: a cut-off may have overtaken this write, and must not be undone.
        if waited && self.is_cut_off() {
            return Err(ConfError::CutOff);
        }
        if !state.has_sync_names() {
            self.ctx.commit_proof.writes_empty();
        }
        Ok(super::conf::write(&self.ctx, state).await?.changed)
    }

    /// Remembers what PostgreSQL was started with or has loaded.
    pub fn loaded(&self, state: &ConfState) {
        self.loaded_generation.send_replace(Some(state.generation));
        self.ctx.reloads.succeeded();
        if state.has_sync_names() {
            self.ctx.commit_proof.signalled();
        }
        self.applied.send_replace(Some(AppliedConf {
            generation: state.generation,
            upstream: state.upstream.clone(),
            sync_names: state.sync_names.clone().unwrap_or_default(),
            as_primary: state.as_primary,
            archive_off: state.cut_off || state.archive_off,
        }));
    }

    /// Runs the `on_reload` callback if it is pending ([`Self::reload_untold`]).
    pub fn tell_reload(&self, standby: bool, upstream: &Upstream) {
        if !self.reload_untold.swap(false, Ordering::Relaxed) {
            return;
        }
        let role = match (standby, upstream) {
            (false, _) => "primary",
            (true, Upstream::Remote { .. }) => "standby_leader",
            (true, Upstream::None | Upstream::Member { .. } | Upstream::Voter { .. }) => "replica",
        };
        self.callbacks.call("on_reload", role);
    }

    /// Reports a leader's timeline history to the HA loop.
    pub async fn tell_lineage(&self, lineage: Lineage) {
        // Sending fails only while the agent is exiting.
        let _ = self.events.send(PgEvent::Lineage(lineage)).await;
    }

    /// Records that the configuration files were written but not loaded. Any later reload would
    /// apply them unnoticed, so the HA rules must repeat their reload request until it succeeds.
    pub fn unread(&self) {
        self.applied.send_modify(|applied| {
            if let Some(applied) = applied {
                applied.generation = 0;
            }
        });
    }
}

/// The context in which one job runs.
#[derive(Clone)]
pub(crate) struct JobCx {
    /// The state that all PostgreSQL jobs and tasks share.
    pub shared: Arc<Shared>,
    /// The job's id.
    pub id: JobId,
    /// The guardian process had a deadline for killing PostgreSQL when this job was requested. If
    /// so, the job may start a primary only while a deadline is still in force.
    pub bounded: bool,
    /// Signals that the job was cancelled.
    pub cancel: CancellationToken,
}

impl JobCx {
    /// Configuration and programs.
    pub fn ctx(&self) -> &PgContext {
        &self.shared.ctx
    }

    /// Reports a phase on which no rule depends.
    pub async fn phase(&self, text: &str) {
        self.enter(Phase::Step(text.to_owned())).await;
    }

    /// Reports the job's current phase.
    pub async fn enter(&self, phase: Phase) {
        tracing::debug!(phase = phase.to_string(), "job phase");
        let event = PgEvent::JobPhase { id: self.id, phase };
        // Sending fails only while the agent is exiting.
        let _ = self.shared.events.send(event).await;
    }

    /// Ends the job here if it was cancelled.
    pub fn check(&self) -> Result<(), JobError> {
        if self.cancel.is_cancelled() {
            Err(JobError::Cancelled)
        } else {
            Ok(())
        }
    }

    /// Runs a program that must succeed.
    pub async fn tool(&self, mut tool: Tool) -> Result<tool::Output, JobError> {
        let config = self.ctx().config();
        let pg = &config.postgresql;
        let users = [
            Some(&pg.superuser),
            Some(&pg.replication),
            pg.rewind.as_ref(),
        ];
        let passwords = users
            .into_iter()
            .flatten()
            .filter_map(|user| user.password.clone());
        tool.hidden.extend(passwords);
        Ok(tool::succeed(tool, &self.cancel).await?)
    }

    /// Waits, or ends the job when it is cancelled meanwhile.
    pub async fn pause(&self, time: Duration) -> Result<(), JobError> {
        let slept = self
            .cancel
            .run_until_cancelled(tokio::time::sleep(time))
            .await;
        slept.ok_or(JobError::Cancelled)
    }

    /// Waits until all local PostgreSQL processes have exited. Returns `false` after `limit`.
    pub async fn wait_empty(&self, limit: Option<Duration>) -> Result<bool, JobError> {
        let mut processes = self.shared.processes.subscribe();
        let emptied = processes.wait_for(|set| *set == ProcessSet::Empty);
        let bounded = async {
            match limit {
                Some(limit) => tokio::time::timeout(limit, emptied).await.is_ok(),
                None => emptied.await.is_ok(),
            }
        };
        self.cancel
            .run_until_cancelled(bounded)
            .await
            .ok_or(JobError::Cancelled)
    }

    /// Runs blocking work on files on a worker thread.
    pub async fn blocking<T, F>(&self, work: F) -> Result<T, JobError>
    where
        T: Send + 'static,
        F: FnOnce() -> io::Result<T> + Send + 'static,
    {
        let span = tracing::Span::current();
        match tokio::task::spawn_blocking(move || span.in_scope(work)).await {
            Ok(done) => Ok(done?),
            Err(_) => Err(JobError::other("a file operation was aborted unexpectedly")),
        }
    }
}

/// Why a job ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    /// The job was cancelled.
    #[error("the job was cancelled")]
    Cancelled,
    /// The job failed.
    #[error("{0}")]
    Failed(Failure),
    /// The job failed for a known cause. The HA rules get only the failure; the cause selects the
    /// advice for operators.
    #[error("{0}")]
    Diagnosed(Failure, Cause),
}

impl JobError {
    /// A failure with its cause, if that is known.
    pub fn caused(failure: Failure, cause: Option<Cause>) -> Self {
        match cause {
            Some(cause) => Self::Diagnosed(failure, cause),
            None => Self::Failed(failure),
        }
    }

    /// The cause of the failure, if known.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::Diagnosed(_, cause) => Some(*cause),
            // Any step that writes a file can meet a full disk, before PostgreSQL could log it.
            Self::Failed(failure) => {
                causes::of_output(&failure.to_string()).filter(|cause| *cause == Cause::DiskFull)
            }
            Self::Cancelled => None,
        }
    }

    /// An unclassified failure.
    pub fn other(text: impl Into<String>) -> Self {
        Self::Failed(Failure::Other(text.into()))
    }

    /// Classifies the failure as a problem with the data directory that only an operator can fix.
    pub fn of_place(self) -> Self {
        match self {
            Self::Failed(Failure::Other(why)) => Self::Failed(Failure::Place(why)),
            other => other,
        }
    }

    /// A failure of the source server, before any local data was changed.
    pub fn source(err: &(dyn std::error::Error + 'static)) -> Self {
        let cause = err.downcast_ref().and_then(ConnectError::cause);
        Self::caused(Failure::SourceUnavailable(chain(err)), cause)
    }
}

impl From<Diagnosis> for JobError {
    fn from(diagnosis: Diagnosis) -> Self {
        Self::caused(Failure::Other(diagnosis.text), diagnosis.cause)
    }
}

impl From<ConnectError> for JobError {
    fn from(err: ConnectError) -> Self {
        Self::caused(Failure::Other(chain(&err)), err.cause())
    }
}

impl From<JobError> for JobEnd {
    fn from(err: JobError) -> Self {
        match err {
            JobError::Cancelled => Self::Cancelled,
            JobError::Failed(failure) | JobError::Diagnosed(failure, _) => Self::Failed(failure),
        }
    }
}

impl From<ToolError> for JobError {
    fn from(err: ToolError) -> Self {
        match &err {
            ToolError::Cancelled { .. } => Self::Cancelled,
            ToolError::Failed { said, .. } => {
                Self::caused(Failure::Other(chain(&err)), causes::of_output(said))
            }
            _ => Self::other(chain(&err)),
        }
    }
}

macro_rules! other_failures {
    ($($kind:ty),+) => {
        $(impl From<$kind> for JobError {
            fn from(err: $kind) -> Self {
                Self::other(chain(&err))
            }
        })+
    };
}
other_failures!(
    io::Error,
    ConfError,
    ControlError,
    GuardianError,
    ProgramError,
    tokio_postgres::Error
);

/// How long non-urgent work is delayed after a promotion, so that it does not slow down the first
/// commits. During this time clients log in, and a synchronous standby receives the current WAL
/// segment again.
pub(crate) const FIRST_COMMITS: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;
    use nix::errno::Errno;

    #[test]
    fn a_full_disk_is_recognized_in_the_agents_own_writes() {
        let cause = |errno: Errno| JobError::from(io::Error::from(errno)).cause();
        assert_eq!(cause(Errno::ENOSPC), Some(Cause::DiskFull));
        assert_eq!(cause(Errno::EDQUOT), Some(Cause::DiskFull));
        assert_eq!(cause(Errno::EACCES), None);
    }
}
