//! The replication commands `IDENTIFY_SYSTEM` and `TIMELINE_HISTORY` (PostgreSQL documentation, "Streaming Replication
//! Protocol").

use proto::ids::SystemId;
use proto::wal::{BadHistory, Lsn, Timeline, TimelineHistory};
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

/// Why a replication command failed.
#[derive(Debug, thiserror::Error)]
pub enum WalsenderError {
    /// The connection broke, or the server returned an error.
    #[error("a replication command failed")]
    Query(#[from] tokio_postgres::Error),
    /// The response lacks a valid value for this field.
    #[error("the response to a replication command has no valid {0}")]
    Field(&'static str),
    /// The history file is malformed.
    #[error("could not parse the result of TIMELINE_HISTORY")]
    History(#[from] BadHistory),
}

/// The result of `IDENTIFY_SYSTEM`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's identifier.
    pub system_id: SystemId,
    /// The server's current timeline.
    pub timeline: Timeline,
    /// On a primary, the flushed position. On a standby, the greater of the replayed and the received position.
    pub lsn: Lsn,
}

/// Runs `IDENTIFY_SYSTEM`. `client` must be a replication connection.
pub async fn identify(client: &Client) -> Result<Identity, WalsenderError> {
    let row = only_row(client, "IDENTIFY_SYSTEM").await?;
    let text = |name| row.try_get(name).ok().flatten();
    let number = |name| text(name).and_then(|t: &str| t.parse().ok());
    Ok(Identity {
        system_id: SystemId(number("systemid").ok_or(WalsenderError::Field("systemid"))?),
        timeline: number("timeline")
            .and_then(|n: u64| u32::try_from(n).ok())
            .map(Timeline)
            .ok_or(WalsenderError::Field("timeline"))?,
        lsn: text("xlogpos")
            .and_then(|t| t.parse().ok())
            .ok_or(WalsenderError::Field("xlogpos"))?,
    })
}

/// Whether the server is in recovery. `in_hot_standby` suffices, because any standby that accepts connections is a hot
/// standby.
pub async fn in_recovery(client: &Client) -> Result<bool, WalsenderError> {
    let row = only_row(client, "SHOW in_hot_standby").await?;
    let answer = row.try_get(0).ok().flatten();
    answer
        .map(|text| text == "on")
        .ok_or(WalsenderError::Field("in_hot_standby"))
}

/// Reads the history of a timeline. Timeline 1 has no history file.
pub async fn history(
    client: &Client,
    timeline: Timeline,
) -> Result<TimelineHistory, WalsenderError> {
    if timeline <= Timeline::FIRST {
        return Ok(TimelineHistory::first());
    }
    let row = only_row(client, &format!("TIMELINE_HISTORY {timeline}")).await?;
    let content = row
        .try_get("content")
        .ok()
        .flatten()
        .ok_or(WalsenderError::Field("content"))?;
    Ok(TimelineHistory::parse(timeline, content)?)
}

async fn only_row(client: &Client, command: &str) -> Result<SimpleQueryRow, WalsenderError> {
    let messages = client.simple_query(command).await?;
    let row = messages.into_iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    row.ok_or(WalsenderError::Field("row"))
}
