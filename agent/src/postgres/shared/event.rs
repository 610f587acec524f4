//! What the task that manages PostgreSQL reports to the HA loop.

use crate::postgres::pgdata::config_versions::Cloned;
use proto::core::seen::Finished;
use proto::core::seen::Health;
use proto::core::seen::Lineage;
use proto::core::seen::LocalPostgres;
use proto::core::seen::Phase;
use proto::core::seen::Task;
use proto::core::seen::TaskResult;
use proto::ids::JobId;
use proto::time::MonoTime;
use proto::wal::Lsn;
use proto::wal::Timeline;
use std::sync::Arc;

/// An event from the task that manages PostgreSQL.
#[derive(Clone, Debug)]
pub enum PgEvent {
    /// A sample of the local PostgreSQL. Unchanged samples are reported too, because they show that the state is
    /// current.
    Sample(Arc<LocalPostgres>),
    /// The result of the disk or postmaster health check has changed.
    Health(Health),
    /// A job has entered a new phase.
    JobPhase {
        /// The job's id.
        id: JobId,
        /// The name of the phase, as shown by the REST API.
        phase: Phase,
    },
    /// A stopping primary has written its shutdown checkpoint, and can write no more WAL.
    WalEnded {
        /// The job's id.
        id: JobId,
        /// Timeline, and the end of the shutdown checkpoint.
        end: (Timeline, Lsn),
    },
    /// A clone has brought these settings. Its server is started when the sender has been dropped.
    Cloned(Box<Cloned>, tokio::sync::mpsc::Sender<()>),
    /// A job ended.
    JobEnded(Finished),
    /// A short task ended.
    TaskEnded(Task, TaskResult),
    /// A leader's timeline history was read. `TaskEnded(Task::Lineage, …)` follows.
    Lineage(Lineage),
    /// A starting server is waiting for `restore_command`. Repeated while it waits, and sent with `None` afterwards.
    Waiting(Option<Waiting>),
}

/// A command that the startup process waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The command's PID.
    pub pid: i32,
    /// When the command started.
    pub since: MonoTime,
    /// The WAL file or history file being fetched, if the command line names it.
    pub file: Option<String>,
}

impl Waiting {
    /// A message for operators. It omits the command line, which may contain a password.
    pub fn sentence(&self, now: MonoTime) -> String {
        let (pid, seconds) = (self.pid, now.since(self.since).as_secs());
        let file = self.file.as_deref().unwrap_or("one file");
        format!("restore_command has been running for {seconds} s to fetch {file} (process {pid})")
    }
}
