//! Schedules and caches the reading of where `pg_wal` ends, for a standby whose replay is delayed.

use super::disk_proof::Life;
use proto::wal::Lsn;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The pause after a reading without a result.
const PAUSE: Duration = Duration::from_secs(10);

/// The end of the WAL that a startup process has found at its start. It stays valid until a WAL receiver has run.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskEnd(Arc<Mutex<Option<Reading>>>);

#[derive(Debug)]
struct Reading {
    life: Life,
    task: JoinSet<Result<Option<Lsn>, String>>,
    due: Instant,
    end: Option<Lsn>,
    logged: bool,
}

impl DiskEnd {
    /// The end of the WAL, once it is known. Runs `read` in the background if that is `wanted` and due.
    pub(crate) fn of(
        &self,
        life: Life,
        wanted: bool,
        read: impl Future<Output = Result<Option<Lsn>, String>> + Send + 'static,
    ) -> Option<Lsn> {
        let mut reading = self.0.lock().ok()?;
        reading.take_if(|reading| reading.life != life);
        let reading = reading.get_or_insert_with(|| Reading {
            life,
            task: JoinSet::new(),
            due: Instant::now(),
            end: None,
            logged: false,
        });
        if let Some(result) = reading.task.try_join_next() {
            reading.due = Instant::now() + PAUSE;
            match result.unwrap_or_else(|err| Err(err.to_string())) {
                Ok(end) => reading.end = end,
                Err(why) if !std::mem::replace(&mut reading.logged, true) => tracing::warn!(
                    "replay is delayed and the end of the local WAL is unknown, so this member cannot vote: {why}"
                ),
                Err(_) => {}
            }
        }
        let is_due = reading.task.is_empty() && Instant::now() >= reading.due;
        if wanted && reading.end.is_none() && is_due {
            reading.task.spawn(read);
        }
        reading.end
    }
}
