//! Checks that the local data's last checkpoint is in the leader's WAL. If the data has run as a second primary on the
//! leader's timeline, as a restored backup does when it is tried, neither positions nor history files show that.

use super::{Role, first_record, lineage, walsender};
use crate::postgres::connect;
use crate::postgres::context::PgContext;
use crate::postgres::pgdata::controldata;
use proto::core::seen::{Lineage, Upstream};
use proto::wal::Lsn;
use std::time::Duration;

/// The timeout for both logins and queries.
const LIMIT: Duration = Duration::from_secs(5);

/// See [`Lineage::lacks_checkpoint`]. `None` also if the leader has removed that WAL, or does not let the agent read it.
pub(crate) async fn lacking(ctx: &PgContext, upstream: &Upstream, theirs: &Lineage) -> Option<Lsn> {
    (theirs.is_primary && matches!(upstream, Upstream::Member { .. })).then_some(())?;
    tokio::time::timeout(LIMIT, compare(ctx, upstream, theirs))
        .await
        .ok()?
}

async fn compare(ctx: &PgContext, upstream: &Upstream, theirs: &Lineage) -> Option<Lsn> {
    let control = controldata::read_all(ctx).await.ok()?;
    let data = &control.data;
    // A primary's start and stop write a checkpoint that is its own redo point. It stays the last one when the data is
    // then started as a standby. Any other checkpoint of a standby has come from a leader.
    let may_be_own = data.state.is_of_a_primary() || data.redo == data.checkpoint;
    // The control file of a new copy may be newer than its WAL.
    let is_copy = control.in_backup
        || tokio::fs::try_exists(ctx.data_dir().join("backup_label"))
            .await
            .ok()?;
    if !may_be_own || is_copy || data.timeline != theirs.history.timeline {
        return None;
    }
    if flushed(ctx, upstream, theirs)
        .await
        .is_some_and(|end| end <= data.checkpoint)
    {
        return Some(data.checkpoint);
    }
    let (file, offset, ours) =
        first_record::local_word(ctx, &control, data.timeline, data.checkpoint, 24).await?;
    // The resource manager of a checkpoint, and the padding before the checksum, are zero unless the WAL is encrypted.
    (ours[1..4] == [0; 3]).then_some(())?;
    let client = lineage::session(ctx, upstream).await.ok()?;
    let query = "SELECT pg_catalog.pg_read_binary_file($1, $2, 8, true)";
    let row = client.query_one(query, &[&file, &offset]).await.ok()?;
    (row.try_get::<_, &[u8]>(0).ok()? != ours).then_some(data.checkpoint)
}

/// The end of the leader's WAL. It is read after our checkpoint, so that it cannot merely be outdated.
async fn flushed(ctx: &PgContext, upstream: &Upstream, theirs: &Lineage) -> Option<Lsn> {
    let client = connect::replication(ctx, upstream, Role::Replication)
        .await
        .ok()?;
    let identity = walsender::identify(&client).await.ok()?;
    let is_same = identity.timeline == theirs.history.timeline
        && !walsender::in_recovery(&client).await.ok()?;
    is_same.then_some(identity.lsn)
}
