//! Frees the standbys that have only the first part of the former primary's last record.
//!
//! If that record continues in the next segment, a standby asks the new primary for that segment, and sees that the
//! record was abandoned only when the segment arrives (PostgreSQL source, `XLogPageRead`). An idle primary never sends it,
//! nor does one whose commits wait for that standby. A primary whose disk is full always ends in such a record.

use crate::postgres::connect;
use crate::postgres::context::{PgContext, chain};

/// Begins the next segment with an empty transaction, if less than 1 MB of this one is left. That covers a record with
/// the largest number of page images, and bounds the padding that the first commits may have to wait for.
const NEXT_SEGMENT: &str = "SET LOCAL synchronous_commit = local; \
    SELECT pg_catalog.pg_switch_wal(), pg_catalog.txid_current() FROM pg_catalog.pg_control_init() \
    WHERE bytes_per_wal_segment - (pg_catalog.pg_current_wal_insert_lsn() - '0/0') % bytes_per_wal_segment < 1048576";

/// Runs after a promotion.
pub(super) async fn pass(ctx: PgContext) {
    // A login would compete with the first commits.
    let session = match ctx.kept.session() {
        Some(kept) => Ok(kept),
        None => connect::superuser_even_if_full(&ctx).await,
    };
    let done = match session {
        Ok(client) => client
            .batch_execute(NEXT_SEGMENT)
            .await
            .map_err(|err| chain(&err)),
        Err(err) => Err(chain(&err)),
    };
    if let Err(error) = done {
        tracing::warn!(
            error,
            "could not finish the WAL segment, so a standby may stream only after more writes"
        );
    }
}
