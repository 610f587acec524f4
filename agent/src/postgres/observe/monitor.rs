//! The monitoring query, and the parsing of its result.

use super::backlog::{STARTUP, Startup};
use crate::postgres::conf::guc::{self, Setting};
use crate::postgres::connect;
use crate::postgres::lossy::{self, Lossy};
use garden_client::postgres::ConnectError;
use proto::core::seen::{CommitWait, Receiver, SlotRow, SqlSample, WalSender};
use proto::wal::{Lsn, Timeline};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_postgres::{Client, Row, Statement};

/// Keeps a session's statements out of PostgreSQL's log.
pub(super) const QUIET: &str =
    "SET log_statement = none; SET log_duration = off; SET log_min_duration_statement = -1";

/// Why there is no sample.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MonitorError {
    /// The connection failed or broke.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// This column of the result could not be parsed.
    #[error("the result of the monitoring query has no valid {0}")]
    Answer(&'static str),
    /// The timeline of a standby is unknown, so its position cannot be compared.
    #[error("{0}")]
    Timeline(String),
}

impl From<tokio_postgres::Error> for MonitorError {
    fn from(err: tokio_postgres::Error) -> Self {
        Self::Connect(connect::classify(&err))
    }
}

impl MonitorError {
    /// Whether a server restart may have broken the session, so that a retry in a new session is useful. False after a
    /// statement timeout.
    pub(crate) fn may_be_stale(&self) -> bool {
        !matches!(self, Self::Connect(ConnectError::Cancelled(_)))
    }
}

/// The parts of the result that are not passed to the HA loop.
pub(crate) struct Details {
    /// The startup process of a standby that has received nothing yet.
    pub startup: Option<Startup>,
    /// The file into which a primary writes its next byte of WAL.
    pub wal_file: Option<String>,
    /// When the configuration files were last read.
    pub loaded: String,
}

/// The monitoring session, with its prepared query.
#[derive(Debug)]
pub(crate) struct Session {
    client: Arc<Client>,
    sample: Statement,
    version: u32,
    /// A crash recovery ends every session, so this pid is read only once.
    checkpointer: Option<i32>,
}

/// One statement, so that all values are from the same moment. Functions that fail in the wrong role are guarded by
/// `CASE`, which is safe because none is immutable (PostgreSQL documentation, "Expression Evaluation Rules"). `SLOTS`
/// is replaced by version-specific columns, `ROWS` by the rows as JSON, and `STARTUP` by the query of that name.
/// A WAL receiver that is still
/// connecting is omitted: the view hides it before PostgreSQL 19, and later shows it as `connecting`.
const SAMPLE: &str = "\
WITH role AS (SELECT pg_catalog.pg_is_in_recovery() AS recovering), \
receiver AS (SELECT status, sender_host, sender_port, slot_name, received_tli, written_lsn, \
  flushed_lsn, latest_end_lsn FROM pg_catalog.pg_stat_get_wal_receiver() \
  WHERE pid IS NOT NULL AND status <> 'connecting') \
SELECT recovering, \
 CASE WHEN NOT recovering THEN \
   pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn() + 1) END, \
 CASE WHEN NOT recovering THEN pg_catalog.pg_current_wal_flush_lsn()::text END, \
 CASE WHEN recovering THEN pg_catalog.pg_last_wal_receive_lsn()::text END, \
 CASE WHEN recovering THEN pg_catalog.pg_last_wal_replay_lsn()::text END, \
 CASE WHEN recovering THEN pg_catalog.pg_is_wal_replay_paused() ELSE false END, \
 CASE WHEN recovering THEN pg_catalog.to_char(pg_catalog.pg_last_xact_replay_timestamp(), \
   'YYYY-MM-DD HH24:MI:SS.USTZH:TZM') END, \
 (SELECT pg_catalog.row_to_json(receiver)::text FROM receiver), \
 pg_catalog.to_char(pg_catalog.pg_postmaster_start_time(), 'YYYY-MM-DD HH24:MI:SS.USTZH:TZM'), \
 pg_catalog.current_setting('server_version_num')::int4, \
 pg_catalog.current_setting('restore_command') <> '', \
 pg_catalog.current_setting('synchronous_standby_names'), \
 pg_catalog.current_setting('synchronous_commit'), \
 (SELECT ROWS FROM (SELECT pid, usename, \
   COALESCE(application_name, '') AS application_name, pg_catalog.host(client_addr) AS client_addr, \
   state, sync_state, sync_priority, write_lsn, flush_lsn, replay_lsn, \
   NOT EXISTS (SELECT FROM pg_catalog.pg_stat_get_activity(r.pid) WHERE wait_event = 'WalSenderMain') \
     AND sync_priority > 0 AS busy, \
   CASE WHEN NOT recovering THEN flush_lsn > pg_catalog.pg_current_wal_flush_lsn() END AS ahead, \
   (SELECT slot_name FROM pg_catalog.pg_replication_slots WHERE active_pid = r.pid AND NOT temporary LIMIT 1) AS slot \
   FROM pg_catalog.pg_stat_replication r) s), \
 (SELECT ROWS FROM (SELECT slot_name, slot_type, \
   database, plugin, active, temporary, xmin IS NOT NULL AS has_xmin, restart_lsn, confirmed_flush_lsn, \
   CASE WHEN slot_type = 'logical' AND active THEN (SELECT (pg_catalog.regexp_match(query, \
     '^START_REPLICATION +SLOT +[^ ]+ +LOGICAL +([0-9A-F]{1,8}/[0-9A-F]{1,8})', 'i'))[1] \
     FROM pg_catalog.pg_stat_get_activity(active_pid) WHERE backend_type = 'walsender') END AS requested_lsn, \
   SLOTS FROM pg_catalog.pg_replication_slots) s), \
 CASE WHEN recovering AND NOT EXISTS (SELECT FROM receiver) THEN \
   (SELECT EXTRACT(epoch FROM pg_catalog.clock_timestamp() - backend_start)::float8 \
    FROM pg_catalog.pg_stat_activity WHERE backend_type = 'walreceiver' LIMIT 1) END, \
 CASE WHEN recovering AND pg_catalog.pg_last_wal_receive_lsn() IS NULL THEN STARTUP END, \
 pg_catalog.current_setting('recovery_target_timeline'), \
 pg_catalog.pg_conf_load_time()::text \
FROM role";

/// Columns of `pg_replication_slots` that depend on the PostgreSQL version: `wal_status` with 13,
/// `conflicting` with 16, `failover`, `synced` and `invalidation_reason` with 17.
fn slot_columns(version: u32) -> &'static str {
    match version / 10_000 {
        ..=15 => "COALESCE(wal_status = 'lost', false) AS lost, false AS failover, false AS synced",
        16 => {
            "COALESCE(wal_status = 'lost' OR conflicting, false) AS lost, false AS failover, \
             false AS synced"
        }
        _ => {
            "COALESCE(wal_status = 'lost' OR invalidation_reason IS NOT NULL, false) AS lost, \
             failover, synced"
        }
    }
}

impl Session {
    /// Prepares the query for the server's version.
    pub(crate) async fn open(client: Arc<Client>) -> Result<Self, MonitorError> {
        // The query runs every second, and would fill the log. It also works if these settings are refused.
        let version = "SELECT pg_catalog.current_setting('server_version_num')::int4, \
            (SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_type = 'checkpointer' LIMIT 1)";
        let (_, row) = tokio::join!(client.batch_execute(QUIET), client.query_one(version, &[]));
        let row = row?;
        let version = u32::try_from(column::<i32>(&row, 0, "server_version_num")?).unwrap_or(0);
        let text = SAMPLE
            .replace("SLOTS", slot_columns(version))
            .replace("ROWS", &lossy::bytes_of("json_agg(row_to_json(s))::text"))
            .replace("STARTUP", STARTUP);
        let sample = client.prepare(&text).await?;
        Ok(Self {
            client,
            sample,
            version,
            checkpointer: column(&row, 1, "checkpointer")?,
        })
    }

    /// The connection, for other short queries.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Runs the monitoring query. The caller fills in `pending_restart`, `commit_wait`, `lower_bound`, and the timeline
    /// of a standby without a WAL receiver.
    pub(crate) async fn sample(&self) -> Result<(SqlSample, Details), MonitorError> {
        let row = self.client.query_one(&self.sample, &[]).await?;
        let mut sample = read(&row)?;
        sample.server_version = self.version;
        sample.checkpointer = self.checkpointer;
        let startup = column::<Option<String>>(&row, 16, "startup process")?;
        let details = Details {
            startup: json(startup, "startup process")?,
            wal_file: column(&row, 1, "WAL file")?,
            loaded: column(&row, 18, "pg_conf_load_time")?,
        };
        Ok((sample, details))
    }

    /// The settings that are pending a restart. The new values come from `pg_file_settings`, which parses all
    /// configuration files.
    pub(crate) async fn pending_restart(&self) -> Result<Pending, MonitorError> {
        let rows = self.client.query(PENDING, &[]).await?;
        let text = |row: &Row, index: usize| row.try_get::<_, Option<String>>(index).ok().flatten();
        let mut pending = Pending::default();
        for row in &rows {
            let setting = Setting {
                setting: text(row, 1).unwrap_or_default(),
                unit: text(row, 2),
                vartype: text(row, 3).unwrap_or_default(),
            };
            let Some(name) = text(row, 0) else { continue };
            let old = guc::human(&setting.setting, &setting);
            let new = guc::human(&text(row, 4).unwrap_or_default(), &setting);
            if let Some(value) = text(row, 5).filter(|value| guc::human(value, &setting) != new) {
                pending.without_effect.insert(name.clone(), value);
            }
            // Skip equal values. `pending_restart` can remain set for a setting that was raised to the primary's value.
            if old != new {
                pending.settings.insert(name, (old, new));
            }
        }
        Ok(pending)
    }
}

/// What differs between a running server and its configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pending {
    /// The current value and the value after a restart, formatted for display.
    pub settings: BTreeMap<String, (String, String)>,
    /// Values set by `ALTER SYSTEM` that the command line overrides.
    pub without_effect: BTreeMap<String, String>,
}

/// Selects the settings that are pending a restart. Includes those that were raised to the primary's values, because
/// PostgreSQL sets `pending_restart` for a command-line value only at a reload. `ALTER SYSTEM` values for command-line
/// settings are returned separately, because no restart applies them.
const PENDING: &str = "\
WITH file AS MATERIALIZED (SELECT pg_catalog.lower(name) AS name, setting, seqno, \
  sourcefile = pg_catalog.current_setting('data_directory') || '/postgresql.auto.conf' AS auto \
  FROM pg_catalog.pg_file_settings), \
given AS (SELECT *, source = 'command line' AS enforced FROM pg_catalog.pg_settings) \
SELECT s.name, s.setting, s.unit, s.vartype, \
  COALESCE((SELECT f.setting FROM file f WHERE f.name = pg_catalog.lower(s.name) \
    AND NOT (f.auto AND s.enforced) ORDER BY f.seqno DESC LIMIT 1), s.boot_val), \
  (SELECT f.setting FROM file f WHERE f.name = pg_catalog.lower(s.name) \
    AND f.auto AND s.enforced ORDER BY f.seqno DESC LIMIT 1) \
FROM given s WHERE s.pending_restart OR s.enforced AND (s.name IN ('max_connections', \
  'max_prepared_transactions', 'max_locks_per_transaction', 'max_worker_processes', 'max_wal_senders') \
  OR EXISTS (SELECT FROM file f WHERE f.auto AND f.name = pg_catalog.lower(s.name)))";

/// `synchronous_standby_names` as this session sees it.
pub(crate) async fn sync_names(client: &Client) -> Result<String, MonitorError> {
    let query = "SELECT pg_catalog.current_setting('synchronous_standby_names')";
    column(
        &client.query_one(query, &[]).await?,
        0,
        "synchronous_standby_names",
    )
}

fn column<'a, T: tokio_postgres::types::FromSql<'a>>(
    row: &'a Row,
    index: usize,
    name: &'static str,
) -> Result<T, MonitorError> {
    row.try_get(index).map_err(|_| MonitorError::Answer(name))
}

fn read(row: &Row) -> Result<SqlSample, MonitorError> {
    let text = |index, name| {
        column::<Option<Lossy>>(row, index, name).map(|found| found.map(|text| text.0))
    };
    let lsn = |index, name| -> Result<Lsn, MonitorError> {
        text(index, name)?.map_or(Ok(Lsn::NONE), |t| {
            t.parse().map_err(|_| MonitorError::Answer(name))
        })
    };
    let receiver: Option<ReceiverRow> = json(text(7, "receiver")?, "receiver")?;
    let on_primary =
        text(1, "timeline")?.and_then(|file| u32::from_str_radix(file.get(..8)?, 16).ok());
    let received = receiver.as_ref().and_then(ReceiverRow::timeline);
    let written = receiver.as_ref().map_or(Lsn::NONE, ReceiverRow::received);
    let senders: Option<Vec<SenderRow>> = json(text(13, "wal senders")?, "wal senders")?;
    let slots: Option<Vec<SlotJson>> = json(text(14, "slots")?, "slots")?;
    let connecting = column::<Option<f64>>(row, 15, "connecting")?;
    Ok(SqlSample {
        in_recovery: column(row, 0, "pg_is_in_recovery")?,
        timeline: on_primary.map(Timeline).or(received),
        flush_lsn: lsn(2, "flush_lsn")?,
        receive_lsn: lsn(3, "receive_lsn")?.max(written),
        replay_lsn: lsn(4, "replay_lsn")?,
        lower_bound: false,
        closed: false,
        locked_out: false,
        checkpointer: None,
        commit_wait: CommitWait::Unknown,
        replay_paused: column(row, 5, "replay_paused")?,
        replayed_timestamp: text(6, "replayed_timestamp")?.map(|t| trim_fraction(&t)),
        receiver: receiver.map(Receiver::from),
        connecting: connecting.and_then(|secs| Duration::try_from_secs_f64(secs).ok()),
        postmaster_start_time: text(8, "start time")?
            .map(|t| trim_fraction(&t))
            .unwrap_or_default(),
        server_version: u32::try_from(column::<i32>(row, 9, "server_version")?).unwrap_or(0),
        has_restore_command: column(row, 10, "restore_command")?,
        synchronous_standby_names: column(row, 11, "synchronous_standby_names")?,
        synchronous_commit: column(row, 12, "synchronous_commit")?,
        wal_senders: senders
            .unwrap_or_default()
            .into_iter()
            .map(WalSender::from)
            .collect(),
        slots: slots
            .unwrap_or_default()
            .into_iter()
            .map(SlotRow::from)
            .collect(),
        pending_restart: BTreeMap::new(),
        target_timeline: text(17, "recovery target")?
            .and_then(|t| t.parse().ok())
            .map(Timeline),
    })
}

fn json<T: serde::de::DeserializeOwned>(
    text: Option<String>,
    name: &'static str,
) -> Result<Option<T>, MonitorError> {
    let parse = |text: String| serde_json::from_str(&text).map_err(|_| MonitorError::Answer(name));
    text.map(parse).transpose()
}

/// Removes the fractional seconds of a timestamp if they are zero.
fn trim_fraction(text: &str) -> String {
    text.replacen(".000000", "", 1)
}

/// A position that may be null.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(transparent)]
struct Position(Option<String>);

impl Position {
    /// The position; `Lsn::NONE` if it is null or malformed.
    fn lsn(&self) -> Lsn {
        self.0
            .as_ref()
            .and_then(|text| text.parse().ok())
            .unwrap_or(Lsn::NONE)
    }
}

#[derive(Debug, Deserialize)]
struct ReceiverRow {
    status: Option<String>,
    sender_host: Option<String>,
    sender_port: Option<i32>,
    slot_name: Option<String>,
    received_tli: Option<u32>,
    written_lsn: Position,
    flushed_lsn: Position,
    latest_end_lsn: Position,
}

impl ReceiverRow {
    fn timeline(&self) -> Option<Timeline> {
        self.received_tli.filter(|tli| *tli != 0).map(Timeline)
    }

    fn received(&self) -> Lsn {
        self.written_lsn.lsn().max(self.flushed_lsn.lsn())
    }
}

impl From<ReceiverRow> for Receiver {
    fn from(row: ReceiverRow) -> Self {
        let timeline = row.timeline();
        let port = row.sender_port.and_then(|port| u16::try_from(port).ok());
        Self {
            status: row.status.unwrap_or_default().into(),
            sender: row.sender_host.zip(port),
            slot: row.slot_name.filter(|name| !name.is_empty()),
            timeline,
            latest_end_lsn: row.latest_end_lsn.lsn(),
        }
    }
}

#[derive(Debug, Deserialize)]
struct SenderRow {
    pid: i32,
    usename: Option<String>,
    application_name: String,
    client_addr: Option<String>,
    state: Option<String>,
    sync_state: Option<String>,
    sync_priority: Option<i32>,
    write_lsn: Position,
    flush_lsn: Position,
    replay_lsn: Position,
    busy: Option<bool>,
    ahead: Option<bool>,
    slot: Option<String>,
}

impl From<SenderRow> for WalSender {
    fn from(row: SenderRow) -> Self {
        Self {
            pid: row.pid,
            usename: row.usename,
            application_name: row.application_name,
            client_addr: row.client_addr,
            state: row.state.unwrap_or_default().into(),
            sync_state: row.sync_state.unwrap_or_default().into(),
            sync_priority: row.sync_priority.unwrap_or(0),
            write_lsn: row.write_lsn.lsn(),
            flush_lsn: row.flush_lsn.lsn(),
            replay_lsn: row.replay_lsn.lsn(),
            busy: row.busy.unwrap_or(true),
            ahead: row.ahead.unwrap_or(false),
            slot: Some(row.slot.unwrap_or_default()),
            claims: None,
        }
    }
}

#[derive(Debug, Deserialize)]
struct SlotJson {
    slot_name: String,
    slot_type: String,
    database: Option<String>,
    plugin: Option<String>,
    active: bool,
    has_xmin: bool,
    restart_lsn: Position,
    confirmed_flush_lsn: Position,
    lost: bool,
    failover: bool,
    synced: bool,
    temporary: bool,
    requested_lsn: Position,
}

impl From<SlotJson> for SlotRow {
    fn from(row: SlotJson) -> Self {
        Self {
            name: row.slot_name,
            logical: row.slot_type == "logical",
            database: row.database,
            plugin: row.plugin,
            active: row.active,
            has_xmin: row.has_xmin,
            restart_lsn: row.restart_lsn.lsn(),
            confirmed_flush_lsn: row.confirmed_flush_lsn.lsn(),
            lost: row.lost,
            failover: row.failover,
            synced: row.synced,
            temporary: row.temporary,
            requested_lsn: row.requested_lsn.lsn().some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_seconds_have_no_fraction() {
        assert_eq!(
            trim_fraction("2026-07-24 10:00:00.000000+00:00"),
            "2026-07-24 10:00:00+00:00"
        );
        assert_eq!(
            trim_fraction("2026-07-24 10:00:00.123000+00:00"),
            "2026-07-24 10:00:00.123000+00:00"
        );
    }

    #[test]
    fn slot_columns_follow_the_version() {
        assert!(!slot_columns(140_000).contains("conflicting"));
        assert!(slot_columns(160_004).contains("conflicting"));
        assert!(slot_columns(170_011).contains("invalidation_reason"));
        assert!(slot_columns(180_000).contains("synced"));
    }
}
