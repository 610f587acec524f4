//! Long-running jobs on the local PostgreSQL, one job at a time, in small steps between which faults can occur
//! (`agent/src/postgres/`).

mod data;

use super::clock::{MS, SEC, T, nanos};
use super::mutation::Mutation;
use super::postgres::Run;
use super::run::Archive;
use super::world::{ToAgent, World};
use crate::trace::Tag;
use proto::core::seen::{
    ControlState, DataDir, Failure, Finished, Job, JobEnd, Phase, RunningJob, StopMode, StopReason,
    Upstream,
};
use proto::ids::JobId;
use proto::wal::{Lsn, Timeline};
use std::time::Duration;

/// The progress of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Begin,
    /// The checkpoint before a stop runs, at most until this time.
    Checkpoint(T),
    /// A stop was requested, and the processes have not exited yet.
    Halting,
    Halted,
    Working,
    Waiting,
}

#[derive(Clone, Debug)]
pub struct JobRun {
    pub id: u64,
    pub job: Job,
    pub cancelled: bool,
    /// When the stop escalates to a harder mode, and how often it has escalated.
    until: Option<T>,
    pressed: u32,
    /// The time limit of the whole job.
    limit: T,
    /// Whether the job was ordered while the guardian had a deadline for killing PostgreSQL.
    bounded: bool,
    /// When the request to the archive before a promotion or a rewind ends, and whether with a response.
    asked: Option<(T, bool)>,
}

const POLL: T = 20 * MS;
const CHECKPOINT_LIMIT: T = 300 * SEC;

impl World {
    pub fn start_job(&mut self, n: usize, job: Job) {
        self.tell(n, Tag::Job, || format!("start {}", job.label()));
        self.is_timely(n, &job);
        self.check_requested_site(n, &job);
        let now = self.local(n);
        let agent = self.agent(n);
        if agent.job.is_some() {
            self.fail(format!(
                "n{n} ordered a job while one runs: {}",
                job.label()
            ));
            return;
        }
        agent.next_job += 1;
        let id = agent.next_job;
        agent.o.job = Some(RunningJob {
            id: JobId(id),
            job: job.clone(),
            started: now,
            phase: "begun".into(),
            cancelled: false,
            ended: None,
        });
        agent.job = Some(JobRun {
            id,
            job,
            cancelled: false,
            until: None,
            pressed: 0,
            limit: u64::MAX,
            bounded: agent.o.guardian.armed.is_some(),
            asked: None,
        });
        self.agent_after(
            n,
            MS,
            ToAgent::Job {
                id,
                stage: Stage::Begin,
            },
        );
    }

    pub fn cancel_job(&mut self, n: usize, id: JobId) {
        let agent = self.agent(n);
        if let Some(job) = agent.o.job.as_mut().filter(|j| j.id == id) {
            job.cancelled = true;
        }
        if let Some(run) = agent.job.as_mut().filter(|j| j.id == id.0) {
            run.cancelled = true;
        }
    }

    pub fn next(&mut self, n: usize, wait: T, stage: Stage) {
        let Some(id) = self.agent(n).job.as_ref().map(|j| j.id) else {
            return;
        };
        self.agent_after(n, wait, ToAgent::Job { id, stage });
    }

    fn end_job(&mut self, n: usize, end: JobEnd) {
        self.tell(n, Tag::Job, || format!("ended {end:?}"));
        // The end of a job is reported after a fresh sample of PostgreSQL's state.
        let local = self.look_at_postgres(n);
        let at = self.local(n);
        let agent = self.agent(n);
        agent.o.postgres = local;
        let Some(run) = agent.job.take() else { return };
        agent.o.job = None;
        agent.o.note_files_after(&run.job);
        agent.o.finished = Some(Finished {
            id: JobId(run.id),
            job: run.job,
            at,
            end,
        });
        self.decide(n);
    }

    fn failed_job(&mut self, n: usize, why: &str) {
        self.end_job(n, JobEnd::Failed(Failure::Other(why.into())));
    }

    pub fn job_step(&mut self, n: usize, stage: Stage) {
        let Some(run) = self.agent(n).job.clone() else {
            return;
        };
        if stage == Stage::Begin && self.nodes[n].fail_jobs > 0 {
            self.nodes[n].fail_jobs -= 1;
            self.cover("job-failed");
            return self.failed_job(n, "injected");
        }
        let stage = self.checkpoint_first(n, &run, stage);
        let Some(stage) = stage.and_then(|stage| self.check_source_first(n, &run, stage)) else {
            return;
        };
        match &run.job {
            Job::Bootstrap => self.bootstrap(n, &run, stage),
            Job::Clone { source, follow, .. } => self.clone_job(n, stage, source.as_ref(), follow),
            Job::Reinitialize { source, follow, .. } => {
                self.reinitialize(n, &run, stage, source, follow);
            }
            Job::StartPrimary { timeout } => self.start_job_of(n, &run, stage, false, *timeout),
            Job::StartStandby { timeout, .. } => self.start_job_of(n, &run, stage, true, *timeout),
            Job::Stop {
                mode,
                checkpoint_first,
                timeout,
                ..
            } => self.stop(n, &run, stage, *mode, *checkpoint_first, *timeout),
            Job::Promote { above, .. } => self.promote_job(n, &run, stage, above.0),
            Job::Restart { timeout, .. } => self.restart(n, &run, stage, *timeout),
            Job::CopySlots { timeout, .. } => self.restart(n, &run, stage, *timeout),
            Job::Follow { follow } => self.follow(n, &run, stage, follow),
            Job::Rewind { source } => self.rewind(n, &run, stage, source),
            Job::SetAside { system } => {
                self.set_bootstrap_aside(n, &run, stage, system.map(|id| id.0))
            }
        }
    }

    // --- stopping ---------------------------------------------------------------------------------

    /// Waits for the checkpoint that precedes a stop in a large database. Returns the stage with which the job continues.
    fn checkpoint_first(&mut self, n: usize, run: &JobRun, stage: Stage) -> Option<Stage> {
        let limit = match run.job {
            Job::Stop {
                checkpoint_first: true,
                timeout,
                ..
            } => timeout.map_or(CHECKPOINT_LIMIT, nanos),
            Job::Restart { .. } if self.nodes[n].disk.signal => CHECKPOINT_LIMIT,
            _ => return Some(stage),
        };
        let runs = self.nodes[n].pg.is_open();
        let until = match stage {
            Stage::Begin if runs && self.conditions.checkpoint > 0 => {
                if let Some(job) = self.agent(n).o.job.as_mut() {
                    job.phase = Phase::Checkpoint;
                }
                self.now + self.begin_checkpoint(n).min(limit)
            }
            Stage::Checkpoint(until) => until,
            _ => return Some(stage),
        };
        if run.cancelled {
            self.end_job(n, JobEnd::Cancelled);
        } else if runs && self.now < until {
            self.next(n, POLL, Stage::Checkpoint(until));
        } else {
            return Some(Stage::Begin);
        }
        None
    }

    /// Requests the stop of PostgreSQL, once.
    fn ask_to_stop(&mut self, n: usize, mode: StopMode, timeout: Option<Duration>) {
        if self.nodes[n].pg.writable() {
            self.cover("primary-stopped-by-agent");
        }
        let until = timeout.map(|t| self.now + nanos(t));
        if let Some(run) = self.agent(n).job.as_mut() {
            run.until = until;
            run.pressed = u32::from(mode == StopMode::Immediate);
        }
        if let Some(job) = self.agent(n).o.job.as_mut() {
            job.phase = "stopping".into();
        }
        match mode {
            StopMode::Immediate => {
                if self.nodes[n].pg.run != Run::Orphans {
                    let wait = self.rng.u64(5..40) * MS;
                    self.quit(n, wait);
                }
            }
            StopMode::Smart | StopMode::Fast => self.stop_fast(n),
        }
        self.next(n, POLL, Stage::Halting);
    }

    /// SIGQUIT: the postmaster terminates its children at once.
    fn quit(&mut self, n: usize, wait: T) {
        if self.nodes[n].pg.lives() {
            self.nodes[n].pg.run = Run::Stopping;
            self.nodes[n].pg.waiters.clear();
            self.no_longer_writable(n);
            self.pg_after(n, wait, super::postgres::Step::OrphansGone);
        }
    }

    /// Whether PostgreSQL has stopped. Escalates the stop if it takes too long.
    fn halted(&mut self, n: usize, run: &JobRun) -> bool {
        if !self.nodes[n].pg.lives() {
            return true;
        }
        // The agent ends a stalled shutdown (`agent/src/postgres/jobs/blockers.rs`), or its service manager does.
        let escalates = run.until.is_none() && !self.awaits_archiver(run);
        let is_over = |since: &mut T| escalates && self.now >= *since + Archive::STORE_LIMIT;
        if (self.nodes[n].pg.archiver_hangs_since.take_if(is_over)).is_some() {
            self.cover("archiver-given-up");
            self.quit(n, 10 * MS);
        } else if run.until.is_some_and(|until| self.now >= until) {
            let until = Some(self.now + 6 * SEC);
            if let Some(run) = self.agent(n).job.as_mut() {
                run.until = until;
                run.pressed += 1;
            }
            if run.pressed == 0 {
                self.quit(n, 10 * MS);
            } else {
                self.fence(n);
            }
        }
        self.next(n, POLL, Stage::Halting);
        false
    }

    fn awaits_archiver(&self, run: &JobRun) -> bool {
        self.has(Mutation::ArchiverAwaited)
            && matches!(run.job, Job::Stop { why, .. } if why != StopReason::Shutdown)
    }

    /// Reports the end of WAL once the shutdown checkpoint is written, and PostgreSQL only archives and sends WAL.
    fn tell_end(&mut self, n: usize) {
        let node = &self.nodes[n];
        if !node.pg.has_ended(&node.disk) {
            return;
        }
        let end = (Timeline(node.disk.ckpt_tli), Lsn(node.disk.flush));
        let job = self.agent(n).o.job.as_mut();
        if let Some(job) = job.filter(|job| job.ended.is_none()) {
            job.ended = Some(end);
            self.trace.reach("wal-ended");
            self.decide(n);
        }
    }

    fn stop(
        &mut self,
        n: usize,
        run: &JobRun,
        stage: Stage,
        mode: StopMode,
        checkpoint_first: bool,
        timeout: Option<Duration>,
    ) {
        match stage {
            Stage::Begin | Stage::Checkpoint(_) => {
                if run.cancelled {
                    return self.end_job(n, JobEnd::Cancelled);
                }
                let wait = if checkpoint_first {
                    self.rng.u64(10..100) * MS
                } else {
                    0
                };
                if checkpoint_first {
                    self.checkpointed(n);
                }
                self.next(n, wait, Stage::Working);
            }
            Stage::Working => match self.nodes[n].pg.run {
                Run::Gone => self.next(n, 0, Stage::Halted),
                Run::Orphans => {
                    self.fence(n);
                    self.next(n, POLL, Stage::Halting);
                }
                _ => self.ask_to_stop(n, mode, timeout),
            },
            Stage::Halting => {
                if run.cancelled {
                    return self.end_job(n, JobEnd::Cancelled);
                }
                if self.halted(n, run) {
                    self.next(n, 0, Stage::Halted);
                } else if mode != StopMode::Immediate {
                    self.tell_end(n);
                }
            }
            Stage::Halted | Stage::Waiting => {
                let disk = &self.nodes[n].disk;
                let shutdown = (disk.state == ControlState::ShutDown)
                    .then_some((Timeline(disk.ckpt_tli), Lsn(disk.flush)));
                self.end_job(n, JobEnd::Stopped { shutdown });
            }
        }
    }

    // --- starting ---------------------------------------------------------------------------------

    fn launch(
        &mut self,
        n: usize,
        standby: bool,
        follow: &Upstream,
        timeout: Duration,
    ) -> Result<(), String> {
        if let DataDir::Unfinished(what) = &self.nodes[n].disk.dir {
            return Err(what.to_string());
        }
        let conf = self.conf_state(n, standby, follow);
        let bounded = !standby && self.agent(n).job.as_ref().is_some_and(|run| run.bounded);
        if bounded && !self.has(Mutation::StartUnbounded) {
            let guard = self.nodes[n].guard.as_ref();
            let clock = guard.map(|g| g.clock).unwrap_or_default();
            clock.may_start(bounded).map_err(|why| why.to_string())?;
        }
        let course = self.course(n).filter(|_| standby);
        self.start_postgres(n, standby, conf.sync_names.clone(), conf.upstream.clone())?;
        self.nodes[n].pg.target = course;
        self.applied(n, conf);
        if let Some(job) = self.agent(n).o.job.as_mut() {
            job.phase = Phase::Starting;
        }
        let limit = self.now + nanos(timeout);
        if let Some(run) = self.agent(n).job.as_mut() {
            run.limit = limit;
        }
        self.next(n, POLL, Stage::Waiting);
        Ok(())
    }

    /// Waits until the server accepts connections.
    fn await_start(&mut self, n: usize, run: &JobRun) {
        match self.nodes[n].pg.run {
            Run::Running if !self.nodes[n].pg.closed => self.end_job(n, JobEnd::Done),
            Run::Starting | Run::Running if self.now >= run.limit || run.cancelled => {
                self.end_job(n, JobEnd::StillStarting);
            }
            Run::Starting | Run::Running => self.next(n, POLL, Stage::Waiting),
            Run::Gone | Run::Orphans | Run::Stopping => {
                self.failed_job(n, "the postmaster ended while it was starting");
            }
        }
    }

    fn start_job_of(
        &mut self,
        n: usize,
        run: &JobRun,
        stage: Stage,
        standby: bool,
        timeout: Duration,
    ) {
        match stage {
            Stage::Waiting => self.await_start(n, run),
            _ if run.cancelled => self.end_job(n, JobEnd::Cancelled),
            _ => {
                let follow = match &run.job {
                    Job::StartStandby { follow, .. } => follow.clone(),
                    _ => Upstream::None,
                };
                if let Err(why) = self.launch(n, standby, &follow, timeout) {
                    self.failed_job(n, &why);
                }
            }
        }
    }

    /// The number that the new timeline must exceed. `None` if the job waits for the archive, or has ended.
    fn check_timeline(&mut self, n: usize, run: &JobRun, above: u32) -> Option<u32> {
        let asked = run.asked.or_else(|| {
            let (takes, responds) = self.asks_for_timeline(n, above)?;
            Some((self.now + takes, responds))
        });
        let Some((until, responds)) = asked else {
            return Some(above);
        };
        self.agent(n).job.as_mut()?.asked = asked;
        if self.now < until {
            self.next(n, POLL, Stage::Working);
            return None;
        }
        let free = self.free_timeline(n, above, responds);
        if free.is_none() {
            self.end_job(n, JobEnd::Cancelled);
        }
        free
    }

    fn promote_job(&mut self, n: usize, run: &JobRun, stage: Stage, above: u32) {
        match stage {
            Stage::Begin | Stage::Working => {
                if run.cancelled {
                    return self.end_job(n, JobEnd::Cancelled);
                }
                let Some(above) = self.check_timeline(n, run, above) else {
                    return;
                };
                if self.nodes[n].pg.run != Run::Running {
                    return self.failed_job(n, "PostgreSQL does not run");
                }
                let node = &mut self.nodes[n];
                if node.refuse_promotions + node.script_fails > 0 {
                    node.refuse_promotions = node.refuse_promotions.saturating_sub(1);
                    let refused = Failure::PrePromote("exit status 1".into());
                    return self.end_job(n, JobEnd::Failed(refused));
                }
                if let Some(job) = self.agent(n).o.job.as_mut() {
                    job.phase = "promoting".into();
                }
                self.judge_choice(n);
                self.check_promoted_pages(n);
                self.promote_postgres(n, above);
                self.next(n, POLL, Stage::Waiting);
            }
            _ if self.nodes[n].pg.run != Run::Running => {
                self.failed_job(n, "the postmaster ended before it was out of recovery");
            }
            _ if !self.nodes[n].pg.in_recovery && self.nodes[n].logins_refused == 0 => {
                self.end_job(n, JobEnd::Done);
            }
            _ if run.cancelled => self.end_job(n, JobEnd::Cancelled),
            _ => self.next(n, 10 * MS, Stage::Waiting),
        }
    }

    pub fn restart(&mut self, n: usize, run: &JobRun, stage: Stage, timeout: Duration) {
        let standby = self.nodes[n].disk.signal;
        match stage {
            Stage::Begin | Stage::Checkpoint(_) => {
                self.checkpointed(n);
                self.ask_to_stop(n, StopMode::Fast, None);
            }
            Stage::Halting if run.cancelled => self.end_job(n, JobEnd::Cancelled),
            Stage::Halting => {
                if self.halted(n, run) {
                    self.next(n, 0, Stage::Halted);
                }
            }
            Stage::Halted | Stage::Working => {
                if let Job::CopySlots { slots, leader, .. } = &run.job {
                    self.copy_slots(n, slots, leader);
                }
                let follow = match &run.job {
                    Job::Restart { follow, .. }
                    | Job::CopySlots { follow, .. }
                    | Job::Follow { follow } => follow.clone(),
                    _ => Upstream::None,
                };
                if let Err(why) = self.launch(n, standby, &follow, timeout) {
                    self.failed_job(n, &why);
                }
            }
            Stage::Waiting => self.await_start(n, run),
        }
    }

    fn follow(&mut self, n: usize, run: &JobRun, stage: Stage, follow: &Upstream) {
        if stage == Stage::Begin {
            if self.nodes[n].pg.run != Run::Running {
                return self.failed_job(n, "PostgreSQL does not run");
            }
            if !self.nodes[n].disk.signal || (self.nodes[n].pg.closed && !follow.streams()) {
                self.nodes[n].disk.signal = true;
                return self.restart(n, run, stage, Duration::from_secs(60));
            }
            let wait = self.rng.u64(5..60) * MS;
            return self.next(n, wait, Stage::Working);
        }
        if stage != Stage::Working {
            return self.restart(n, run, stage, Duration::from_secs(60));
        }
        let conf = self.conf_state(n, true, follow);
        if !self.reload(n, &conf.sync_names, &conf.upstream) {
            return self.failed_job(n, "the reload was not seen");
        }
        self.applied(n, conf);
        self.end_job(n, JobEnd::Done);
    }
}
