//! A standby that replays only the WAL that it is given, so that its catalog can be read before and after any commit.

use super::wal::Wal;
use crate::backup::copy::dump::{self, Found};
use crate::backup::recovery::Private;
use crate::postgres::pgdata::controldata;
use anyhow::{Context, Result, ensure};
use garden_backup::copy::Table;
use proto::wal::{Lsn, TimelineHistory};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_postgres::Client;

/// Its data is thrown away. It must have room for the primary's background workers, so it loads no library that has one.
const STANDBY: [&str; 8] = [
    "max_logical_replication_workers=0",
    "archive_mode=off",
    "hot_standby=on",
    "primary_conninfo=",
    "primary_slot_name=",
    "shared_preload_libraries=",
    "fsync=off",
    "wal_recycle=off",
];

/// Recovers the backup from the archive, and no further.
const TO_CONSISTENCY: [&str; 2] = ["recovery_target=immediate", "recovery_target_action=pause"];

/// Waits for WAL in `pg_wal`, without logging each attempt.
const STEPWISE: [&str; 3] = [
    "restore_command=",
    "wal_retrieve_retry_interval=3ms",
    "log_min_messages=fatal",
];

const PROGRESS: &str = "SELECT pg_last_wal_replay_lsn()::text, pg_is_wal_replay_paused()";

const SOURCE: &str = "SELECT current_setting('restore_command')";

const DATABASE: &str =
    "SELECT datname::text FROM pg_database WHERE oid = $1 AND datallowconn AND datconnlimit <> -2";

const POLL: Duration = Duration::from_millis(2);

pub(super) struct Scout {
    server: Private,
    /// The highest values so far of the settings that must not be lower than on the primary.
    limits: BTreeMap<&'static str, i64>,
    client: Client,
    /// The connection to the database that was examined last, with its OID.
    other: Option<(u32, Client)>,
    /// Where the backup has become consistent.
    pub start: Lsn,
    pub wal: Wal,
}

async fn start(
    server: &Private,
    limits: &mut BTreeMap<&'static str, i64>,
    more: &[&str],
) -> Result<Client> {
    for (name, value) in controldata::read_all(&server.programs.ctx).await?.settings {
        let limit = limits.entry(name).or_default();
        *limit = value.max(*limit);
    }
    let limits: Vec<String> = limits
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let mut settings: Vec<&str> = limits.iter().map(String::as_str).collect();
    settings.extend(STANDBY.iter().chain(more));
    server.start(&settings).await?;
    dump::connect(server, None).await
}

/// The end of the last replayed record, and whether replay has paused.
async fn progress(client: &Client) -> Result<(Lsn, bool)> {
    let row = client.query_one(PROGRESS, &[]).await?;
    Ok((row.try_get::<_, &str>(0)?.parse()?, row.try_get(1)?))
}

impl Scout {
    /// Opens a restored backup that has its recovery settings, but no target.
    pub async fn open(server: Private, history: TimelineHistory) -> Result<Self> {
        let (programs, mut limits) = (&server.programs, BTreeMap::new());
        let dir = programs.ctx.data_dir();
        let client = start(&server, &mut limits, &TO_CONSISTENCY).await?;
        let consistent = loop {
            let state = progress(&client).await;
            // A standby stays closed while the primary had more subtransactions than its snapshots can hold.
            if let (position, true) =
                state.context("this backup cannot be opened as a standby; use --to")?
            {
                break position;
            }
            tokio::time::sleep(POLL).await;
        };
        let row = client.query_one(SOURCE, &[]).await?;
        server.stop().await?;
        let segment_bytes = controldata::read_all(&programs.ctx).await?.wal_segment;
        let (from, command) = ((consistent, segment_bytes), row.try_get(0)?);
        let mut wal = Wal::new(programs, history, from, command, server.work.join("wal"))?;
        let name = wal.next_name();
        ensure!(wal.fetch(&server.work).await?, "the archive lacks {name}");
        wal.give(consistent)?;
        std::fs::write(dir.join("standby.signal"), "")?;
        Ok(Self {
            client: start(&server, &mut limits, &STEPWISE).await?,
            server,
            limits,
            other: None,
            start: consistent,
            wal,
        })
    }

    /// Fetches the next segment. Returns `false` at the end of the archive.
    pub async fn fetch(&mut self) -> Result<bool> {
        self.wal.fetch(&self.server.work).await
    }

    /// Replays the WAL before `to`, whose last complete record begins at `last`.
    pub async fn replay(&mut self, to: Lsn, last: Lsn) -> Result<()> {
        self.wal.give(to)?;
        loop {
            match progress(&self.client).await? {
                (position, _) if position > last => return Ok(()),
                // The primary has raised one of the limits.
                (_, true) => {
                    self.server.stop().await?;
                    self.other = None;
                    self.client = start(&self.server, &mut self.limits, &STEPWISE).await?;
                }
                _ => tokio::time::sleep(POLL).await,
            }
        }
    }

    /// The tables of this name that the database with this OID has now.
    pub async fn tables(&mut self, database: u32, wanted: &Table) -> Result<Vec<Found>> {
        let Some(row) = self.client.query_opt(DATABASE, &[&database]).await? else {
            return Ok(Vec::new());
        };
        let name: &str = row.try_get(0)?;
        if wanted
            .database
            .as_ref()
            .is_some_and(|wanted| wanted != name)
        {
            return Ok(Vec::new());
        }
        dump::tables(self.session(database, name).await?, wanted).await
    }

    /// Whether a table that was found in this database still exists, by any name.
    pub async fn still_has(&mut self, database: u32, found: &Found) -> Result<bool> {
        let name = found.table.database.as_deref().unwrap_or_default();
        let client = self.session(database, name).await?;
        let row = client
            .query_opt("SELECT FROM pg_class WHERE oid = $1", &[&found.oid])
            .await?;
        Ok(row.is_some())
    }

    async fn session(&mut self, database: u32, name: &str) -> Result<&Client> {
        let kept = self.other.take();
        let session = match kept.filter(|(oid, client)| *oid == database && !client.is_closed()) {
            Some(session) => session,
            None => (database, dump::connect(&self.server, Some(name)).await?),
        };
        Ok(&self.other.insert(session).1)
    }
}
