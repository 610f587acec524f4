//! Stores what the decision rules want the disk to remember of the cluster, one write at a time.

use super::Member;
use crate::postgres::pgdata;
use proto::core::seen::Remembered;
use proto::time::MonoTime;
use std::io;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The pause after the first failed write. It doubles up to six times.
const RETRY: Duration = Duration::from_secs(1);

/// The state of the writes.
#[derive(Default)]
pub(super) struct Writer {
    pending: Option<oneshot::Receiver<io::Result<Box<Remembered>>>>,
    failures: u32,
    not_before: MonoTime,
}

impl Member {
    /// Begins a write, unless one is running or has just failed. The rules repeat their request.
    pub(super) fn remember(&mut self, state: Box<Remembered>) {
        if self.writer.pending.is_some() || self.observation.now < self.writer.not_before {
            return;
        }
        let (result, pending) = oneshot::channel();
        self.writer.pending = Some(pending);
        let (dir, postgres) = (self.context.data_dir(), self.postgres.clone());
        tokio::task::spawn_blocking(move || {
            // Sending fails only while the agent is exiting.
            let _ = result.send(pgdata::save_cluster(&dir, &state).map(|()| state));
            // The sample causes a decision, which may have been waiting for this write.
            postgres.probe_now();
        });
    }

    /// Takes the result of a finished write into the observation.
    pub(super) fn note_remembered(&mut self) {
        let writer = &mut self.writer;
        match writer.pending.as_mut().map(oneshot::Receiver::try_recv) {
            None | Some(Err(TryRecvError::Empty)) => return,
            Some(Ok(Ok(state))) => {
                (self.observation.remembered, writer.failures) = (Some(state), 0)
            }
            Some(Ok(Err(err))) => {
                if writer.failures == 0 {
                    tracing::warn!(
                        "could not write {} in the data directory: {err}",
                        pgdata::CLUSTER_FILE
                    );
                }
                writer.not_before = self.observation.now + RETRY * (1 << writer.failures.min(6));
                writer.failures = writer.failures.saturating_add(1);
            }
            Some(Err(TryRecvError::Closed)) => {}
        }
        writer.pending = None;
    }
}
