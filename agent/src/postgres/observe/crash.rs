//! Notices the crash of a backend at once, so that health checks fail before the recovery has ended (S9).
//!
//! The postmaster survives such a crash, but terminates all its children, including the checkpointer.

use crate::postgres::pgdata::children;
use garden_guardian::proc;
use proto::core::seen::{LocalPostgres, Process, Sql};
use std::os::fd::OwnedFd;
use tokio::io::unix::AsyncFd;

/// Watches the checkpointer of the last sample.
#[derive(Default)]
pub(crate) struct Crash {
    /// The pids of the postmaster and the checkpointer.
    watched: Option<(i32, i32)>,
    exit: Option<AsyncFd<OwnedFd>>,
}

impl Crash {
    /// Records a monitoring sample.
    pub(crate) fn note(&mut self, now: &LocalPostgres) {
        if let (Process::Alive { pid }, Sql::Sample(sql)) = (now.process, &now.sql)
            && let Some(shown) = sql.checkpointer
            && self.watched.replace((pid, shown)) != Some((pid, shown))
        {
            let pidfd = children::find(pid, shown).and_then(|child| proc::pidfd(child.pid));
            // SAFETY: the `AsyncFd` owns the descriptor, which is neither closed nor replaced before it is dropped.
            self.exit = pidfd.and_then(|fd| unsafe { AsyncFd::register(fd) }.ok());
        }
    }

    /// Returns once, when the checkpointer has exited. Cancel-safe.
    pub(crate) async fn happens(&mut self) {
        match &self.exit {
            Some(exit) => drop(exit.readable().await),
            None => std::future::pending().await,
        }
        self.exit = None;
    }
}

/// Whether a server that rejects sessions has a startup process. One that shuts down has none.
pub(crate) fn recovers(process: Process, sql: &Sql) -> bool {
    matches!((process, sql), (Process::Alive { pid }, Sql::Rejecting) if children::titled(pid, "startup").is_some())
}
