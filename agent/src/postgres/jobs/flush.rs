//! Writes what an operator's script has copied to disk, before the data counts as complete (S18).
//!
//! Programs such as `cp` and `tar` do not sync, and PostgreSQL does not sync a directory that was shut down cleanly.

use crate::postgres::context::PgContext;
use crate::postgres::pgdata;
use crate::postgres::shared::tool::Tool;
use crate::postgres::shared::{JobCx, JobError};

/// The program that syncs the data directory, with its tablespaces and `pg_wal`. It has no time limit.
pub(crate) fn program(ctx: &PgContext) -> Tool {
    let initdb = Tool::new(ctx.bin("initdb"), ["--sync-only", "--pgdata"]);
    initdb.arg(ctx.data_dir()).dies_with_us()
}

/// Syncs the data directory, and its name, which the script may have created.
pub(super) async fn data_dir(job: &JobCx) -> Result<(), JobError> {
    job.phase("syncing the data directory").await;
    job.tool(program(job.ctx())).await?;
    let dir = job.ctx().data_dir();
    job.blocking(move || match pgdata::sync_parent(&dir) {
        // A parent that is closed to this user has no entry from the script.
        Err(err) if err.kind() == std::io::ErrorKind::PermissionDenied => Ok(()),
        other => other,
    })
    .await
}
