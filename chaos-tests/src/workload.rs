//! A writer that remembers which of its rows were acknowledged.
//!
//! It inserts rows `(writer, seq)` and uses each number only once. There are three outcomes. **Acknowledged**: the
//! server has confirmed the row, without a warning that it did not wait for a standby. **Unknown**: the row was sent,
//! but there was no clear response, so it may exist or not. **Not sent**: there was no connection. Only
//! acknowledged rows
//! must never be lost.

use crate::cluster::Cluster;
use crate::session::{TimedOut, connect};
use crate::wait;
use anyhow::{Context, Result, bail};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::error::Elapsed;
use tokio_postgres::Client;

/// The table of the writers. It has no unique index, so that a doubled row can be noticed.
pub const TABLE: &str = "chaos_ledger";
/// Time limit for connecting.
const CONNECT_LIMIT: Duration = Duration::from_millis(300);
/// If that is not enough because the machine is busy, the limit is doubled up to this value.
const CONNECT_LIMIT_MAX: Duration = Duration::from_millis(2400);
/// After this many timeouts in a row, the limit is doubled.
const TIMEOUTS_BEFORE_PATIENCE: u32 = 8;
/// If a statement takes longer than this, its outcome is unknown.
const STATEMENT_LIMIT: Duration = Duration::from_millis(1500);
/// Pause after a failure.
const RETRY: Duration = Duration::from_millis(10);
/// Pause after an acknowledgement. This gives a few hundred rows a second without using the whole machine.
const PACE: Duration = Duration::from_millis(2);

/// One acknowledged row.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// Its number.
    pub seq: i64,
    /// When the statement was sent.
    pub sent: Instant,
    /// When the acknowledgement arrived.
    pub at: Instant,
    /// The port of the PostgreSQL that acknowledged it.
    pub server: u16,
}

/// What a writer knows about its rows.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// Number of the writer.
    pub writer: i32,
    /// The acknowledged rows, in the order of the acknowledgements.
    pub acks: Vec<Ack>,
    /// Rows whose outcome is unknown.
    pub unknown: BTreeSet<i64>,
    /// How often there was no connection.
    pub not_sent: u64,
    /// The last error.
    pub last_error: String,
}

impl Ledger {
    /// The longest time without an acknowledgement between `from` and `to`. It counts from the last acknowledgement
    /// before that window, and to the first one after it, or to the end of the window if there is none.
    pub fn gap(&self, from: Instant, to: Instant) -> Duration {
        let before = self.acks.iter().take_while(|ack| ack.at <= from).last();
        let mut last = before.map_or(from, |ack| ack.at);
        let mut longest = Duration::ZERO;
        for ack in self.acks.iter().filter(|ack| ack.at > from) {
            longest = longest.max(ack.at - last);
            last = ack.at;
            if ack.at >= to {
                return longest;
            }
        }
        longest.max(to.saturating_duration_since(last))
    }

    /// Rows acknowledged within the window.
    pub fn acked_between(&self, from: Instant, to: Instant) -> usize {
        self.acks
            .iter()
            .filter(|ack| ack.at > from && ack.at <= to)
            .count()
    }

    /// The last acknowledgement by this server.
    pub fn last_by(&self, server: u16) -> Option<Ack> {
        self.acks
            .iter()
            .rev()
            .find(|ack| ack.server == server)
            .copied()
    }

    /// The first acknowledgement by this server after `from`.
    pub fn first_by(&self, server: u16, from: Instant) -> Option<Ack> {
        self.acks
            .iter()
            .find(|ack| ack.server == server && ack.at > from)
            .copied()
    }
}

/// A running writer. It stops when it is dropped.
#[derive(Debug)]
pub struct Writer {
    ledger: Arc<Mutex<Ledger>>,
    stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Writer {
    /// Creates the table if necessary, and starts writer 1 on HAProxy's port for writes.
    ///
    /// # Errors
    /// When no server accepts writes within 30 s.
    pub async fn through_haproxy(cluster: &Cluster) -> Result<Self> {
        create_table(cluster.ports().writes).await?;
        let writer = Self::start(1, cluster.ports().writes);
        writer
            .wait_ack_after(Instant::now(), Duration::from_secs(30))
            .await?;
        Ok(writer)
    }

    /// Starts a writer on this port. The table must exist.
    pub fn start(number: i32, port: u16) -> Self {
        Self::start_paced(number, port, PACE)
    }

    /// Starts a writer with a pause of this length after each acknowledgement.
    pub fn start_paced(number: i32, port: u16, pace: Duration) -> Self {
        Self::start_on(number, vec![port], pace)
    }

    /// Starts a writer that tries one member after the other, as libpq does with several hosts. The table must exist.
    pub fn on_all_members(number: i32, cluster: &Cluster) -> Self {
        let ports = cluster.members().iter().map(|member| member.postgres_port);
        Self::start_on(number, ports.collect(), PACE)
    }

    fn start_on(number: i32, ports: Vec<u16>, pace: Duration) -> Self {
        let ledger = Arc::new(Mutex::new(Ledger {
            writer: number,
            ..Ledger::default()
        }));
        let stop = Arc::new(AtomicBool::new(false));
        let session = Session {
            number,
            ports,
            pace,
            ledger: ledger.clone(),
            stop: stop.clone(),
            connect_limit: CONNECT_LIMIT,
            timeouts: 0,
        };
        Self {
            ledger,
            stop,
            task: tokio::spawn(session.run()),
        }
    }

    /// What the writer knows at this moment.
    pub fn ledger(&self) -> Ledger {
        lock(&self.ledger).clone()
    }

    /// Rows acknowledged so far.
    pub fn acked(&self) -> usize {
        lock(&self.ledger).acks.len()
    }

    /// Rows acknowledged since then.
    pub fn acked_since(&self, since: Instant) -> usize {
        let ledger = lock(&self.ledger);
        let acks = ledger.acks.iter().rev();
        acks.take_while(|ack| ack.at > since).count()
    }

    /// The acknowledgements after `from`, and the last one before it.
    pub fn acks_around(&self, from: Instant) -> Vec<Ack> {
        let ledger = lock(&self.ledger);
        let before = ledger.acks.partition_point(|ack| ack.at <= from);
        let around = ledger.acks.get(before.saturating_sub(1)..);
        around.unwrap_or_default().to_vec()
    }

    /// When the last acknowledged row was sent.
    pub fn last_sent(&self) -> Option<Instant> {
        lock(&self.ledger).acks.last().map(|ack| ack.sent)
    }

    /// Whether the last row was acknowledged after `from`, by another server than this one.
    pub fn acked_by_other(&self, server: u16, from: Instant) -> bool {
        let ledger = lock(&self.ledger);
        let last = ledger.acks.last();
        last.is_some_and(|ack| ack.at > from && ack.server != server)
    }

    /// Waits until a row that was *sent* after `moment` is acknowledged: writes work (again).
    ///
    /// # Errors
    /// When there is none within `limit`.
    pub async fn wait_ack_after(&self, moment: Instant, limit: Duration) -> Result<Ack> {
        wait::until("an acknowledged row", limit, || async {
            let ledger = lock(&self.ledger);
            let last = ledger.acks.last().copied().filter(|ack| ack.sent > moment);
            last.ok_or_else(|| format!("the writer's last failure: {}", ledger.last_error))
        })
        .await
    }

    /// Waits until this server acknowledges a row sent after `moment`.
    ///
    /// # Errors
    /// When there is no such acknowledgement within `limit`.
    pub async fn wait_ack_by(&self, server: u16, moment: Instant, limit: Duration) -> Result<Ack> {
        wait::until("an acknowledged row of one server", limit, || async {
            let ledger = lock(&self.ledger);
            let last = ledger.last_by(server).filter(|ack| ack.sent > moment);
            last.ok_or_else(|| format!("the writer's last failure: {}", ledger.last_error))
        })
        .await
    }

    /// Stops the writer and returns what it knows.
    pub async fn stop(mut self) -> Ledger {
        self.stop.store(true, Ordering::Relaxed);
        // The task ends after its current statement. It fails only if it panics, which would be an error in this file.
        if let Err(error) = (&mut self.task).await {
            std::panic::resume_unwind(error.into_panic());
        }
        self.ledger()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn lock(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates the table of the writers on the primary behind this port.
///
/// # Errors
/// When no primary accepts the statement in time.
pub async fn create_table(port: u16) -> Result<()> {
    let ddl = format!(
        "CREATE TABLE IF NOT EXISTS {TABLE} (writer int NOT NULL, seq bigint NOT NULL, \
         at timestamptz NOT NULL DEFAULT clock_timestamp())"
    );
    wait::until("a table to write to", Duration::from_secs(30), || async {
        let created = async {
            let (client, _) = connect(port, CONNECT_LIMIT_MAX).await?;
            let done = tokio::time::timeout(STATEMENT_LIMIT * 4, client.batch_execute(&ddl)).await;
            done.context("no answer")?.context("create the table")
        };
        created
            .await
            .map_err(|error: anyhow::Error| format!("{error:#}"))
    })
    .await
}

struct Session {
    number: i32,
    /// The ports to try. The first one is in use.
    ports: Vec<u16>,
    pace: Duration,
    ledger: Arc<Mutex<Ledger>>,
    stop: Arc<AtomicBool>,
    connect_limit: Duration,
    timeouts: u32,
}

impl Session {
    async fn run(mut self) {
        let mut next = 1;
        while !self.stop.load(Ordering::Relaxed) {
            if let Err(error) = self.write_while_connected(&mut next).await {
                let mut ledger = lock(&self.ledger);
                ledger.last_error = format!("{error:#}");
            }
            self.ports.rotate_left(1);
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn write_while_connected(&mut self, next: &mut i64) -> Result<()> {
        let (client, warned, server) = match self.open().await {
            Ok(open) => open,
            Err(error) => {
                lock(&self.ledger).not_sent += 1;
                return Err(error);
            }
        };
        let insert = format!("INSERT INTO {TABLE} (writer, seq) VALUES ($1, $2)");
        let insert = tokio::time::timeout(STATEMENT_LIMIT, client.prepare(&insert)).await;
        let insert = insert.context("prepare: no answer")?.context("prepare")?;
        while !self.stop.load(Ordering::Relaxed) {
            let seq = *next;
            *next += 1;
            let sent = Instant::now();
            let params: [&(dyn tokio_postgres::types::ToSql + Sync); 2] = [&self.number, &seq];
            let answer = tokio::time::timeout(STATEMENT_LIMIT, client.execute(&insert, &params));
            let answer = answer
                .await
                .map(|answer| answer.map(|_| warned.load(Ordering::SeqCst)));
            self.record(seq, sent, server, answer)?;
            tokio::time::sleep(self.pace).await;
        }
        Ok(())
    }

    /// Records the outcome of a statement. `answer` contains whether the server has sent a warning before its response.
    /// An error ends the session.
    fn record(
        &self,
        seq: i64,
        sent: Instant,
        server: u16,
        answer: Result<Result<bool, tokio_postgres::Error>, Elapsed>,
    ) -> Result<()> {
        let at = Instant::now();
        let mut ledger = lock(&self.ledger);
        if let Ok(Ok(false)) = answer {
            ledger.acks.push(Ack {
                seq,
                sent,
                at,
                server,
            });
            return Ok(());
        }
        ledger.unknown.insert(seq);
        match answer {
            Ok(Ok(_)) => bail!("the server warned that it did not wait for a standby"),
            // An error usually means that the row was not committed, but not if the session was ended while it waited
            // for a standby. So both count as unknown.
            Ok(Err(error)) => Err(error).context("insert"),
            Err(_) => bail!(
                "insert: no response within {}",
                proto::time::human(STATEMENT_LIMIT)
            ),
        }
    }

    /// Opens a session that can write, and returns it with the port of its server.
    async fn open(&mut self) -> Result<(Client, Arc<AtomicBool>, u16)> {
        let port = self.ports.first().context("there is no server")?;
        let connected = connect(*port, self.connect_limit).await;
        match &connected {
            Err(error) if error.is::<TimedOut>() => self.timeouts += 1,
            _ => self.timeouts = 0,
        }
        if self.timeouts >= TIMEOUTS_BEFORE_PATIENCE {
            self.timeouts = 0;
            self.connect_limit = (self.connect_limit * 2).min(CONNECT_LIMIT_MAX);
        }
        let (client, warned) = connected?;
        let query = client.query_one("SELECT inet_server_port(), pg_is_in_recovery()", &[]);
        let row = tokio::time::timeout(STATEMENT_LIMIT, query).await;
        let row = row
            .context("ask for the server: no answer")?
            .context("ask for the server")?;
        if row.get::<_, bool>(1) {
            bail!("reached a standby");
        }
        let server = u16::try_from(row.get::<_, i32>(0)).context("port of the server")?;
        Ok((client, warned, server))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(base: Instant, at_ms: &[u64]) -> Ledger {
        let ack = |(seq, ms): (usize, &u64)| {
            let at = base + Duration::from_millis(*ms);
            Ack {
                seq: i64::try_from(seq).expect("small"),
                sent: at,
                at,
                server: 1,
            }
        };
        Ledger {
            acks: at_ms.iter().enumerate().map(ack).collect(),
            ..Ledger::default()
        }
    }

    #[test]
    fn gap_reaches_over_both_edges_of_the_window() {
        let base = Instant::now();
        let at = |ms| base + Duration::from_millis(ms);
        let ledger = ledger(base, &[10, 20, 900, 910, 5000]);
        assert_eq!(ledger.gap(at(50), at(1000)), Duration::from_millis(4090));
        assert_eq!(ledger.gap(at(50), at(905)), Duration::from_millis(880));
    }

    #[test]
    fn gap_lasts_to_the_end_of_the_window_when_writes_did_not_return() {
        let base = Instant::now();
        let at = |ms| base + Duration::from_millis(ms);
        assert_eq!(
            ledger(base, &[10, 20]).gap(at(30), at(1020)),
            Duration::from_millis(1000)
        );
        assert_eq!(
            ledger(base, &[]).gap(at(30), at(130)),
            Duration::from_millis(100)
        );
    }
}
