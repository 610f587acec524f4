//! Evidence that a background process has reloaded the configuration, and that commits wait for standbys (S3).
//!
//! No view shows the settings of another process. But the checkpointer and the WAL senders handle a pending reload
//! between any two sleeps at the same place of their loops (PostgreSQL source, `CheckpointerMain`,
//! `CheckpointWriteDelay`, `WalSndLoop`). So the agent finds the process in such a sleep, wakes it, and finds it there
//! again. Unlike a `CHECKPOINT`, that writes nothing, and does not make the checkpointer busy.

use crate::postgres::context::commit_proof::Period;
use crate::postgres::pgdata::children;
use garden_guardian::proc::Process;
use proto::core::seen::SqlSample;
use rustix::process::Signal;
use std::time::{Duration, SystemTime};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

/// The wait events of those sleeps.
const SLEEPS: [&str; 3] = ["CheckpointerMain", "CheckpointWriteDelay", "WalSenderMain"];

/// How often one call checks a process, and the pause between two checks. A slower process is found by a later call.
const CHECKS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(2);

/// Watches one process, which the postmaster must have signalled before the first check.
#[derive(Debug, Default)]
pub(crate) struct Reload {
    /// The process, and the wait event in which it was woken.
    woken: Option<(Process, String)>,
}

impl Reload {
    /// Whether the process with this pid in `pg_stat_activity` has reloaded. `false` means not known yet.
    pub(crate) async fn is_done(
        &mut self,
        client: &Client,
        postmaster: i32,
        pid: i32,
    ) -> Result<bool, Error> {
        let sql = "SELECT (SELECT wait_event FROM pg_catalog.pg_stat_get_activity($1))";
        for _ in 0..CHECKS {
            // The kernel ends a sleep when it sends the signal, so this is a later one.
            let sleeps = self.woken.as_ref().and_then(|(p, _)| children::sleeps(p));
            let row = client.query_typed_one(sql, &[(&pid, Type::INT4)]).await?;
            let event: Option<String> = row.try_get(0)?;
            let Some(event) = event.filter(|event| SLEEPS.contains(&event.as_str())) else {
                return Ok(false);
            };
            let same_place = self.woken.as_ref().is_some_and(|(_, was)| *was == event);
            match sleeps.filter(|_| same_place) {
                Some(true) => return Ok(true),
                Some(false) => {}
                None => self.woken = wake(postmaster, pid).await.map(|p| (p, event)),
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(false)
    }
}

async fn wake(postmaster: i32, pid: i32) -> Option<Process> {
    let found = tokio::task::spawn_blocking(move || children::find(postmaster, pid));
    found.await.ok()?.filter(|p| p.signal(Signal::HUP))
}

/// The checkpointer's pid, the time if it is doing I/O, and the start of the newest statement that waits for a standby.
const CHECKPOINTER: &str = "\
SELECT pid, CASE WHEN wait_event_type = 'IO' THEN pg_catalog.clock_timestamp() END, \
  (SELECT pg_catalog.max(query_start) FROM pg_catalog.pg_stat_activity WHERE wait_event = 'SyncRep') \
FROM pg_catalog.pg_stat_activity WHERE backend_type = 'checkpointer'";

/// After a syntax error or an unknown parameter in any file, a reload applies no line.
const FILES_APPLY: &str = "SELECT EXISTS (SELECT FROM pg_catalog.pg_file_settings WHERE applied)";

/// Collects evidence that commits wait, over as many samples as that takes.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    period: Option<Period>,
    checkpointer: Reload,
    /// When the checkpointer was first seen doing I/O, and therefore not in the middle of loading an empty value.
    busy_at: Option<SystemTime>,
}

impl Evidence {
    /// Whether the checkpointer has reloaded in this period, or a commit is waiting. The latter covers a checkpointer
    /// that has reloaded and never sleeps.
    pub(crate) async fn suffices(
        &mut self,
        client: &Client,
        postmaster: i32,
        period: Period,
    ) -> Result<bool, Error> {
        if self.period != Some(period) {
            *self = Self::default();
            self.period = Some(period);
        }
        let rows = client.query_typed(CHECKPOINTER, &[]).await?;
        let Some(row) = rows.first() else {
            return Ok(false);
        };
        let waiting: Option<SystemTime> = row.try_get(2)?;
        if self.busy_at.is_some() && waiting > self.busy_at {
            return Ok(true);
        }
        self.busy_at = self.busy_at.or(row.try_get(1)?);
        if !client
            .query_typed_one(FILES_APPLY, &[])
            .await?
            .try_get::<_, bool>(0)?
        {
            self.checkpointer = Reload::default();
            return Ok(false);
        }
        self.checkpointer
            .is_done(client, postmaster, row.try_get(0)?)
            .await
    }
}

/// Watches the checkpointer from the last sample with a nonempty setting until it has loaded the empty one.
#[derive(Debug, Default)]
pub(crate) struct Emptied(Option<Reload>);

impl Emptied {
    /// Whether commits may still wait, although the setting in `sample` is empty.
    pub(crate) async fn lingers(
        &mut self,
        client: &Client,
        postmaster: i32,
        sample: &SqlSample,
    ) -> Result<bool, Error> {
        if !sample.synchronous_standby_names.is_empty() {
            self.0 = Some(Reload::default());
            return Ok(false);
        }
        // A promotion does not need the result, and should not wait for it.
        if let (Some(reload), Some(pid), false) =
            (&mut self.0, sample.checkpointer, sample.in_recovery)
            && reload.is_done(client, postmaster, pid).await?
        {
            self.0 = None;
        }
        Ok(self.0.is_some())
    }
}
