//! Runs the trial restore that is assigned to this member, in `DATA_DIR.garden/trial`.
//!
//! The worst case: after the agent was killed, the files of the copy stay until the next agent starts.

use super::job::Job;
use super::{Service, described};
use crate::backup::recovery::{
    self, NamesData, NoRoom, Preference, Programs, Purpose, Request, Source,
};
use crate::clock;
use crate::postgres::{PgContext, pgdata};
use anyhow::{Context, Result};
use garden_backup::Trial;
use garden_backup::record::{Assignment, Decline, Record};
use garden_client::disk;
use garden_report::rest::Published;
use proto::core::seen::DataDir;
use proto::dcs::ClusterView;
use proto::time::{MonoTime, WallTime};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// The trial's programs inherit this. Linux derives their priority on the disk from it.
const NICE: i32 = 10;

#[derive(Default)]
pub(super) struct Runner {
    running: Option<Trying>,
    /// An outcome that etcd does not have yet.
    unsaved: Option<(Turn, Result<Trial, Decline>)>,
}

/// The id of a trial, and when this member has started it.
type Turn = (u64, WallTime);

struct Trying {
    /// `None` while only the remains of an earlier agent are removed.
    turn: Option<Turn>,
    began: MonoTime,
    activity: watch::Receiver<String>,
    job: Job<Option<Proved>>,
}

struct Proved {
    backup: Option<String>,
    reached: Option<WallTime>,
}

impl Runner {
    pub fn activity(&self) -> Option<String> {
        let trying = self.running.as_ref().filter(|t| t.turn.is_some())?;
        Some(trying.activity.borrow().clone())
    }
}

fn home(ctx: &PgContext) -> PathBuf {
    crate::journal::path(&ctx.data_dir()).with_file_name("trial")
}

/// Whether the member needs its disk and its processors for something else, or cannot see its assignment.
fn must_yield(status: &Published, on_leader: bool) -> bool {
    status.requests.shutdown
        || status.requests.reinitialize.is_some()
        || status.view.is_none()
        || status.postgres.data_dir != DataDir::Initialised
        || (!on_leader && status.holds_lock(clock::now()))
}

async fn clean_up(programs: &Programs) -> Result<()> {
    let home = home(&programs.ctx);
    recovery::discard(programs, &home.join("data")).await?;
    recovery::remove(&home)
}

async fn prove(programs: &Programs, view: &ClusterView, assigned: &Assignment) -> Result<Proved> {
    let (ctx, config) = (&programs.ctx, programs.ctx.config());
    let (home, data_dir) = (home(ctx), ctx.data_dir());
    let source = Source::of(&config)?.context("this member has no source of backups")?;
    let is_method = matches!(source, Source::Method(_));
    if is_method {
        // The size of the backup is unknown, so the member's own data stands in for it.
        let wal = data_dir.join("pg_wal");
        let own = pgdata::bytes_below(&data_dir);
        let inside = if wal.is_symlink() {
            0
        } else {
            pgdata::bytes_below(&wal)
        };
        recovery::fits(&home, own.saturating_sub(inside))?;
    }
    let mut history = recovery::own_history(view, &data_dir)?;
    if let Some(position) = assigned.must_reach {
        history = history.reaching(position);
    }
    let dir = home.join("data");
    let main_file = pgdata::main_file(&config.postgresql);
    let request = Request {
        is_bounded: true,
        purpose: Purpose::Scratch,
        preference: Preference {
            backup: assigned.backup.clone().filter(|_| !is_method),
            accept_damage: false,
        },
        falls_back: false,
        ..Request::new(source, history, dir.clone(), home, main_file)
    };
    // `GET /backup` shows the error to anybody.
    let without_names = |error: anyhow::Error| match error.downcast_ref::<NamesData>() {
        Some(open) => {
            tracing::warn!("the trial restore has failed: {error:#}");
            anyhow::anyhow!("{open}: the log of {} has the details", config.name)
        }
        None => error,
    };
    let recovered = recovery::recover(programs, request).await;
    let recovered = recovered.map_err(without_names)?;
    let check = recovery::guarded(&dir, recovery::check(&recovered));
    let checked = recovered.place.watched(programs, check).await;
    checked.map_err(without_names)?;
    Ok(Proved {
        reached: recovered
            .last_commit
            .map(|at| WallTime(at.as_millisecond())),
        backup: (!is_method).then_some(recovered.backup),
    })
}

/// Leaves nothing behind, and begins with nothing. Returns `None` after an interruption.
async fn try_out(
    programs: Programs,
    mut published: watch::Receiver<Arc<Published>>,
    task: Option<(Arc<ClusterView>, Assignment)>,
) -> Result<Option<Proved>> {
    clean_up(&programs).await?;
    let Some((view, assigned)) = task else {
        return Ok(None);
    };
    let yields = published.wait_for(|now| must_yield(now, assigned.on_leader));
    let result = tokio::select! {
        result = prove(&programs, &view, &assigned) => result.map(Some),
        _ = async { drop(yields.await) } => Ok(None),
        () = programs.cancel.cancelled() => Ok(None),
    };
    programs.doing("removing the copy");
    if let Err(error) = clean_up(&programs).await {
        tracing::warn!("cannot remove the copy of the trial restore: {error:#}");
    }
    if programs.cancel.is_cancelled() {
        return Ok(None);
    }
    result
}

/// Runs `work` with a runtime of its own. Threads inherit the priority, so it must not start any of the agent's.
fn at_low_priority<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let thread = Some(rustix::thread::gettid());
    let nice = rustix::process::getpriority_process(thread)?;
    rustix::process::setpriority_process(thread, nice.max(NICE))?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(work)
}

impl Service {
    /// Removes what a killed agent has left.
    pub(super) async fn sweep(&mut self) {
        let home = home(&self.ctx);
        if disk::on_disk(move || home.exists()).await != Some(false) {
            self.launch(None, None);
        }
    }

    fn launch(&mut self, turn: Option<Turn>, task: Option<(Arc<ClusterView>, Assignment)>) {
        let (job, deliver) = Job::new(&self.wake);
        let programs = Programs {
            cancel: job.cancel.clone(),
            ..Programs::new(self.ctx.clone())
        };
        programs.doing("choosing the backup");
        let (activity, published) = (programs.activity.subscribe(), self.published.clone());
        let thread = std::thread::Builder::new().name("trial".into());
        let run = move || deliver(at_low_priority(try_out(programs, published, task)));
        if let Err(error) = thread.spawn(run) {
            tracing::warn!(%error, "cannot start the thread of the trial restore");
        }
        self.runner.running = Some(Trying {
            turn,
            began: clock::now(),
            activity,
            job,
        });
    }

    pub(super) async fn run_trial(&mut self) {
        let me = self.status.settings.me.clone();
        let own_turn = |record: &Record| {
            let (id, assigned) = record.assigned_to(&me)?;
            Some((id, assigned.started?))
        };
        let is_held = self.store.in_procedure || !self.is_configured();
        if let Some(trying) = &mut self.runner.running {
            if is_held || trying.turn != own_turn(&self.store.record) {
                trying.job.cancel.cancel();
            }
            let Some(result) = trying.job.ended() else {
                return;
            };
            let (turn, seconds) = (trying.turn, clock::now().since(trying.began).as_secs());
            self.runner.running = None;
            match (turn, result) {
                (Some(turn), result) => {
                    self.runner.unsaved = Some((turn, self.outcome(turn.0, seconds, result)));
                }
                (None, Err(error)) => tracing::warn!("cannot remove an old trial: {error:#}"),
                (None, Ok(_)) => {}
            }
        }
        if self.status.view.is_none() {
            return;
        }
        // A trial that was started and does not run is from before the agent was restarted.
        let lost = own_turn(&self.store.record).map(|turn| (turn, Err(Decline::Interrupted)));
        let Some((turn, outcome)) = self.runner.unsaved.clone().or(lost) else {
            return self.start_trial().await;
        };
        let end = |record: &mut Record| match &outcome {
            _ if own_turn(record) != Some(turn) => {}
            Ok(trial) => record.end_trial(trial.clone()),
            Err(why) => record.decline(why.clone()),
        };
        if self.store.update(end).await {
            self.runner.unsaved = None;
        }
    }

    async fn start_trial(&mut self) {
        let me = self.status.settings.me.clone();
        let own = self.store.record.assigned_to(&me);
        let own = own.map(|(id, assigned)| (id, assigned.clone()));
        let Some(((id, assigned), view)) = own.zip(self.status.view.clone()) else {
            return;
        };
        let leader = view.leader_name().and_then(|name| view.member(name));
        let is_outdated = leader.and_then(|leader| leader.timeline) > Some(assigned.timeline);
        let declines =
            is_outdated || self.store.in_procedure || must_yield(&self.status, assigned.on_leader);
        let started = clock::wall();
        let begin = |record: &mut Record| {
            if record.assigned_to(&me) != Some((id, &assigned)) {
                return;
            }
            match record.trial.as_mut().and_then(|o| o.assigned.as_mut()) {
                Some(stored) if !declines => stored.started = Some(started),
                _ => record.decline(Decline::Interrupted),
            }
        };
        self.store.update(begin).await;
        let stored = self.store.record.assigned_to(&me);
        if stored.is_some_and(|(_, stored)| stored.started == Some(started)) {
            tracing::info!("starting a trial restore");
            self.launch(Some((id, started)), Some((view, assigned)));
        }
    }

    fn outcome(
        &self,
        id: u64,
        seconds: u64,
        end: Result<Option<Proved>>,
    ) -> Result<Trial, Decline> {
        let mut trial = Trial {
            id,
            member: self.status.settings.me.clone(),
            at: clock::wall(),
            backup: None,
            reached: None,
            seconds,
            error: None,
            no_room: false,
        };
        match end {
            Ok(Some(proved)) => {
                tracing::info!("the trial restore has succeeded in {seconds} s");
                (trial.backup, trial.reached) = (proved.backup, proved.reached);
            }
            Ok(None) => {
                tracing::info!("the trial restore was interrupted");
                return Err(Decline::Interrupted);
            }
            Err(error) if error.is::<NoRoom>() => {
                tracing::warn!("the trial restore does not fit on this member: {error:#}");
                return Err(Decline::NoRoom(described(&error)));
            }
            Err(error) => {
                tracing::warn!("the trial restore has failed: {error:#}");
                trial.error = Some(described(&error));
            }
        }
        Ok(trial)
    }
}
