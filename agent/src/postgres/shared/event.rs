//! What the driver reports to the member loop.

use crate::postgres::observe::waits::Waiting;
use proto::core::seen::Finished;
use proto::core::seen::Health;
use proto::core::seen::Lineage;
use proto::core::seen::LocalPostgres;
use proto::core::seen::Task;
use proto::core::seen::TaskResult;
use proto::ids::JobId;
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
