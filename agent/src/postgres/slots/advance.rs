//! Advances a standby's copies of logical slots to the positions of the leader's slots.

use super::super::connect;
use super::super::context::PgContext;
use super::{ADVANCE, APPLICATION, STATEMENT_LIMIT};
use crate::postgres::context::chain;
use garden_client::postgres::ConnectError;
use proto::wal::Lsn;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_util::sync::CancellationToken;

/// Drops a slot so that it can be copied again. Only on a standby, because on a primary the consumer depends on the
/// slot.
const DROP_COPY: &str = "SELECT pg_catalog.pg_drop_replication_slot(slot_name) \
    FROM pg_catalog.pg_replication_slots \
    WHERE slot_name = $1 AND NOT active AND pg_catalog.pg_is_in_recovery()";

/// Advances the slots in `targets` (name, database, position) until done or until `stop` is
/// cancelled. There is no timeout, because a slot that is far behind must decode much WAL and would
/// never catch up if it were interrupted. A slot that can no longer be advanced is dropped, so that
/// it is copied again.
pub async fn advance_copies(
    ctx: &PgContext,
    targets: &[(String, String, Lsn)],
    stop: &CancellationToken,
) {
    for (name, database, to) in targets {
        if stop.is_cancelled() {
            return;
        }
        if let Err(error) = advance(ctx, name, database, *to, stop).await {
            let error = chain(&error);
            tracing::warn!(
                slot = name,
                error,
                "the copy of a logical slot cannot be advanced"
            );
        }
    }
}

async fn advance(
    ctx: &PgContext,
    name: &str,
    database: &str,
    to: Lsn,
    stop: &CancellationToken,
) -> Result<(), ConnectError> {
    let failed = |err: tokio_postgres::Error| connect::classify(&err);
    let client = connect::superuser_to(ctx, Some(database), APPLICATION).await?;
    let unlimited = "SET statement_timeout = 0";
    client.batch_execute(unlimited).await.map_err(failed)?;
    // Silence the server log, which would get four lines per advance; the agent reports errors itself. The user may
    // lack the privilege for this setting.
    let quiet = "SET log_min_messages = fatal";
    if let Err(error) = client.batch_execute(quiet).await {
        tracing::debug!(
            error = chain(&error),
            "could not set log_min_messages, so PostgreSQL will log each advance of a slot"
        );
    }
    let pid = "SELECT pg_catalog.pg_backend_pid()";
    let row = client.query_one(pid, &[]).await.map_err(failed)?;
    let pid: i32 = row.try_get(0).map_err(failed)?;
    let to = to.to_string();
    let work = async { client.execute(ADVANCE, &[&name, &to]).await };
    let Some(result) = stop.run_until_cancelled(work).await else {
        return end(ctx, pid).await;
    };
    let Err(err) = result else { return Ok(()) };
    if is_useless(&err) {
        drop_copy(&client, name).await?;
    }
    Err(failed(err))
}

/// Whether this copy of a logical slot can never be advanced: its WAL is gone, or it was
/// invalidated.
fn is_useless(err: &tokio_postgres::Error) -> bool {
    let code = err.code();
    code == Some(&SqlState::UNDEFINED_FILE)
        || code == Some(&SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE)
}

async fn drop_copy(client: &Client, name: &str) -> Result<(), ConnectError> {
    let work = async { client.execute(DROP_COPY, &[&name]).await };
    match tokio::time::timeout(STATEMENT_LIMIT, work).await {
        Ok(done) => done.map(drop).map_err(|err| connect::classify(&err)),
        Err(_) => Err(ConnectError::Silent(format!(
            "no answer within {}",
            proto::time::human(STATEMENT_LIMIT)
        ))),
    }
}

/// Terminates the backend that is advancing a slot. The backend would continue if the client only
/// disconnected.
async fn end(ctx: &PgContext, pid: i32) -> Result<(), ConnectError> {
    let client = connect::superuser(ctx).await?;
    let sql = "SELECT pg_catalog.pg_terminate_backend($1)";
    client
        .execute(sql, &[&pid])
        .await
        .map(drop)
        .map_err(|err| connect::classify(&err))
}
