//! Waits until the archive has all WAL that the primary has written so far.

use super::programs::Programs;
use crate::postgres::{connect, upkeep};
use anyhow::{Result, ensure};

/// The archiver tries a file this many times in a row.
const ATTEMPTS: i64 = 3;

/// Recovery reaches a target time only at a later commit, so an idle primary needs one.
const COMMIT: &str =
    "SET synchronous_commit = local; BEGIN READ WRITE; SELECT txid_current(); COMMIT";

const SWITCH: &str =
    "SELECT pg_walfile_name(pg_switch_wal() - 1), failed_count FROM pg_stat_archiver";

const LEFT: &str = "SELECT (SELECT count(*) FROM pg_ls_archive_statusdir()
    WHERE name LIKE '%.ready' AND left(name, 24) COLLATE \"C\" <= $1), failed_count FROM pg_stat_archiver";

/// An SQL condition: whether this server archives its WAL.
pub(super) const ARCHIVES: &str = "current_setting('archive_mode') <> 'off'
    AND concat(current_setting('archive_command'), current_setting('archive_library', true)) <> ''";

/// Does nothing without an archive. Fails when the archiver fails repeatedly without progress.
pub(super) async fn catch_up(programs: &Programs) -> Result<()> {
    let client = connect::superuser_to(&programs.ctx, None, "garden-agent procedure").await?;
    client
        .batch_execute(&format!("{}; SET statement_timeout = 0", upkeep::SAFE_PATH))
        .await?;
    if !client
        .query_one(&format!("SELECT {ARCHIVES}"), &[])
        .await?
        .try_get::<_, bool>(0)?
    {
        return Ok(());
    }
    client.batch_execute(COMMIT).await?;
    let row = client.query_one(SWITCH, &[]).await?;
    let last: String = row.try_get(0)?;
    let (mut fewest, mut failures_then): (i64, i64) = (i64::MAX, row.try_get(1)?);
    loop {
        let row = client.query_one(LEFT, &[&last]).await?;
        let (left, failures): (i64, i64) = (row.try_get(0)?, row.try_get(1)?);
        if left == 0 {
            return Ok(());
        }
        if std::mem::replace(&mut fewest, left) > left {
            failures_then = failures.saturating_sub(1).max(failures_then);
        }
        ensure!(
            failures - failures_then < ATTEMPTS,
            "archiving fails, and {left} WAL files wait; PostgreSQL's log has the cause"
        );
        programs.doing(format!("{left} WAL files are not archived yet"));
        programs.pause().await?;
    }
}
