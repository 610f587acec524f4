//! Runs one step at a time, independently of the connection that has requested it.

use super::steps::{Order, carry_out};
use crate::backup::recovery::Programs;
use crate::postgres::PgContext;
use proto::procedure::{Goal, Report, Step};
use std::time::Duration;
use tokio::task::JoinHandle;

/// How long a request waits for the end of a step before it reports progress.
const WAIT: Duration = Duration::from_secs(1);

/// The state of a requested step.
pub enum Progress {
    /// What the step is doing.
    Running(String),
    /// The result, or the cause of the failure.
    Ended(Result<Report, String>),
}

struct Running {
    what: (Step, Option<Goal>),
    run: u64,
    programs: Programs,
    task: JoinHandle<anyhow::Result<Report>>,
}

/// The step in progress, or the last one until its result is collected.
#[derive(Default)]
pub struct Worker(Option<Running>);

impl Worker {
    /// Starts the step, or joins it if it runs already. Another step is cancelled and awaited first.
    pub async fn advance(&mut self, ctx: &PgContext, run: u64, order: Order) -> Progress {
        let what = (
            order.step,
            order.procedure.as_ref().map(|procedure| procedure.goal),
        );
        if let Some(other) = &mut self.0 {
            // A result that an earlier run has not collected may be outdated.
            let is_stale = other.run != run && other.task.is_finished();
            if other.what != what || is_stale || other.programs.cancel.is_cancelled() {
                other.programs.cancel.cancel();
                if tokio::time::timeout(WAIT, &mut other.task).await.is_err() {
                    return Progress::Running("cancelling the previous step".into());
                }
                self.0 = None;
            }
        }
        let running = self.0.get_or_insert_with(|| {
            let programs = Programs::new(ctx.clone());
            let (own, runtime) = (programs.clone(), tokio::runtime::Handle::current());
            // Steps block on the disk, which must not stall health checks.
            let task =
                tokio::task::spawn_blocking(move || runtime.block_on(carry_out(&own, &order)));
            Running {
                what,
                run,
                programs,
                task,
            }
        });
        running.run = run;
        let Ok(ended) = tokio::time::timeout(WAIT, &mut running.task).await else {
            return Progress::Running(running.programs.activity.borrow().clone());
        };
        self.0 = None;
        let result = ended
            .unwrap_or_else(|panic| Err(panic.into()))
            .map_err(|err| format!("{err:#}"));
        match &result {
            Ok(_) => tracing::info!("upgrade or restore: step {:?} is done", what.0),
            Err(why) => tracing::warn!("upgrade or restore: step {:?} has failed: {why}", what.0),
        }
        Progress::Ended(result)
    }
}
