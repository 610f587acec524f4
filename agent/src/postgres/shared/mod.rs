//! What the driver's tasks have in common, and what a job may do with it.

pub(crate) mod callbacks;
pub mod event;
pub mod tool;

use super::PgEvent;
use super::conf::{ConfError, ConfState};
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
use proto::core::seen::{AppliedConf, Failure, JobEnd, Lineage, Upstream};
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

/// How often a state of PostgreSQL is asked for while a job waits for it to change. A connection over a
/// socket costs about 2 ms.
pub(super) const POLL: Duration = Duration::from_millis(20);

/// The processes of the cluster, as the guardian reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ProcessSet {
    /// No report yet: `postmaster.pid` tells.
    #[default]
    Unknown,
    /// None is left.
    Empty,
    /// The postmaster is gone, others are not known to be.
    Orphans,
    /// The postmaster lives.
    Alive(i32),
}

/// Everything that jobs and short tasks share.
pub(crate) struct Shared {
    /// Configuration and programs.
    pub ctx: PgContext,
    /// The operator's scripts.
    pub callbacks: Callbacks,
    /// Parent of the postmaster.
    pub guardian: GuardianClient,
    /// The guardian's reports.
    pub processes: watch::Sender<ProcessSet>,
    /// The configuration that was written last and loaded.
    pub applied: watch::Sender<AppliedConf>,
    /// [`proto::config::Settings::conf_generation`] of the settings that the context has.
    pub generation: AtomicU64,
    /// The configuration that was last asked for.
    pub wanted: watch::Sender<Option<WantedConf>>,
    /// The leader that last responded to a request for its timeline history.
    pub last_leader: watch::Sender<Upstream>,
    /// Copies of logical slots that are not proved to be usable yet.
    pub unproved: watch::Sender<BTreeSet<String>>,
    /// Names were put in force where there were none, and the checkpointer may not know of them yet.
    pub names_unproved: AtomicBool,
    /// The generation of the settings that PostgreSQL has loaded last; `None` until this agent has made it load any.
    pub loaded_generation: watch::Sender<Option<u64>>,
    /// The owner's settings or the source have changed, and `on_reload` was not called for that yet.
    pub reload_untold: AtomicBool,
    /// Gaps between the timelines in the archive are being filled.
    pub filling: Arc<AtomicBool>,
    /// The newest timeline that a leader had, as far as the rules know.
    pub led: watch::Sender<Option<Timeline>>,
    /// The timeline that the running server was started for by its number.
    pub course: watch::Sender<Option<Timeline>>,
    /// The WAL senders of the last sample, and whether each serves a member.
    pub senders: watch::Sender<Vec<(proto::core::seen::WalSender, bool)>>,
    /// Reports to the member loop.
    pub events: mpsc::Sender<PgEvent>,
    /// One writer at a time for the files that this driver owns: a job and a short task may both
    /// write the configuration, and the durable state is read, changed and written back. It guards
    /// files, not memory, and is held over the write.
    pub files: Mutex<()>,
}

impl Shared {
    /// The state of the process set, with `postmaster.pid` as the source while the guardian has not
    /// reported.
    pub fn process_set(&self) -> ProcessSet {
        let known = *self.processes.borrow();
        if known != ProcessSet::Unknown {
            return known;
        }
        match pgdata::running_postmaster(&self.ctx.data_dir()) {
            Some(pid) => ProcessSet::Alive(pid),
            None => ProcessSet::Empty,
        }
    }

    /// The configuration for a server that starts or changes its upstream now.
    pub fn conf_state(&self, standby: bool, follow: &Upstream) -> ConfState {
        // Before the settings are read: newer ones then count as not loaded.
        let generation = self.generation.load(Ordering::Acquire);
        let wanted = self.wanted.borrow();
        let wanted =
            WantedConf::at_start(wanted.as_ref(), generation, &self.ctx.cluster(), standby);
        self.conf_of(wanted, standby, follow)
    }

    /// The configuration for a server that gets this order.
    pub fn conf_ordered(&self, order: WantedConf, standby: bool, follow: &Upstream) -> ConfState {
        let with =
            WantedConf::at_start(Some(&order), order.generation, &self.ctx.cluster(), standby);
        self.conf_of(order.carried_out(with), standby, follow)
    }

    fn conf_of(&self, wanted: WantedConf, standby: bool, follow: &Upstream) -> ConfState {
        let promised = self.promised();
        ConfState {
            upstream: follow.allowed(standby, promised),
            cut_off: standby && promised,
            as_primary: wanted.as_primary,
            sync_names: wanted.sync_names,
            generation: wanted.generation,
            standby,
            timeline: *self.course.borrow(),
            ..ConfState::default()
        }
    }

    /// Whether a promise is stored, or might be: torn state counts as a promise.
    pub fn promised(&self) -> bool {
        pgdata::read_state(&self.ctx.data_dir())
            .or_strictest()
            .promised
            .is_some()
    }

    /// Writes the configuration; returns whether a file changed.
    pub async fn write_conf(&self, state: &ConfState) -> Result<bool, ConfError> {
        let _writer = self.files.lock().await;
        Ok(super::conf::write(&self.ctx, state).await?.changed)
    }

    /// Remembers what PostgreSQL was started with or has loaded.
    pub fn loaded(&self, state: &ConfState) {
        self.loaded_generation.send_replace(Some(state.generation));
        self.ctx.reloads.succeeded();
        self.applied.send_replace(AppliedConf {
            generation: state.generation,
            upstream: state.upstream.clone(),
            sync_names: state.sync_names.clone().unwrap_or_default(),
            as_primary: state.as_primary,
        });
    }

    /// Calls `on_reload` if [`Self::reload_untold`] says that it is due.
    pub fn tell_reload(&self, standby: bool, upstream: &Upstream) {
        if !self.reload_untold.swap(false, Ordering::Relaxed) {
            return;
        }
        let role = match (standby, upstream) {
            (false, _) => "primary",
            (true, Upstream::Remote { .. }) => "standby_leader",
            (true, Upstream::None | Upstream::Member { .. }) => "replica",
        };
        self.callbacks.call("on_reload", role);
    }

    /// Reports where a leader stands.
    pub async fn tell_lineage(&self, lineage: Lineage) {
        // The loop is gone only when the whole agent ends.
        let _ = self.events.send(PgEvent::Lineage(lineage)).await;
    }

    /// What was written has not been read: whoever reads the files next takes it, so the order is
    /// given anew until it is.
    pub fn unread(&self) {
        self.applied.send_modify(|applied| applied.generation = 0);
    }
}

/// One job's view of the driver.
#[derive(Clone)]
pub(crate) struct JobCx {
    /// The driver.
    pub shared: Arc<Shared>,
    /// Which job.
    pub id: JobId,
    /// The guardian had a deadline when this job was ordered: a primary that the job starts must end by it.
    pub bounded: bool,
    /// Fires when the job shall end.
    pub cancel: CancellationToken,
}

impl JobCx {
    /// Configuration and programs.
    pub fn ctx(&self) -> &PgContext {
        &self.shared.ctx
    }

    /// Reports how far the job is.
    pub async fn phase(&self, phase: &str) {
        tracing::debug!(phase, "job phase");
        let event = PgEvent::JobPhase {
            id: self.id,
            phase: phase.to_owned(),
        };
        // The loop is gone only when the whole agent ends.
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

    /// Waits until no process of the cluster is left; `false` after the limit.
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
            Err(_) => Err(JobError::other("a thread that works on files has ended")),
        }
    }
}

/// Why a job ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    /// It was cancelled.
    #[error("the job was cancelled")]
    Cancelled,
    /// It failed.
    #[error("{0}")]
    Failed(Failure),
    /// It failed, and the cause is known. The rules get only the failure; the cause is for operators.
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

    /// Why it failed, if that is known.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::Diagnosed(_, cause) => Some(*cause),
            Self::Cancelled | Self::Failed(_) => None,
        }
    }

    /// A failure without a kind of its own.
    pub fn other(text: impl Into<String>) -> Self {
        Self::Failed(Failure::Other(text.into()))
    }

    /// The data directory is to blame: only a person can change that.
    pub fn of_place(self) -> Self {
        match self {
            Self::Failed(Failure::Other(why)) => Self::Failed(Failure::Place(why)),
            other => other,
        }
    }

    /// The source is to blame, and nothing was changed.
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

/// Work that the first commits of a new primary do not need waits this long. Meanwhile clients log in, and a synchronous
/// standby receives the current WAL segment again.
pub(crate) const FIRST_COMMITS: Duration = Duration::from_millis(200);
