//! Clients that record their transactions, so that [`crate::history`] can check them.

pub mod append;
pub mod cancel;
pub mod decoder;
pub mod register;

use crate::session;
use anyhow::{Context, Result};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_postgres::error::SqlState;

/// Time limit for opening a session.
pub(crate) const CONNECT_LIMIT: Duration = Duration::from_millis(800);
/// If a statement takes longer than this, its outcome is unknown.
pub(crate) const STATEMENT_LIMIT: Duration = Duration::from_millis(1500);
/// Pause after a failure.
pub(crate) const RETRY: Duration = Duration::from_millis(100);

/// What all sessions of one kind share.
pub(crate) struct Notes<T> {
    entries: Mutex<Vec<T>>,
    stop: AtomicBool,
}

impl<T> Notes<T> {
    pub(crate) fn enter(&self, entry: T) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.push(entry);
    }

    pub(crate) fn go_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Sessions that record what they see until they are stopped.
pub(crate) struct Crowd<T> {
    notes: Arc<Notes<T>>,
    tasks: Vec<JoinHandle<()>>,
}

impl<T: Send + 'static> Crowd<T> {
    pub(crate) fn new() -> Self {
        let notes = Notes {
            entries: Mutex::new(Vec::new()),
            stop: AtomicBool::new(false),
        };
        Self {
            notes: Arc::new(notes),
            tasks: Vec::new(),
        }
    }

    pub(crate) fn add<F>(&mut self, session: impl FnOnce(Arc<Notes<T>>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.push(tokio::spawn(session(self.notes.clone())));
    }

    /// Stops the sessions and returns everything that they saw. Each one finishes its current statement first.
    pub(crate) async fn stop(mut self) -> Vec<T> {
        self.notes.stop.store(true, Ordering::Relaxed);
        for task in std::mem::take(&mut self.tasks) {
            if let Err(error) = task.await
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
        let mut entries = self.notes.entries.lock();
        let entries = entries.as_deref_mut();
        entries.map(std::mem::take).unwrap_or_default()
    }
}

impl<T> Drop for Crowd<T> {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Whether the server has certainly changed nothing, because it rolled back or is read-only.
pub(crate) fn not_done(error: &tokio_postgres::Error) -> bool {
    let code = error.code();
    code.is_some_and(|code| {
        code.code().starts_with("40") || *code == SqlState::READ_ONLY_SQL_TRANSACTION
    })
}

/// Creates the tables of all clients.
///
/// # Errors
/// When the server refuses.
pub async fn create_tables(port: u16) -> Result<()> {
    let client = session::client(port).await?;
    let ddl = format!("{}; {}", append::DDL, register::DDL);
    client.batch_execute(&ddl).await.context("create tables")
}

/// Empties the tables of all clients.
///
/// # Errors
/// When the server refuses.
pub async fn empty_tables(port: u16) -> Result<()> {
    let client = session::client(port).await?;
    let tables = [crate::workload::TABLE, append::TABLE, register::TABLE].join(", ");
    let truncate = format!("TRUNCATE {tables}");
    client
        .batch_execute(&truncate)
        .await
        .context("empty tables")
}
