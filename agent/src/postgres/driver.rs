//! The driver: the task that manages the local PostgreSQL. It receives requests from the HA loop,
//! runs jobs and short tasks, and reports their results.

use super::context::backoff::Backoff;
use super::context::chain;
use super::handle::Order;
use super::jobs;
use super::jobs::blockers::Escalation;
use super::jobs::stop::{self, Stop};
use super::jobs::{bootstrap, clone, cut_off, follow, promote, rewind, start, wipe};
use super::observe::sampler::Pace;
use super::shared::event::PgEvent;
use super::shared::{JobCx, JobError, Shared};
use super::{slots, tasks};
use crate::clock;
use proto::core::judge::slots::SlotPlan;
use proto::core::seen::{Failure, Finished, Job, JobEnd, StopReason, Task, TaskResult};
use proto::ids::JobId;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

/// Whether a job changes the state of the running server, so that frequent monitoring samples are
/// useful. A clone may take hours, during which samples show nothing new.
fn shows_in_samples(job: &Job) -> bool {
    match job {
        Job::StartPrimary { .. }
        | Job::StartStandby { .. }
        | Job::Stop { .. }
        | Job::Promote { .. }
        | Job::Restart { .. }
        | Job::CopySlots { .. }
        | Job::Follow { .. } => true,
        Job::Bootstrap
        | Job::Clone { .. }
        | Job::Reinitialize { .. }
        | Job::Rewind { .. }
        | Job::SetAside { .. } => false,
    }
}

/// The result of a job, for the log.
fn outcome(end: &JobEnd) -> String {
    match end {
        JobEnd::Done => "done".into(),
        JobEnd::Stopped { shutdown: None } => "stopped".into(),
        JobEnd::Stopped {
            shutdown: Some((timeline, lsn)),
        } => format!("stopped at {lsn} on timeline {timeline}"),
        JobEnd::StillStarting => "PostgreSQL is still starting".into(),
        JobEnd::Cancelled => "cancelled".into(),
        JobEnd::Failed(failure) => format!("failed: {failure}"),
    }
}

struct Running {
    id: JobId,
    bootstrap: bool,
    /// The HA loop still has the slots advanced while this job checks its source.
    reinitializes: bool,
    cancel: CancellationToken,
}

/// The background task that advances this standby's copies of logical slots.
struct Advancing {
    stop: CancellationToken,
    ended: tokio::task::JoinHandle<()>,
}

pub(super) struct Driver {
    advancing: Option<Advancing>,
    shared: Arc<Shared>,
    pace: Arc<Pace>,
    running: Option<Running>,
    patience: Backoff,
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, pace: Arc<Pace>) -> Self {
        Self {
            advancing: None,
            shared,
            pace,
            running: None,
            patience: Backoff::default(),
        }
    }

    pub(super) async fn run(mut self, mut orders: mpsc::Receiver<Order>, stop: CancellationToken) {
        let (ended_tx, mut ended) = mpsc::channel::<Finished>(1);
        loop {
            // Both branches are cancel safe.
            tokio::select! {
                order = orders.recv() => match order {
                    Some(Order::Run { id, job, bounded }) => self.start(id, job, bounded, &ended_tx).await,
                    Some(order) => self.carry_out(order),
                    None => break,
                },
                Some(finished) = ended.recv() => {
                    self.running = None;
                    self.pace.follow_job(false);
                    self.report(PgEvent::JobEnded(finished)).await;
                }
            }
        }
        if let Some(running) = &self.running {
            running.cancel.cancel();
        }
        stop.cancel();
    }

    async fn report(&self, event: PgEvent) {
        // Sending fails only while the agent is exiting.
        let _ = self.shared.events.send(event).await;
    }

    async fn start(&mut self, id: JobId, job: Job, bounded: bool, ended: &mpsc::Sender<Finished>) {
        if let Some(running) = &self.running {
            let why = format!("job {} is still running", running.id);
            let end = JobEnd::Failed(Failure::Other(why));
            self.report(PgEvent::JobEnded(Finished {
                id,
                job,
                at: clock::now(),
                end,
            }))
            .await;
            return;
        }
        if let Some(advancing) = self.advancing.take() {
            // Stop advancing logical slots. A consumer that connects after a promotion must not
            // find its slot in use.
            advancing.stop.cancel();
        }
        self.shared.clean_stop.send_replace(Default::default());
        let cancel = CancellationToken::new();
        let bootstrap = matches!(job, Job::Bootstrap);
        self.running = Some(Running {
            id,
            bootstrap,
            reinitializes: matches!(job, Job::Reinitialize { .. }),
            cancel: cancel.clone(),
        });
        self.pace.follow_job(shows_in_samples(&job));
        tracing::info!(job = id.0, what = job.label(), "job started");
        let cx = JobCx {
            shared: self.shared.clone(),
            id,
            bounded,
            cancel,
        };
        let (ended, pace) = (ended.clone(), self.pace.clone());
        let ctx = self.shared.ctx.clone();
        let progress = self.shared.ctx.progress.clone();
        progress.job_started(&job);
        tokio::spawn(async move {
            let work = job.clone();
            let span = tracing::info_span!("job", job = job.label());
            let work = async move { carry_out_job(&cx, &work).await };
            // A separate task, so that a panic is reported as a failed job.
            let ran = tokio::spawn(work.instrument(span)).await;
            let (cause, end) = match ran {
                Ok(Ok(end)) => (None, end),
                Ok(Err(err)) => (err.cause(), err.into()),
                Err(panic) => (None, JobEnd::Failed(Failure::Other(chain(&panic)))),
            };
            let end = super::tool::without_secrets(end, &ctx.config().postgresql, &ctx.cluster());
            tracing::info!(
                job = id.0,
                what = job.label(),
                end = outcome(&end),
                "job ended"
            );
            ctx.failure.note(&job, &end, cause);
            ctx.damage.note_job(&job, &end);
            progress.job_ended(&job, &end);
            let at = clock::now();
            pace.fresh().await;
            let _ = ended.send(Finished { id, job, at, end }).await;
        });
    }

    fn carry_out(&mut self, order: Order) {
        match order {
            // Handled in `run`, which has the channel for the job's result.
            Order::Run { .. } => {}
            Order::Cancel(id) => {
                if let Some(running) = self.running.as_ref().filter(|running| running.id == id) {
                    running.cancel.cancel();
                }
            }
            Order::Callback(event, role) => self.call_back(&event, &role),
            Order::Configure(wanted) => {
                self.task(Task::Configure, |shared| tasks::configure(shared, wanted));
            }
            Order::Checkpoint => self.task(Task::Checkpoint, tasks::checkpoint),
            Order::CheckpointBeforeStop => {
                self.task(Task::Checkpoint, tasks::checkpoint_before_stop)
            }
            Order::Prewarm(servers) => {
                self.task(Task::Prewarm, |shared| tasks::prewarm(shared, servers))
            }
            Order::Slots(plan) => {
                self.advance_copies(&plan);
                self.task(Task::Slots, |shared| tasks::slots(shared, plan));
            }
            Order::Lineage(leader, from) => {
                self.task(Task::Lineage, |shared| tasks::lineage(shared, leader, from));
            }
            Order::CutOff(epoch) => {
                self.task(Task::CutOff, move |shared| tasks::cut_off(shared, epoch));
            }
            Order::Withdraw(epoch) => {
                self.task(Task::CutOff, move |shared| tasks::withdraw(shared, epoch));
            }
            Order::ClearMark => self.task(Task::ClearMark, tasks::clear_mark),
            Order::NoteWalEpoch(epoch) => self
                .aside("store the WAL epoch in garden.state", move |shared| {
                    cut_off::note_wal_epoch(shared, epoch)
                }),
            Order::NoteLed(led) => self
                .aside("store the leader epoch in garden.state", move |shared| {
                    cut_off::note_led(shared, led)
                }),
            Order::ForgetGrant(before) => self.aside(
                "remove the failsafe grant from garden.state",
                move |shared| cut_off::forget_grant(shared, before),
            ),
            Order::ResumeReplay => self.aside("resume replay", tasks::resume_replay),
            Order::EndReceiver(limit) => self.aside("terminate the WAL receiver", move |shared| {
                tasks::end_receiver(shared, limit)
            }),
            Order::EndSenders(pids) => self
                .aside("terminate a foreign WAL sender", move |shared| {
                    tasks::end_senders(shared, pids)
                }),
            // No backoff here: the HA loop requests each save only once, so a skipped save would be
            // lost.
            Order::SaveDynamic(dynamic) => {
                tokio::spawn(tasks::save_dynamic(self.shared.clone(), dynamic));
            }
        }
    }

    fn call_back(&self, event: &str, role: &str) {
        if self
            .running
            .as_ref()
            .is_some_and(|running| running.bootstrap)
        {
            tracing::debug!(event, "no callback during a bootstrap");
        } else {
            self.shared.callbacks.call(event, role);
        }
    }

    /// Advances the copies of logical slots in the background. Decoding can take long after an
    /// outage, so a running advance is not restarted; a later request advances the slots further.
    /// No job waits for the advance.
    fn advance_copies(&mut self, plan: &SlotPlan) {
        let busy = self
            .advancing
            .as_ref()
            .is_some_and(|a| !a.ended.is_finished());
        let has_job = self.running.as_ref().is_some_and(|job| !job.reinitializes);
        if plan.advance_logical.is_empty() || busy || has_job {
            return;
        }
        let (stop, shared) = (CancellationToken::new(), self.shared.clone());
        let (token, targets) = (stop.clone(), plan.advance_logical.clone());
        let ended =
            tokio::spawn(async move { slots::advance_copies(&shared.ctx, &targets, &token).await });
        self.advancing = Some(Advancing { stop, ended });
    }

    /// Runs a short task, waits for a new sample of PostgreSQL's state, and reports the task's
    /// result.
    fn task<F>(&self, task: Task, work: impl FnOnce(Arc<Shared>) -> F + Send + 'static)
    where
        F: Future<Output = TaskResult> + Send + 'static,
    {
        let (shared, pace) = (self.shared.clone(), self.pace.clone());
        tokio::spawn(async move {
            let events = shared.events.clone();
            let result = match tokio::spawn(work(shared)).await {
                Ok(result) => result,
                Err(panic) => TaskResult::Failed(chain(&panic)),
            };
            if let TaskResult::Failed(error) | TaskResult::Refused(error) = &result {
                // The HA loop logs the failure, with a rate limit.
                tracing::debug!(?task, error, "task failed");
            }
            pace.fresh().await;
            let _ = events.send(PgEvent::TaskEnded(task, result)).await;
        });
    }

    /// Runs work whose result is not reported. The HA loop repeats the request until the monitoring
    /// samples show its effect.
    fn aside<F>(&self, what: &'static str, work: impl FnOnce(Arc<Shared>) -> F + Send + 'static)
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        if !self.patience.allows(what, Instant::now()) {
            return;
        }
        let (work, pace) = (work(self.shared.clone()), self.pace.clone());
        let patience = self.patience.clone();
        tokio::spawn(async move {
            let done = work.await;
            patience.note(what, done.is_ok(), Instant::now());
            if let Err(error) = done {
                tracing::warn!(error, "failed to {what}");
            }
            pace.ask();
        });
    }
}

fn escalation(why: StopReason) -> Escalation {
    match why {
        // The other site needs the shutdown checkpoint and all WAL before it.
        StopReason::DemoteCluster => Escalation::Never,
        StopReason::Shutdown => Escalation::UntilWalEnds,
        // Guarantee L2: in strict mode, the next leader's commits may wait for this member.
        _ => Escalation::Always,
    }
}

async fn carry_out_job(cx: &JobCx, job: &Job) -> Result<JobEnd, JobError> {
    match job {
        Job::Bootstrap => super::context::without_haste(bootstrap::run(cx)).await,
        Job::Clone {
            source,
            follow,
            basebackup_only,
        } => clone::run(cx, source.as_ref(), follow, *basebackup_only).await,
        Job::Reinitialize {
            source,
            follow,
            basebackup_only,
            request,
            second_copies,
        } => {
            let by = match (request, second_copies.as_slice()) {
                (Some(_), _) => wipe::By::Operator,
                (None, []) => wipe::By::Agent,
                (None, standbys) => wipe::By::AutoReinit(standbys),
            };
            let unchecked = request.is_some() && *request == *cx.shared.unchecked_reinit.borrow();
            let options = clone::Options {
                basebackup_only: *basebackup_only,
                checks_source: !unchecked,
            };
            clone::again(cx, source, follow, options, by).await
        }
        Job::StartPrimary { timeout } => start::primary(cx, *timeout).await,
        Job::StartStandby { follow, timeout } => start::standby(cx, follow, *timeout).await,
        Job::Stop {
            mode,
            checkpoint_first,
            timeout,
            why,
        } => {
            let stop = Stop {
                mode: *mode,
                checkpoint_first: *checkpoint_first,
                timeout: *timeout,
                escalation: escalation(*why),
                tells_end: true,
            };
            stop::run(cx, &stop, *why).await
        }
        Job::Promote {
            above,
            advance_past,
            ..
        } => promote::run(cx, *above, *advance_past).await,
        Job::Restart {
            timeout,
            request,
            follow,
        } => follow::again(cx, follow, *timeout, request.is_some()).await,
        Job::Follow { follow } => follow::run(cx, follow).await,
        Job::CopySlots {
            slots,
            leader,
            follow,
            timeout,
        } => jobs::copy_slots::run(cx, slots, leader, follow, *timeout).await,
        Job::Rewind { source } => rewind::run(cx, source).await,
        Job::SetAside { system } => bootstrap::abandon(cx, *system).await,
    }
}
