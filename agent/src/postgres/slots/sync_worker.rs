//! The worker of `sync_replication_slots` (PostgreSQL 17 and later).

use super::super::connect;
use super::super::context::PgContext;
use crate::postgres::context::chain;
use crate::postgres::shared::FIRST_COMMITS;

/// Terminates the slot sync worker, unless it started after the reload and so already uses the new upstream.
const END: &str = "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity \
    WHERE backend_type = 'slotsync worker' AND backend_start < pg_catalog.pg_conf_load_time()";

/// Terminates the worker after `primary_conninfo` has changed; PostgreSQL starts a new one. A worker that waits for a
/// dead primary does not reload, so the failover slots would stall until the TCP timeout.
pub(in crate::postgres) async fn end_outdated(ctx: PgContext) {
    if !ctx.major_version().await.is_ok_and(|major| major >= 17) {
        return;
    }
    tokio::time::sleep(FIRST_COMMITS).await;
    let ended = match connect::superuser(&ctx).await {
        Ok(client) => client.execute(END, &[]).await.map_err(|err| chain(&err)),
        Err(err) => Err(chain(&err)),
    };
    match ended {
        Ok(0) => {}
        Ok(_) => tracing::info!(
            "terminated the slot synchronization worker, which was still connected to the previous upstream server"
        ),
        Err(error) => tracing::warn!(error, "cannot check the slot synchronization worker"),
    }
}
