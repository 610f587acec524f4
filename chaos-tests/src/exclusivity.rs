//! Finds out whether two primaries acknowledge writes at the same time.
//!
//! Clients that connect through HAProxy cannot show that. So these sessions connect directly to every member, whatever
//! its role is, and insert a row every few milliseconds. A standby refuses the row and a primary acknowledges it. The
//! answer contains the timeline, which tells the primaries apart. All times are of the same clock (`CLOCK_BOOTTIME`),
//! because everything runs on one machine.

use crate::cluster::Cluster;
use crate::session::connect;
use crate::workload::{Ack, Ledger, TABLE};
use anyhow::{Context, Result, bail};
use nix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Number of sessions for each member. They take turns.
const SESSIONS: u16 = 2;
/// How often each member gets a row, from any of its sessions.
pub const EVERY: Duration = Duration::from_millis(20);
/// Time limit for opening a session.
const CONNECT_LIMIT: Duration = Duration::from_millis(400);
/// Time limit for a statement. It is long, because the test must see late acknowledgements of an old primary.
const STATEMENT_LIMIT: Duration = Duration::from_secs(40);

/// The current time of a clock that continues while the machine is suspended and is never set.
pub fn boot_time() -> Duration {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME);
    // Linux has this clock since 2.6.39.
    now.map(Duration::from).unwrap_or_default()
}

/// An acknowledgement that came directly from a member.
#[derive(Clone, Copy, Debug)]
pub struct DirectAck {
    /// The index of the member.
    pub member: usize,
    /// The timeline on which the row was written. Each new primary begins a new one.
    pub timeline: u32,
    /// When the statement was sent.
    pub sent: Duration,
    /// When the acknowledgement arrived.
    pub at: Duration,
}

/// The running sessions.
#[derive(Debug)]
pub struct Probes {
    sessions: Vec<(Arc<Mutex<Shared>>, JoinHandle<()>)>,
    stop: Arc<AtomicBool>,
}

#[derive(Debug, Default)]
struct Shared {
    acks: Vec<DirectAck>,
    ledger: Ledger,
}

impl Probes {
    /// Starts the sessions. Their writer numbers begin with `first`.
    pub fn start(cluster: &Cluster, first: i32) -> Self {
        Self::paced(cluster, first, EVERY)
    }

    /// Like [`Self::start`], with another time between two rows for a member.
    pub fn paced(cluster: &Cluster, first: i32, every: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut sessions = Vec::new();
        let mut number = first;
        for (member, of) in cluster.members().iter().enumerate() {
            for turn in 0..SESSIONS {
                let shared = Arc::new(Mutex::new(Shared::default()));
                lock(&shared).ledger.writer = number;
                let session = Session {
                    member,
                    number,
                    port: of.postgres_port,
                    every,
                    shared: shared.clone(),
                    stop: stop.clone(),
                };
                sessions.push((shared, tokio::spawn(session.run(every * u32::from(turn)))));
                number += 1;
            }
        }
        Self { sessions, stop }
    }

    /// All acknowledgements so far.
    pub fn acks(&self) -> Vec<DirectAck> {
        let all = self.sessions.iter();
        all.flat_map(|(shared, _)| lock(shared).acks.clone())
            .collect()
    }

    /// How many rows this member has acknowledged since then.
    pub fn acked_since(&self, member: usize, since: Duration) -> usize {
        let count = |(shared, _): &(Arc<Mutex<Shared>>, JoinHandle<()>)| {
            let shared = lock(shared);
            let recent = shared.acks.iter().rev().take_while(|ack| ack.at > since);
            recent.filter(|ack| ack.member == member).count()
        };
        self.sessions.iter().map(count).sum()
    }

    /// Ends the sessions. Returns all acknowledgements, and what each session knows of its rows. The outcome of
    /// statements that still wait is unknown.
    pub async fn stop(mut self) -> (Vec<DirectAck>, Vec<Ledger>) {
        self.stop.store(true, Ordering::Relaxed);
        // Give the servers time to respond to the last statements.
        tokio::time::sleep(2 * EVERY * u32::from(SESSIONS)).await;
        let (mut acks, mut ledgers) = (Vec::new(), Vec::new());
        for (shared, task) in &mut self.sessions {
            task.abort();
            // The task has ended or was aborted, so it writes nothing more.
            let _ = task.await;
            let mut shared = lock(shared);
            acks.append(&mut shared.acks);
            ledgers.push(std::mem::take(&mut shared.ledger));
        }
        acks.sort_by_key(|ack| ack.at);
        (acks, ledgers)
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        for (_, task) in &self.sessions {
            task.abort();
        }
    }
}

fn lock(shared: &Mutex<Shared>) -> std::sync::MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Session {
    member: usize,
    number: i32,
    port: u16,
    every: Duration,
    shared: Arc<Mutex<Shared>>,
    stop: Arc<AtomicBool>,
}

impl Session {
    async fn run(self, offset: Duration) {
        tokio::time::sleep(offset).await;
        let mut next = 1;
        while !self.stop.load(Ordering::Relaxed) {
            if let Err(error) = self.insert_while_connected(&mut next).await {
                let mut shared = lock(&self.shared);
                shared.ledger.not_sent += 1;
                shared.ledger.last_error = format!("{error:#}");
            }
            tokio::time::sleep(self.every).await;
        }
    }

    async fn insert_while_connected(&self, next: &mut i64) -> Result<()> {
        let limit = CONNECT_LIMIT.max(5 * self.every);
        let (client, warned) = connect(self.port, limit).await?;
        // Otherwise a standby would log fifty errors a second.
        let quiet = client.batch_execute("SET log_min_messages = 'fatal'");
        let quiet = tokio::time::timeout(limit, quiet).await;
        quiet.context("SET: no answer")?.context("SET")?;
        let statement = format!(
            "INSERT INTO {TABLE} (writer, seq) VALUES ($1, $2) \
             RETURNING substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8)"
        );
        let prepared = tokio::time::timeout(limit, client.prepare(&statement)).await;
        let prepared = prepared.context("prepare: no answer")?.context("prepare")?;
        while !self.stop.load(Ordering::Relaxed) {
            let begun = Instant::now();
            let seq = *next;
            *next += 1;
            // Note the row before it is sent, because this task may be aborted while it waits.
            lock(&self.shared).ledger.unknown.insert(seq);
            let (sent, sent_boot) = (Instant::now(), boot_time());
            let params: [&(dyn tokio_postgres::types::ToSql + Sync); 2] = [&self.number, &seq];
            let answer = client.query_one(&prepared, &params);
            let answer = tokio::time::timeout(STATEMENT_LIMIT, answer).await;
            let (at, at_boot) = (Instant::now(), boot_time());
            match answer.context("insert: no answer")? {
                Ok(row) if !warned.load(Ordering::SeqCst) => {
                    let timeline: &str = row.try_get(0).context("read the timeline")?;
                    let timeline =
                        u32::from_str_radix(timeline, 16).context("read the timeline")?;
                    let mut shared = lock(&self.shared);
                    shared.ledger.unknown.remove(&seq);
                    shared.ledger.acks.push(Ack {
                        seq,
                        sent,
                        at,
                        server: self.port,
                    });
                    shared.acks.push(DirectAck {
                        member: self.member,
                        timeline,
                        sent: sent_boot,
                        at: at_boot,
                    });
                }
                Ok(_) => bail!("the server warned that it did not wait for a standby"),
                Err(error) if refused(&error) => {
                    lock(&self.shared).ledger.unknown.remove(&seq);
                }
                Err(error) => return Err(error).context("insert"),
            }
            let turn = self.every * u32::from(SESSIONS);
            tokio::time::sleep(turn.saturating_sub(begun.elapsed())).await;
        }
        Ok(())
    }
}

/// Whether a standby has refused the row, so that nothing was written.
fn refused(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&tokio_postgres::error::SqlState::READ_ONLY_SQL_TRANSACTION)
}

/// How to treat acknowledgements that may have been delayed by a network failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// No packets are delayed. An acknowledgement arrives right after it was given.
    Prompt,
    /// When the network works again, the kernel may still send old acknowledgements, even if the server has ended. So
    /// an acknowledgement of the old primary counts only if the row was sent after the new primary had begun.
    Late,
}

/// For how long an older timeline was still acknowledged after the first acknowledgement on a newer one. It must be
/// zero.
pub fn overlap(acks: &[DirectAck], delivery: Delivery) -> Duration {
    let mut first: BTreeMap<u32, Duration> = BTreeMap::new();
    for ack in acks {
        let begin = first.entry(ack.timeline).or_insert(ack.at);
        *begin = (*begin).min(ack.at);
    }
    let over = acks.iter().flat_map(|ack| {
        let newer = first.range(ack.timeline.saturating_add(1)..);
        let newer =
            newer.filter(move |(_, begin)| delivery == Delivery::Prompt || ack.sent > **begin);
        newer.map(move |(_, begin)| ack.at.saturating_sub(*begin))
    });
    over.max().unwrap_or_default()
}

/// Timelines on which more than one member acknowledged rows. There must be none.
pub fn shared_timelines(acks: &[DirectAck]) -> Vec<u32> {
    let mut by: BTreeMap<u32, usize> = BTreeMap::new();
    let mut shared = Vec::new();
    for ack in acks {
        if *by.entry(ack.timeline).or_insert(ack.member) != ack.member {
            shared.push(ack.timeline);
        }
    }
    shared.dedup();
    shared
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(member: usize, timeline: u32, at_ms: u64) -> DirectAck {
        let at = Duration::from_millis(at_ms);
        DirectAck {
            member,
            timeline,
            sent: at,
            at,
        }
    }

    #[test]
    fn overlap_lasts_from_the_new_primarys_first_ack_to_the_old_primarys_last() {
        let clean = [ack(0, 1, 10), ack(0, 1, 20), ack(1, 2, 30)];
        let prompt = |acks: &[DirectAck]| overlap(acks, Delivery::Prompt);
        assert_eq!(prompt(&clean), Duration::ZERO);
        let mut split = [ack(0, 1, 10), ack(1, 2, 30), ack(0, 1, 45), ack(2, 3, 60)];
        assert_eq!(prompt(&split), Duration::from_millis(15));
        assert_eq!(overlap(&split, Delivery::Late), Duration::from_millis(15));
        split[2].sent = Duration::from_millis(29);
        assert_eq!(prompt(&split), Duration::from_millis(15));
        assert_eq!(overlap(&split, Delivery::Late), Duration::ZERO);
        assert_eq!(prompt(&[]), Duration::ZERO);
    }

    #[test]
    fn two_members_on_one_timeline_are_seen() {
        assert_eq!(
            shared_timelines(&[ack(0, 1, 1), ack(1, 2, 2)]),
            Vec::<u32>::new()
        );
        assert_eq!(shared_timelines(&[ack(0, 2, 1), ack(1, 2, 2)]), vec![2]);
    }
}
