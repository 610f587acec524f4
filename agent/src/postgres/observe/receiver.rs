//! Finds and terminates the WAL receiver process of a standby.

use crate::postgres::connect;
use crate::postgres::context::chain;
use crate::postgres::pgdata::children;
use crate::postgres::shared::{ProcessSet, Shared};
use garden_client::postgres::ConnectError;
use garden_guardian::proc::Process;
use rustix::process::Signal;
use std::time::Duration;
use tokio_postgres::Client;

/// Selects the WAL receiver. Before PostgreSQL 19 `pg_stat_wal_receiver` hides a receiver that is
/// still connecting; `pg_stat_activity` shows it.
const PRESENT: &str = "SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_type = 'walreceiver' \
    UNION SELECT pid FROM pg_catalog.pg_stat_wal_receiver WHERE pid IS NOT NULL LIMIT 1";

/// A WAL receiver that is at least `$1` seconds old, and is connecting or waits at the end of a timeline.
const HANGING: &str = "SELECT pid FROM pg_catalog.pg_stat_activity \
    WHERE backend_type = 'walreceiver' \
    AND pg_catalog.clock_timestamp() - backend_start >= pg_catalog.make_interval(secs => $1) \
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_stat_get_wal_receiver() \
    WHERE pid IS NOT NULL AND status NOT IN ('connecting', 'waiting'))";

/// Part of the title of a WAL receiver that has received WAL.
pub(super) const STREAMING: &str = ": walreceiver streaming";

/// The PID of the WAL receiver, if there is one.
pub(crate) async fn find(client: &Client) -> Result<Option<i32>, String> {
    Which::Any.find(client).await
}

/// Terminates the WAL receiver with this PID.
pub(crate) async fn end(shared: &Shared, client: &Client, pid: i32) -> Result<(), String> {
    Which::Any.end(shared, client, pid).await
}

/// Terminates a WAL receiver that has been connecting for at least `limit`; PostgreSQL starts a new one. With a limit of
/// zero, a standby without an upstream also loses a receiver that still streams.
pub(crate) async fn end_if_hanging(shared: &Shared, limit: Duration) -> Result<(), String> {
    let which = match limit.is_zero() && !shared.upstream().streams() {
        true => Which::Any,
        false => Which::Hanging(limit),
    };
    let client = match (
        connect::superuser_even_if_full(&shared.ctx).await,
        shared.process_set(),
    ) {
        // Without a session, only its title shows the state of the receiver. The samples have measured its wait.
        (
            Err(ConnectError::Rejecting(_) | ConnectError::Denied(..)),
            ProcessSet::Alive(postmaster),
        ) => {
            let receiver = children::titled(postmaster, "walreceiver");
            if let Some(process) = receiver.filter(|p| !children::title(p.pid).contains(STREAMING))
            {
                which.terminate(&process, process.pid);
            }
            return Ok(());
        }
        (client, _) => client.map_err(|err| chain(&err))?,
    };
    match which.find(&client).await? {
        Some(pid) => which.end(shared, &client, pid).await,
        None => Ok(()),
    }
}

enum Which {
    Any,
    Hanging(Duration),
}

impl Which {
    async fn find(&self, client: &Client) -> Result<Option<i32>, String> {
        let row = match self {
            Self::Any => client.query_opt(PRESENT, &[]).await,
            Self::Hanging(limit) => client.query_opt(HANGING, &[&limit.as_secs_f64()]).await,
        };
        let row = row.map_err(|err| chain(&err))?;
        row.map(|row| row.try_get(0))
            .transpose()
            .map_err(|err| chain(&err))
    }

    /// Sends SIGTERM, because `pg_terminate_backend` works only for client sessions. The PID is checked again after the
    /// process was found, in case it was reused.
    async fn end(&self, shared: &Shared, client: &Client, pid: i32) -> Result<(), String> {
        let ProcessSet::Alive(postmaster) = shared.process_set() else {
            return Ok(());
        };
        let Some(process) = children::find(postmaster, pid) else {
            return Ok(());
        };
        if self.find(client).await? == Some(pid) {
            self.terminate(&process, pid);
        }
        Ok(())
    }

    fn terminate(&self, process: &Process, pid: i32) {
        match self {
            Self::Any | Self::Hanging(Duration::ZERO) => {
                tracing::info!(pid, "terminating the WAL receiver")
            }
            Self::Hanging(limit) => tracing::warn!(
                pid,
                limit = proto::time::human(*limit),
                "terminating the WAL receiver, because the upstream server has not responded; PostgreSQL starts a new one"
            ),
        }
        process.signal(Signal::TERM);
    }
}
