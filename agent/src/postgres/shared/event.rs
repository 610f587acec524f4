//! What the driver reports to the member loop.

use proto::core::seen::Finished;
use proto::core::seen::Health;
use proto::core::seen::Lineage;
use proto::core::seen::LocalPostgres;
use proto::core::seen::Task;
use proto::core::seen::TaskResult;
use proto::ids::JobId;
use proto::time::MonoTime;
use proto::wal::Lsn;
use proto::wal::Timeline;
use std::sync::Arc;

/// What the driver reports.
#[derive(Clone, Debug)]
pub enum PgEvent {
    /// A look at the local PostgreSQL. Every look is reported: that nothing has changed is news, too.
    Sample(Arc<LocalPostgres>),
    /// The checks of the disks and of the postmaster have another result.
    Health(Health),
    /// How far a job is, in its own words.
    JobPhase {
        /// Which job.
        id: JobId,
        /// For REST and people.
        phase: String,
    },
    /// A stop has come so far that nothing is left that could write, and this is where the WAL ends.
    WalEnded {
        /// Which job.
        id: JobId,
        /// Timeline, and the end of the shutdown checkpoint.
        end: (Timeline, Lsn),
    },
    /// A job ended.
    JobEnded(Finished),
    /// A short task ended.
    TaskEnded(Task, TaskResult),
    /// A leader told its lineage; `TaskEnded(Task::Lineage, …)` follows.
    Lineage(Lineage),
    /// A server that starts waits for a command of its own; told again as long as it does, and `None` at the end.
    Waiting(Option<Waiting>),
}

/// A command that the startup process waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// Its process.
    pub pid: i32,
    /// When it began.
    pub since: MonoTime,
    /// The WAL file or history that it is to bring, if its words say so.
    pub file: Option<String>,
}

impl Waiting {
    /// For people. The words of the command are left out: they may hold a password.
    pub fn sentence(&self, now: MonoTime) -> String {
        let (pid, seconds) = (self.pid, now.since(self.since).as_secs());
        let file = self.file.as_deref().unwrap_or("one file");
        format!("restore_command has been running for {seconds} s to fetch {file} (process {pid})")
    }
}
