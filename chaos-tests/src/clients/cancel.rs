//! Clients that cancel their commits. If a commit is cancelled while it waits for a standby, PostgreSQL reports success
//! with a warning, so the outcome is unknown. These rows may be lost without an error of the cluster.

use super::{CONNECT_LIMIT, Crowd, Notes, RETRY, STATEMENT_LIMIT};
use crate::session;
use crate::workload::{Ack, Ledger, TABLE};
use anyhow::{Context, Result, bail};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};
use tokio_postgres::NoTls;

/// Pause between two rows.
const PACE: Duration = Duration::from_millis(200);
/// A commit is cancelled after a random time up to this.
const PATIENCE: Duration = Duration::from_millis(8);

enum Entry {
    Acked(Ack),
    Unknown(i64),
}

/// A running session.
pub struct Canceller {
    crowd: Crowd<Entry>,
    number: i32,
}

impl Canceller {
    /// Starts a session on HAProxy's port for writes. Its rows have the writer number `number`.
    pub fn start(number: i32, port: u16) -> Self {
        let mut crowd = Crowd::new();
        crowd.add(|notes| async move {
            let next = AtomicI64::new(1);
            while notes.go_on() {
                if write(number, port, &next, &notes).await.is_err() {
                    tokio::time::sleep(RETRY).await;
                }
            }
        });
        Self { crowd, number }
    }

    /// Stops the session and returns its rows with their outcomes.
    pub async fn stop(self) -> Ledger {
        let mut ledger = Ledger {
            writer: self.number,
            ..Ledger::default()
        };
        for entry in self.crowd.stop().await {
            match entry {
                Entry::Acked(ack) => ledger.acks.push(ack),
                Entry::Unknown(seq) => {
                    ledger.unknown.insert(seq);
                }
            }
        }
        ledger
    }
}

async fn write(number: i32, port: u16, next: &AtomicI64, notes: &Arc<Notes<Entry>>) -> Result<()> {
    let (client, warned) = session::connect(port, CONNECT_LIMIT).await?;
    session::timeline(&client).await?;
    let insert = format!("INSERT INTO {TABLE} (writer, seq) VALUES ($1, $2)");
    let insert = tokio::time::timeout(STATEMENT_LIMIT, client.prepare(&insert)).await;
    let insert = insert.context("prepare: no answer")?.context("prepare")?;
    while notes.go_on() {
        let seq = next.fetch_add(1, Ordering::Relaxed);
        warned.store(false, Ordering::SeqCst);
        let sent = Instant::now();
        let token = client.cancel_token();
        let patience = PATIENCE.mul_f64(fastrand::f64());
        let cancel = async {
            tokio::time::sleep(patience).await;
            // If the server does not accept the cancel request, the statement just continues.
            let _ = tokio::time::timeout(STATEMENT_LIMIT, token.cancel_query(NoTls)).await;
        };
        let params: [&(dyn tokio_postgres::types::ToSql + Sync); 2] = [&number, &seq];
        let answer = tokio::time::timeout(STATEMENT_LIMIT, client.execute(&insert, &params));
        let (answer, ()) = tokio::join!(answer, cancel);
        let acked = matches!(answer, Ok(Ok(_))) && !warned.load(Ordering::SeqCst);
        notes.enter(if acked {
            let at = Instant::now();
            Entry::Acked(Ack {
                seq,
                sent,
                at,
                server: port,
            })
        } else {
            Entry::Unknown(seq)
        });
        match answer {
            Ok(Ok(_)) => {}
            Ok(Err(error)) if error.as_db_error().is_some() && !client.is_closed() => {}
            _ => bail!("the session broke"),
        }
        tokio::time::sleep(PACE).await;
    }
    Ok(())
}
