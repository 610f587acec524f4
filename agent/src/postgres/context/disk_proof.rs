//! Schedules and caches the check that `pg_wal` ends where replay has stalled.

use proto::wal::Lsn;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// `pg_wal` is read when replay has not moved for this long. The pause doubles with each reading at the same position.
const STALL: Duration = Duration::from_secs(2);

/// The longest pause between two readings.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Identifies a startup process: its PID, which can repeat in a PID namespace, and its start time in microseconds since
/// 1970.
pub(crate) type Life = (i32, Option<i64>);

/// The cached result of checking `pg_wal` for unreplayed WAL. When a standby disconnects from the
/// old leader before a failover, it reuses the result from monitoring instead of waiting for a new
/// check.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskProof(Arc<Mutex<Option<Stall>>>);

impl DiskProof {
    /// Whether `pg_wal` is known to end at the replay position in `place`. Runs `has_more` in the background if a check
    /// is due.
    pub(crate) fn holds(
        &self,
        place: (Life, Lsn),
        has_more: impl Future<Output = Result<bool, String>> + Send + 'static,
    ) -> bool {
        let Ok(mut stall) = self.0.lock() else {
            return false;
        };
        stall.take_if(|stall| stall.place != place);
        let stall = stall.get_or_insert_with(|| Stall {
            place,
            since: Instant::now(),
            pause: STALL,
            reading: None,
            at_end: false,
            logged: false,
        });
        stall.collect();
        if !stall.at_end && stall.reading.is_none() && stall.since.elapsed() >= stall.pause {
            let (sender, receiver) = oneshot::channel();
            tokio::spawn(async move { sender.send(has_more.await) });
            stall.reading = Some(receiver);
        }
        stall.at_end
    }
}

/// A period in which the replay position has not moved.
#[derive(Debug)]
struct Stall {
    place: (Life, Lsn),
    since: Instant,
    pause: Duration,
    reading: Option<oneshot::Receiver<Result<bool, String>>>,
    at_end: bool,
    logged: bool,
}

impl Stall {
    /// Collects the result of the background check, if it has finished.
    fn collect(&mut self) {
        let found = match self.reading.as_mut().map(oneshot::Receiver::try_recv) {
            None | Some(Err(oneshot::error::TryRecvError::Empty)) => return,
            Some(Ok(found)) => found,
            Some(Err(err)) => Err(err.to_string()),
        };
        self.reading = None;
        self.since = Instant::now();
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        self.at_end = found == Ok(false);
        if let (Err(why), false) = (found, self.logged) {
            self.logged = true;
            let replayed = self.place.1;
            tracing::warn!("cannot determine whether the local WAL ends at {replayed}: {why}");
        }
    }
}
