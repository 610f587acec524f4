//! Finds a connection for `pg_rewind` on a full source. Unlike the agent's own checks
//! ([`RemoteSql`]), that program cannot work through a WAL sender.
//!
//! It uses a connection that is reserved for superusers. If superusers' commits occupy those too, and wait for a
//! standby, then none is freed before this member has rejoined (guarantee L2). So the newest of those sessions are
//! terminated. That needs nothing of the source's agent, which may be Patroni.
//!
//! The worst case: each job terminates the sum of [`TERMINATED`] sessions, and new clients still take the connections
//! first. The commits of those sessions are not acknowledged, but become visible, as after a client's own cancellation.

use crate::postgres::connect::remote_sql::{RemoteSql, literal};
use crate::postgres::connect::{self, ConninfoKind, Role};
use crate::postgres::context::chain;
use crate::postgres::shared::{JobCx, JobError};
use garden_client::postgres::ConnectError;
use proto::core::seen::Upstream;

/// How many sessions are terminated for the first attempt of a job, and for each one after a lost race.
pub(super) const TERMINATED: [usize; 3] = [1, 4, 16];

/// Identifies a statement of a session.
const STATEMENT: &str = "pid || ' ' || extract(epoch FROM query_start)";

const WAITING: &str =
    "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND backend_type = 'client backend'";

/// How `pg_rewind` logs in.
pub(super) struct Login {
    pub kind: ConninfoKind,
    /// A session with the source, and the statements that have waited for a standby for `garden.patience`.
    stuck: Option<(RemoteSql, Vec<String>)>,
}

impl Login {
    /// Fails if the source is full and its commits do not wait. Any other obstacle is left for `pg_rewind` to report.
    pub(super) async fn find(job: &JobCx, source: &Upstream) -> Result<Self, JobError> {
        let login = async |role| connect::remote(job.ctx(), source, role).await.map(drop);
        let free = |kind| Ok(Self { kind, stuck: None });
        let Err(full @ ConnectError::Full(_)) = login(Role::Rewind).await else {
            return free(ConninfoKind::Rewind);
        };
        let kind = ConninfoKind::RewindAsSuperuser;
        match login(Role::Superuser).await {
            Ok(()) => {
                tracing::info!("pg_rewind logs in as the superuser, because its source is full");
                return free(kind);
            }
            Err(ConnectError::Full(_)) => {}
            Err(_) => return Err(JobError::source(&full)),
        }
        let sql = RemoteSql::of_full(job.ctx(), source).await;
        let sql = sql.map_err(|_| JobError::source(&full))?;
        let query = format!("SELECT {STATEMENT} {WAITING}");
        let waiting = async || sql.column(&query).await;
        let before = waiting().await.map_err(|err| JobError::source(&err))?;
        let patience = job.ctx().cluster().native.patience.duration();
        job.pause(patience).await?;
        let mut stuck = waiting().await.map_err(|err| JobError::source(&err))?;
        stuck.retain(|statement| before.contains(statement));
        if stuck.is_empty() {
            return Err(JobError::source(&full));
        }
        let stuck = Some((sql, stuck));
        Ok(Self { kind, stuck })
    }

    /// Whether the source has no connection for `pg_rewind` before [`Self::make_room`].
    pub(super) fn needs_room(&self) -> bool {
        self.stuck.is_some()
    }

    /// Terminates up to `count` of the sessions that still wait. Call it immediately before `pg_rewind` starts.
    pub(super) async fn make_room(&self, count: usize) {
        let Some((sql, stuck)) = &self.stuck else {
            return;
        };
        let stuck: Vec<String> = stuck.iter().map(|statement| literal(statement)).collect();
        let terminate = format!(
            "SELECT pid, pg_terminate_backend(pid) FROM \
             (SELECT pid {WAITING} AND {STATEMENT} IN ({}) ORDER BY query_start DESC LIMIT {count}) newest",
            stuck.join(", ")
        );
        match sql.column(&terminate).await {
            Ok(pids) if pids.is_empty() => {}
            Ok(pids) => tracing::warn!(
                pids = pids.join(","),
                "the source has no connection left for pg_rewind, and its commits wait for a standby. Terminated \
                 waiting sessions there; their transactions are committed, but were not acknowledged"
            ),
            Err(err) => tracing::warn!(
                "could not free a connection for pg_rewind on its source: {}",
                chain(&err)
            ),
        }
    }
}
