//! Slow work beside the rounds, and the pauses after its failures.

use crate::clock;
use anyhow::{Result, anyhow};
use garden_backup::due;
use proto::time::{MonoTime, human};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

/// Work that runs elsewhere. It is cancelled when this is dropped.
pub(super) struct Job<T> {
    pub cancel: CancellationToken,
    result: oneshot::Receiver<Result<T>>,
}

impl<T: Send + 'static> Job<T> {
    /// A job, and the function with which its worker delivers the result.
    pub fn new(wake: &Arc<Notify>) -> (Self, impl FnOnce(Result<T>) + Send + use<T>) {
        let ((send, result), wake) = (oneshot::channel(), wake.clone());
        let deliver = move |value| {
            // Nobody waits for a job that was dropped.
            let _ = send.send(value);
            wake.notify_one();
        };
        let cancel = CancellationToken::new();
        (Self { cancel, result }, deliver)
    }

    /// Runs `work` as a task. At `limit` its future is dropped, which kills its programs.
    pub fn spawn<F>(
        wake: &Arc<Notify>,
        limit: Duration,
        work: impl FnOnce(CancellationToken) -> F,
    ) -> Self
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (job, deliver) = Self::new(wake);
        let work = tokio::time::timeout(limit, work(job.cancel.clone()));
        tokio::spawn(async move {
            let late = |_| Err(anyhow!("pgBackRest has not ended within {}", human(limit)));
            deliver(work.await.unwrap_or_else(late));
        });
        job
    }

    /// The result, once the work has ended.
    pub fn ended(&mut self) -> Option<Result<T>> {
        match self.result.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Closed) => Some(Err(anyhow!("the work has ended without a result"))),
        }
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

/// When work may begin again. The default is at once.
#[derive(Default)]
pub(super) struct Timer {
    due: MonoTime,
    failures: u32,
}

impl Timer {
    pub fn is_due(&self) -> bool {
        clock::now() >= self.due
    }

    /// Forgets the failures.
    pub fn set(&mut self, pause: Duration) {
        (self.due, self.failures) = (clock::now() + pause, 0);
    }

    /// Sets a pause that doubles with each call, between these bounds.
    pub fn back_off(&mut self, bounds: (Duration, Duration)) {
        self.failures = self.failures.saturating_add(1);
        self.due = clock::now() + due::pause(self.failures, bounds);
    }
}
