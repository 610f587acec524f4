//! Skips the monitoring query while a primary is idle.
//!
//! Every change that matters to the HA rules can be detected without a query. The postmaster wakes
//! up for each connection, disconnection and reload. A commit modifies the WAL file. A new slot,
//! `ALTER SYSTEM` and the agent's files modify a directory. While none of that happens, the last
//! sample is still valid.

use crate::clock;
use proto::core::seen::{AppliedConf, DataDir, LocalPostgres, Process, Sql};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// An idle primary is still queried this often, because a hung server also shows no activity.
const ASK_EVERY: Duration = Duration::from_secs(5);

/// Tracks whether the last sample is still valid.
#[derive(Default)]
pub(crate) struct Idle {
    last: Option<Arc<LocalPostgres>>,
    /// The postmaster and its WAL file, if the last two samples showed the same idle primary with
    /// no WAL to send.
    resting: Option<(i32, String)>,
    /// The postmaster's wakeup count and the file modification times from before the last sample.
    traces: Option<Traces>,
}

#[derive(PartialEq, Eq)]
struct Traces {
    /// The postmaster's number of voluntary context switches.
    wakeups: u64,
    /// When the WAL file and the directories were last changed, in seconds and nanoseconds.
    changed: [(i64, i64); 3],
}

impl Traces {
    /// Reads the activity indicators; `None` if they are unavailable. Does blocking I/O.
    fn read(dir: &Path, postmaster: i32, wal_file: &str) -> Option<Self> {
        let status = std::fs::read_to_string(format!("/proc/{postmaster}/status")).ok()?;
        let mut lines = status.lines();
        let wakeups = lines.find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        let changed = |path: &Path| {
            let found = std::fs::metadata(path).ok()?;
            Some((found.ctime(), found.ctime_nsec()))
        };
        Some(Self {
            wakeups: wakeups.trim().parse().ok().filter(|count| *count > 0)?,
            changed: [
                changed(dir)?,
                changed(&dir.join("pg_replslot"))?,
                changed(&dir.join("pg_wal").join(wal_file))?,
            ],
        })
    }
}

impl Idle {
    /// Records a monitoring sample, and the file into which a primary writes its next WAL.
    pub(crate) fn note(&mut self, now: &Arc<LocalPostgres>, wal_file: Option<&str>) {
        let before = self.last.replace(Arc::clone(now));
        let same = before.is_some_and(|before| before.sql == now.sql);
        self.resting = match (now.process, &now.sql, wal_file) {
            (Process::Alive { pid }, Sql::Sample(sql), Some(file))
                if same && now.data_dir == DataDir::Initialised =>
            {
                let mut standbys = sql.wal_senders.iter();
                let sent = standbys.all(|standby| standby.flush_lsn >= sql.flush_lsn);
                sent.then(|| (pid, file.to_owned()))
            }
            _ => None,
        };
    }

    /// Returns when the next sample may show something new, and no earlier than after `interval`. Cancel-safe.
    pub(crate) async fn wait(&mut self, dir: PathBuf, interval: Duration) {
        let before = self.traces.take();
        let (Some((pid, file)), Some(last)) = (self.resting.clone(), &self.last) else {
            return tokio::time::sleep(interval).await;
        };
        let due = last.sql_at + ASK_EVERY;
        let (_waits, given_up) = mpsc::channel::<()>();
        // One thread runs the whole loop, because dispatching each check would cost more than the check.
        let looks = tokio::task::spawn_blocking(move || {
            while given_up.recv_timeout(interval) == Err(mpsc::RecvTimeoutError::Timeout) {
                let traces = Traces::read(&dir, pid, &file);
                if traces.is_none() || traces != before || clock::now() >= due {
                    return traces;
                }
            }
            None
        });
        // After a timeout a sample is taken, which reports the hung disk.
        let looked = tokio::time::timeout(ASK_EVERY + 2 * interval, looks).await;
        self.traces = looked.ok().and_then(Result::ok).flatten();
    }

    /// Whether the last sample was taken with this configuration in force.
    pub(crate) fn knows(&self, conf: Option<&AppliedConf>) -> bool {
        self.last
            .as_ref()
            .is_some_and(|last| last.conf.as_ref() == conf)
    }
}
