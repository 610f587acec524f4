//! Caches the control file between samples, because each read starts `pg_controldata`.

use crate::clock;
use crate::postgres::context::PgContext;
use crate::postgres::pgdata::{controldata, wal_bound, wal_end};
use garden_client::disk;
use proto::core::seen::{ControlData, ControlState, Process};
use proto::time::MonoTime;
use std::time::{Duration, SystemTime};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The maximum age while PostgreSQL runs. Only the beginning and the end of crash recovery are needed sooner.
const AGE_MAX: Duration = Duration::from_secs(10);

/// The maximum age while the file's modification time is unchanged. On some file systems that time is too coarse to rely
/// on indefinitely.
const UNCHANGED_AGE_MAX: Duration = Duration::from_secs(60);

/// How long a sample waits for the end of the WAL. A later sample reports a later result.
const WAL_END_WAIT: Duration = Duration::from_secs(1);

/// The longest wait on a host where a result has come late.
const WAL_END_WAIT_MAX: Duration = Duration::from_secs(60);

/// The state of the server whose control file is read.
#[derive(Clone, Copy)]
pub(super) struct Server {
    pub process: Process,
    pub starting: bool,
    pub standby: bool,
}

#[derive(Debug, Default)]
pub(super) struct ControlFile {
    reading: Option<Reading>,
    /// A result has come late. The rules act on the first sample of a stopped server, and would start it without an
    /// upstream again and again, so that sample now waits.
    was_late: bool,
}

#[derive(Debug)]
struct Reading {
    data: ControlData,
    at: MonoTime,
    modified: Option<SystemTime>,
    /// No process of PostgreSQL was left, so the WAL could not change.
    stopped: bool,
    wal_end: JoinSet<Option<bool>>,
}

impl Reading {
    fn is_fresh(&self, server: Server, modified: Option<SystemTime>) -> bool {
        let age = clock::now().since(self.at);
        let recovers = (server.starting && !server.standby)
            || self.data.state == ControlState::InCrashRecovery;
        match (server.process, self.modified == modified) {
            (Process::Alive { .. }, true) => age < UNCHANGED_AGE_MAX,
            (Process::Alive { .. }, false) => age < AGE_MAX && !recovers,
            (process, unchanged) => unchanged && self.stopped == (process == Process::Gone),
        }
    }
}

impl ControlFile {
    pub fn data(&self) -> Option<&ControlData> {
        self.reading.as_ref().map(|reading| &reading.data)
    }

    /// Reads the file again: periodically while PostgreSQL runs, and after every change while it is down.
    pub async fn refresh(&mut self, ctx: &PgContext, server: Server, modified: Option<SystemTime>) {
        self.read_if_outdated(ctx, server, modified).await;
        let Some(Reading { data, .. }) = &mut self.reading else {
            return;
        };
        // These are not cached, because a snapshot can have the same control file with less WAL.
        data.wal_ends_by = None;
        data.is_backup = false;
        let stopped = server.process == Process::Gone;
        if stopped || (server.starting && server.standby) {
            // After a timeout they stay unknown.
            let _ = timeout(disk::DISK_LIMIT, wal_bound::add(ctx, data, stopped)).await;
        }
    }

    async fn read_if_outdated(
        &mut self,
        ctx: &PgContext,
        server: Server,
        modified: Option<SystemTime>,
    ) {
        if let Some(reading) = self
            .reading
            .as_mut()
            .filter(|r| r.is_fresh(server, modified))
        {
            if let Some(Ok(Some(true))) = reading.wal_end.try_join_next() {
                (reading.data.wal_ends_at_minimum, self.was_late) = (true, true);
            }
            return;
        }
        let (at, stopped) = (clock::now(), server.process == Process::Gone);
        match timeout(disk::DISK_LIMIT, controldata::read(ctx)).await {
            Ok(Ok(mut data)) => {
                let mut wal_end = JoinSet::new();
                if stopped || server.starting {
                    let (ctx, control) = (ctx.clone(), data.clone());
                    wal_end.spawn(async move { wal_end::is_at_minimum(&ctx, &control).await });
                    let wait = if stopped && self.was_late {
                        WAL_END_WAIT_MAX
                    } else {
                        WAL_END_WAIT
                    };
                    let found = timeout(wait, wal_end.join_next()).await;
                    data.wal_ends_at_minimum = matches!(found, Ok(Some(Ok(Some(true)))));
                }
                self.reading = Some(Reading {
                    data,
                    at,
                    modified,
                    stopped,
                    wal_end,
                });
            }
            failed => {
                tracing::debug!(result = ?failed, "could not read the control file");
                // While PostgreSQL runs, the cached fields that the HA rules use remain valid.
                if !matches!(server.process, Process::Alive { .. }) {
                    self.reading = None;
                }
            }
        }
    }
}
