//! Asks another server for its timeline and the history of that timeline.

use super::Role;
use super::walsender::{self, WalsenderError};
use crate::clock;
use crate::postgres::connect;
use crate::postgres::context::PgContext;
use garden_client::postgres::ConnectError;
use proto::core::seen::{Lineage, Upstream};
use proto::ids::{MemberName, SystemId};
use proto::wal::{BadHistory, Timeline, TimelineHistory};
use std::time::Duration;
use tokio_postgres::Client;

/// For all questions together. A leader that takes longer is asked again in the next cycle.
const LIMIT: Duration = Duration::from_secs(5);

/// Why the lineage is not known.
#[derive(Debug, thiserror::Error)]
pub enum LineageError {
    /// No connection.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A query.
    #[error("ask the server")]
    Query(#[from] tokio_postgres::Error),
    /// The walsender.
    #[error(transparent)]
    Walsender(#[from] WalsenderError),
    /// The history file.
    #[error("read the history file")]
    History(#[from] BadHistory),
    /// An answer that makes no sense.
    #[error("the server gave no usable {0}")]
    Answer(&'static str),
    /// It took too long.
    #[error("the server did not answer within {}", proto::time::human(LIMIT))]
    Slow,
}

/// Asks `upstream` whether it is out of recovery, and by which timelines it got where it is.
///
/// By a walsender first: who may follow a server may ask it so, and often nobody else may log in over the network.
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
                    "asking by SQL instead"
                );
                let answer = by_sql(ctx, upstream).await;
                if let Err(err) = &answer {
                    tracing::debug!(error = crate::postgres::context::chain(err), "nor by SQL");
                }
                // Without the first login nothing streams, so that is the one to tell of.
                answer.ok().flatten().ok_or(err)?
            }
            other => other?,
        };
        Ok(Lineage {
            leader,
            at: clock::now(),
            is_primary,
            system_id,
            history,
        })
    };
    tokio::time::timeout(LIMIT, answer)
        .await
        .unwrap_or(Err(LineageError::Slow))
}

impl LineageError {
    /// The server answered, and does not let this user in.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::Connect(ConnectError::Denied(..) | ConnectError::Other(_))
        )
    }
}

/// A session of the rewind user, or of the superuser where there is no such user yet.
pub(crate) async fn session(ctx: &PgContext, upstream: &Upstream) -> Result<Client, ConnectError> {
    match connect::remote(ctx, upstream, Role::Rewind).await {
        Err(ConnectError::Other(_) | ConnectError::Denied(..))
            if ctx.config().postgresql.rewind.is_some() =>
        {
            connect::remote(ctx, upstream, Role::Superuser).await
        }
        other => other,
    }
}

/// Out of recovery or not, identifier, timelines.
type Answer = (bool, SystemId, TimelineHistory);

async fn by_walsender(ctx: &PgContext, upstream: &Upstream) -> Result<Answer, LineageError> {
    let client = connect::replication(ctx, upstream, Role::Replication).await?;
    let is_primary = !walsender::in_recovery(&client).await?;
    let identity = walsender::identify(&client).await?;
    let history = walsender::history(&client, identity.timeline).await?;
    Ok((is_primary, identity.system_id, history))
}

/// The same through functions, which only a primary can answer; `None` for a standby.
async fn by_sql(ctx: &PgContext, upstream: &Upstream) -> Result<Option<Answer>, LineageError> {
    let client = session(ctx, upstream).await?;
    if in_recovery(&client).await? {
        return Ok(None);
    }
    let row = client
        .query_one(
            "SELECT system_identifier::text, \
             pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()) \
             FROM pg_catalog.pg_control_system()",
            &[],
        )
        .await?;
    let (id, segment): (String, String) = (row.try_get(0)?, row.try_get(1)?);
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
    let file = format!("pg_wal/{:08X}.history", timeline.0);
    let row = client
        .query_one("SELECT pg_catalog.pg_read_binary_file($1)", &[&file])
        .await?;
    let content: Vec<u8> = row.try_get(0)?;
    let history = TimelineHistory::parse(timeline, &String::from_utf8_lossy(&content))?;
    Ok(Some((true, system_id, history)))
}

/// `pg_is_in_recovery()`.
pub(crate) async fn in_recovery(client: &Client) -> Result<bool, tokio_postgres::Error> {
    client
        .query_one("SELECT pg_catalog.pg_is_in_recovery()", &[])
        .await?
        .try_get(0)
}
