//! Checks that the local data's last checkpoint is in the leader's WAL. If the data has run as a second primary on the
//! leader's timeline, as a restored backup does when it is tried, neither positions nor history files show that.

use super::lineage::{self, LineageError};
use super::remote_sql::RemoteSql;
use super::{Role, first_record, walsender};
use crate::postgres::connect;
use crate::postgres::context::{PgContext, chain};
use crate::postgres::pgdata::controldata;
use proto::core::seen::{Lineage, OwnCheckpoint, Upstream};
use proto::wal::Lsn;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio_postgres::error::SqlState;

/// The pause after a failure, and how often it is doubled. It also delays the comparison with a new leader.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const DOUBLINGS: u32 = 2;

/// Looks for the checkpoint in the WAL of `upstream`.
///
/// # Errors
///
/// A server or the local disk did not respond, so that the result is [`OwnCheckpoint::Unknown`].
pub(crate) async fn compare(
    ctx: &PgContext,
    upstream: &Upstream,
    theirs: &Lineage,
) -> Result<OwnCheckpoint, LineageError> {
    if !theirs.is_primary || !matches!(upstream, Upstream::Member { .. }) {
        return Ok(OwnCheckpoint::NotCompared);
    }
    let compared = tokio::time::timeout(lineage::LIMIT, look_up(ctx, upstream, theirs)).await;
    match compared.unwrap_or(Err(LineageError::Slow)) {
        Err(err) if err.is_refusal() => Ok(OwnCheckpoint::NotCompared),
        other => other,
    }
}

/// Logs the first of a series of failures, and delays the next attempt.
pub(crate) async fn pause_after_failure(compared: Result<OwnCheckpoint, LineageError>) {
    static FAILURES: AtomicU32 = AtomicU32::new(0);
    let Err(err) = compared else {
        return FAILURES.store(0, Ordering::Relaxed);
    };
    let earlier = FAILURES.fetch_add(1, Ordering::Relaxed);
    if earlier == 0 {
        let why = chain(&err);
        tracing::warn!("could not look for the last checkpoint in the leader's WAL: {why}");
    }
    tokio::time::sleep(FIRST_PAUSE * (1 << earlier.min(DOUBLINGS))).await;
}

async fn look_up(
    ctx: &PgContext,
    upstream: &Upstream,
    theirs: &Lineage,
) -> Result<OwnCheckpoint, LineageError> {
    let control = controldata::read_all(ctx)
        .await
        .map_err(|_| LineageError::LocalData)?;
    let data = &control.data;
    // A primary's start and stop write a checkpoint that is its own redo point. It stays the last one when the data is
    // then started as a standby. Any other checkpoint of a standby has come from a leader.
    let may_be_own = data.state.is_of_a_primary() || data.redo == data.checkpoint;
    // The control file of a new copy may be newer than its WAL.
    let is_copy = control.in_backup
        || tokio::fs::try_exists(ctx.data_dir().join("backup_label"))
            .await
            .map_err(|_| LineageError::LocalData)?;
    if !may_be_own || is_copy || data.timeline != theirs.history.timeline {
        return Ok(OwnCheckpoint::NotCompared);
    }
    let lacking = OwnCheckpoint::Lacking(data.checkpoint);
    match flushed(ctx, upstream, theirs).await {
        Ok(end) if end <= data.checkpoint => return Ok(lacking),
        Err(err) if !err.is_refusal() => return Err(err),
        Ok(_) | Err(_) => {}
    }
    let word = first_record::local_word(ctx, &control, data.timeline, data.checkpoint, 24).await;
    // The resource manager of a checkpoint, and the padding before the checksum, are zero unless the WAL is encrypted.
    let Some((file, offset, ours)) = word.filter(|(.., ours)| ours[1..4] == [0; 3]) else {
        return Ok(OwnCheckpoint::NotCompared);
    };
    let sql = RemoteSql::open(ctx, upstream).await?;
    match sql.has_bytes(&file, offset, ours).await {
        Ok(Some(true)) => Ok(OwnCheckpoint::Shared),
        Ok(Some(false)) => Ok(lacking),
        Err(err) if err.code() != Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Err(err.into()),
        Ok(None) | Err(_) => Ok(OwnCheckpoint::NotCompared),
    }
}

/// The end of the leader's WAL. It is read after our checkpoint, so that it cannot merely be outdated.
async fn flushed(
    ctx: &PgContext,
    upstream: &Upstream,
    theirs: &Lineage,
) -> Result<Lsn, LineageError> {
    let client = connect::replication(ctx, upstream, Role::Replication).await?;
    let identity = walsender::identify(&client).await?;
    let is_same =
        identity.timeline == theirs.history.timeline && !walsender::in_recovery(&client).await?;
    is_same.then_some(identity.lsn).ok_or(LineageError::Changed)
}
