//! Asks another server for its timeline and the history of that timeline.

use super::remote_sql::RemoteSql;
use super::walsender::{self, WalsenderError};
use super::{Role, first_record};
use crate::clock;
use crate::postgres::connect;
use crate::postgres::context::PgContext;
use garden_client::postgres::ConnectError;
use proto::core::seen::{Lineage, OwnCheckpoint, Upstream};
use proto::ids::{MemberName, SystemId};
use proto::wal::{BadHistory, Timeline, TimelineHistory};
use std::time::Duration;
use tokio_postgres::Client;

/// The timeout for all queries together. After it, the next cycle tries again.
pub(super) const LIMIT: Duration = Duration::from_secs(5);

/// The additional time for comparing the first WAL records of a timeline. Its login may wait for the same dead host.
const RECORD_LIMIT: Duration = LIMIT;

/// Why the timeline history of another server could not be read.
#[derive(Debug, thiserror::Error)]
pub enum LineageError {
    /// The connection failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A query failed.
    #[error("could not query the server")]
    Query(#[from] tokio_postgres::Error),
    /// A replication command failed.
    #[error(transparent)]
    Walsender(#[from] WalsenderError),
    /// The history file is malformed.
    #[error("could not parse the timeline history file")]
    History(#[from] BadHistory),
    /// The response lacks a valid value for this field.
    #[error("the server returned no valid {0}")]
    Answer(&'static str),
    /// The server was promoted or demoted between two queries.
    #[error("the server has changed its role or timeline")]
    Changed,
    /// The local side of a comparison is missing.
    #[error("could not read the local data directory")]
    LocalData,
    /// The server did not respond in time.
    #[error("the server did not respond within {}", proto::time::human(LIMIT))]
    Slow,
}

/// Reads the system identifier and the timeline history of `upstream`, and whether it is a primary.
///
/// A replication connection is tried first, because often only the replication user may log in over the network.
/// A timeline that only looks like a local one is marked in the history, as `first_record` describes.
pub async fn ask(
    ctx: &PgContext,
    leader: MemberName,
    upstream: &Upstream,
) -> Result<Lineage, LineageError> {
    let answer = async {
        let (is_primary, system_id, history) = match by_walsender(ctx, upstream).await {
            // `pg_hba.conf` may allow one kind of connection and not the other.
            Err(err) if err.is_refusal() => {
                tracing::debug!(
                    error = crate::postgres::context::chain(&err),
                    "replication login rejected; reading the timeline history by SQL instead"
                );
                let answer = by_sql(ctx, upstream).await;
                if let Err(err) = &answer {
                    tracing::debug!(
                        error = crate::postgres::context::chain(err),
                        "could not read the timeline history by SQL either"
                    );
                }
                // If both fail, report the replication login, because streaming depends on it.
                answer.ok().flatten().ok_or(err)?
            }
            other => other?,
        };
        Ok(Lineage {
            leader,
            at: clock::now(),
            own_checkpoint: OwnCheckpoint::NotCompared,
            is_primary,
            system_id,
            history,
        })
    };
    let mut lineage = tokio::time::timeout(LIMIT, answer)
        .await
        .unwrap_or(Err(LineageError::Slow))?;
    let compared = first_record::compare(ctx, upstream, &lineage.history);
    // Without a result, now or earlier, the history files alone are compared.
    let _ = tokio::time::timeout(RECORD_LIMIT, compared).await;
    first_record::mark(ctx, upstream, &mut lineage.history);
    // The comparison can take longer than the HA rules accept a history as recent.
    lineage.at = clock::now();
    Ok(lineage)
}

impl LineageError {
    /// Whether the server responded and rejected the login.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::Connect(ConnectError::Denied(..) | ConnectError::Other(_))
        )
    }
}

/// Whether the server is a primary, its system identifier, and its timeline history.
type Answer = (bool, SystemId, TimelineHistory);

async fn by_walsender(ctx: &PgContext, upstream: &Upstream) -> Result<Answer, LineageError> {
    let client = connect::replication(ctx, upstream, Role::Replication).await?;
    let is_primary = !walsender::in_recovery(&client).await?;
    let identity = walsender::identify(&client).await?;
    let history = walsender::history(&client, identity.timeline).await?;
    Ok((is_primary, identity.system_id, history))
}

/// Like [`by_walsender`], but with SQL functions that work only on a primary. Returns `None` for a standby.
async fn by_sql(ctx: &PgContext, upstream: &Upstream) -> Result<Option<Answer>, LineageError> {
    let sql = RemoteSql::open(ctx, upstream).await?;
    let rows = sql
        .rows(
            "SELECT system_identifier, pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()) \
             FROM pg_catalog.pg_control_system() WHERE NOT pg_catalog.pg_is_in_recovery()",
        )
        .await?;
    let Some(row) = rows.first() else {
        return Ok(None);
    };
    let [Some(id), Some(segment)] = row.as_slice() else {
        return Err(LineageError::Answer("identifier"));
    };
    let system_id = id
        .parse()
        .map(SystemId)
        .map_err(|_| LineageError::Answer("identifier"))?;
    let timeline = segment
        .get(..8)
        .and_then(|hex| u32::from_str_radix(hex, 16).ok());
    let timeline = timeline
        .map(Timeline)
        .ok_or(LineageError::Answer("timeline"))?;
    if timeline <= Timeline::FIRST {
        return Ok(Some((true, system_id, TimelineHistory::first())));
    }
    // The name of a restore point in the file may be in any encoding.
    let read = format!(
        "SELECT pg_catalog.encode(pg_catalog.pg_read_binary_file('pg_wal/{:08X}.history'), 'escape')",
        timeline.0
    );
    let content = sql.value(&read).await?;
    let content = content.ok_or(LineageError::Answer("history file"))?;
    let history = TimelineHistory::parse(timeline, &content)?;
    Ok(Some((true, system_id, history)))
}

/// `pg_is_in_recovery()`.
pub(crate) async fn in_recovery(client: &Client) -> Result<bool, tokio_postgres::Error> {
    client
        .query_one("SELECT pg_catalog.pg_is_in_recovery()", &[])
        .await?
        .try_get(0)
}
