//! Jobs that create, clone, rewind or move aside a data directory.

use super::super::clock::MS;
use super::super::damage::Pages;
use super::super::mutation::Mutation;
use super::super::network::Plane;
use super::super::postgres::{Branch, Disk, Run};
use super::super::run::Archive;
use super::super::world::World;
use super::{JobRun, POLL, Stage};
use proto::core::seen::{
    ControlState, DataDir, Failure, Job, JobEnd, LastReinit, LeftoverKind, StopMode, Upstream,
};
use std::time::Duration;

const DAMAGED: &str = "the source has a wrong checksum";

impl World {
    pub(super) fn bootstrap(&mut self, n: usize, run: &JobRun, stage: Stage) {
        match stage {
            Stage::Begin => {
                self.nodes[n].disk.dir = DataDir::Unfinished("bootstrap".into());
                let wait = self.rng.u64(300..1_200) * MS;
                self.next(n, wait, Stage::Working);
            }
            _ if run.cancelled => self.set_aside(n, JobEnd::Cancelled),
            Stage::Working => {
                self.make_cluster(n);
                match self.start_postgres(n, false, String::new(), Upstream::None) {
                    Ok(()) => {
                        self.nodes[n].disk.dir = DataDir::Unfinished("bootstrap".into());
                        self.next(n, POLL, Stage::Waiting);
                    }
                    Err(why) => self.set_aside(n, JobEnd::Failed(Failure::Other(why))),
                }
            }
            _ => match self.nodes[n].pg.run {
                Run::Running => self.end_job(n, JobEnd::Done),
                Run::Starting => self.next(n, POLL, Stage::Waiting),
                _ => {
                    let why = Failure::Other("the first start failed".into());
                    self.set_aside(n, JobEnd::Failed(why));
                }
            },
        }
    }

    /// Creates the data directory, as `initdb` does.
    pub fn make_cluster(&mut self, n: usize) {
        self.systems += 1;
        self.branches.push(Branch {
            tli: 1,
            parent: None,
            end: 1_000_000,
            writer: n,
        });
        let disk = &self.nodes[n].disk;
        let (wal_epoch, stored_grant) = (disk.wal_epoch, disk.stored_grant);
        self.nodes[n].disk = Disk {
            stored_grant,
            dir: DataDir::Initialised,
            system: self.systems,
            branch: self.branches.len() - 1,
            flush: 1_000_000,
            replay: 1_000_000,
            state: ControlState::ShutDown,
            ckpt: 1_000_000,
            ckpt_tli: 1,
            max_tli: 1,
            wal_epoch,
            ..Disk::empty()
        };
    }

    /// A failed bootstrap leaves an empty data directory for the next attempt.
    fn set_aside(&mut self, n: usize, end: JobEnd) {
        self.kill_postgres(n, 0);
        let disk = &mut self.nodes[n].disk;
        *disk = Disk {
            cut_off_epoch: disk.cut_off_epoch,
            stored_grant: disk.stored_grant,
            ..Disk::empty()
        };
        self.end_job(n, end);
    }

    pub(super) fn set_bootstrap_aside(
        &mut self,
        n: usize,
        run: &JobRun,
        stage: Stage,
        system: Option<u64>,
    ) {
        match stage {
            Stage::Begin => {
                self.trace.reach("bootstrap-set-aside");
                let disk = &self.nodes[n].disk;
                let known = system.map_or(disk.dir.never_presented(), |id| id == disk.system);
                if !known {
                    return self.failed_job(n, "it is another cluster");
                }
                if self.checks.system() == Some(disk.system.to_string()) {
                    self.fail(format!("S7: n{n} sets the cluster itself aside"));
                }
                self.ask_to_stop(n, StopMode::Immediate, Some(Duration::from_secs(6)));
            }
            _ if self.halted(n, run) => self.set_aside(n, JobEnd::Done),
            _ => {}
        }
    }

    /// The source node, if it responds and is not known to belong to another cluster.
    pub fn source(&self, n: usize, source: &Upstream) -> Option<usize> {
        let source = Self::upstream_node(source).filter(|s| *s < self.nodes.len() && *s != n)?;
        let node = &self.nodes[source];
        let up = node.powered
            && node.frozen == 0
            && node.logins_refused == 0
            && node.pg.is_open()
            && self.net.both(Plane::Pg, n, source);
        up.then_some(source)
    }

    pub(super) fn clone_job(
        &mut self,
        n: usize,
        stage: Stage,
        from: Option<&Upstream>,
        follow: &Upstream,
    ) {
        let cancelled = self.agent(n).job.as_ref().is_some_and(|j| j.cancelled);
        let found = from.and_then(|from| self.source(n, from));
        match (stage, found) {
            (Stage::Waiting, _) => {
                let run = self.agent(n).job.clone();
                if let Some(run) = run {
                    self.await_start(n, &run);
                }
            }
            (_, None) => self.end_job(
                n,
                JobEnd::Failed(Failure::SourceUnavailable("it does not answer".into())),
            ),
            (_, _) if cancelled => self.end_job(n, JobEnd::Cancelled),
            (Stage::Begin | Stage::Halted, Some(_)) => {
                self.nodes[n].disk.dir = DataDir::Unfinished("clone".into());
                self.nodes[n].disk.pages = Pages::Sound;
                let wait = self.rng.u64(300..2_500) * MS + self.begin_work(n);
                self.next(n, wait, Stage::Working);
            }
            (_, Some(source)) if !self.is_read_whole(source) => self.failed_job(n, DAMAGED),
            (_, Some(source)) => {
                self.copy_from(n, source);
                if let Err(why) = self.launch(n, true, follow, Duration::from_secs(60)) {
                    self.failed_job(n, &why);
                }
            }
        }
    }

    /// Takes a base backup with the source's WAL up to now. The member keeps its own notes of which leader it has
    /// disconnected from (cut-off) and of its last failsafe grant.
    pub fn copy_from(&mut self, n: usize, source: usize) {
        let theirs = self.nodes[source].disk.clone();
        let mine = &mut self.nodes[n].disk;
        *mine = Disk {
            dir: DataDir::Initialised,
            state: ControlState::InArchiveRecovery,
            replay: theirs.flush,
            consistent: theirs.flush,
            signal: true,
            cut_off_epoch: mine.cut_off_epoch,
            was_tried: false,
            wal_epoch: proto::ids::Epoch(0),
            led: None,
            slots: Vec::new(),
            stored_grant: mine.stored_grant,
            // A rewind leaves most pages as they are.
            pages: mine.pages,
            ..theirs
        };
    }

    /// Reads the source of a reinitialization, which takes time in a large database. A source that is lost meanwhile
    /// hangs. Returns the stage with which the job continues.
    pub(super) fn check_source_first(
        &mut self,
        n: usize,
        run: &JobRun,
        stage: Stage,
    ) -> Option<Stage> {
        let until = match (&run.job, stage) {
            (Job::Reinitialize { .. }, Stage::Begin) if self.conditions.checkpoint > 0 => {
                self.now + self.conditions.checkpoint
            }
            (Job::Reinitialize { .. }, Stage::Checkpoint(until)) => until,
            _ => return Some(stage),
        };
        let goes_on = self.now < until;
        if run.cancelled {
            self.end_job(n, JobEnd::Cancelled);
            return None;
        }
        if let Some(job) = self.agent(n).o.job.as_mut() {
            job.phase = match goes_on {
                true => run.job.first_phase(),
                false => "begun".into(),
            };
        }
        if goes_on {
            self.next(n, POLL, Stage::Checkpoint(until));
        }
        (!goes_on).then_some(Stage::Begin)
    }

    pub fn reinitialize(
        &mut self,
        n: usize,
        run: &JobRun,
        stage: Stage,
        source: &Upstream,
        follow: &Upstream,
    ) {
        match stage {
            Stage::Begin | Stage::Checkpoint(_) => {
                let Some(from) = self.source(n, source) else {
                    let why = Failure::SourceUnavailable("it does not answer".into());
                    return self.end_job(n, JobEnd::Failed(why));
                };
                if !self.is_read_whole(from) {
                    return self.failed_job(n, DAMAGED);
                }
                if self.nodes[n].pg.lives() {
                    self.ask_to_stop(n, StopMode::Immediate, Some(Duration::from_secs(6)));
                } else {
                    self.next(n, 0, Stage::Halted);
                }
            }
            Stage::Halting => {
                if self.halted(n, run) {
                    self.next(n, 0, Stage::Halted);
                }
            }
            Stage::Halted => {
                let Some(from) = self.source(n, source) else {
                    let why = Failure::SourceUnavailable("it does not answer".into());
                    return self.end_job(n, JobEnd::Failed(why));
                };
                if !self.is_read_whole(from) {
                    return self.failed_job(n, DAMAGED);
                }
                // A standby that is the source does not show that a primary runs.
                let upstream = self
                    .source(n, follow)
                    .filter(|_| !self.is_source_of_copies(from));
                let from = upstream.unwrap_or(from);
                let disk = &self.nodes[n].disk;
                // The system identifier of an unfinished data directory is ignored.
                let mine = if disk.dir.abandoned() { 0 } else { disk.system };
                let primary = self.is_source_of_copies(from)
                    && (mine == 0 || mine == self.nodes[from].disk.system);
                if !primary && !self.has(Mutation::WipeUnchecked) {
                    return self.failed_job(n, "no other primary of this cluster is there");
                }
                if !self.may_reinit_unasked(n, from, &run.job) {
                    return self.failed_job(n, "there is no second copy");
                }
                self.about_to_wipe(n, from);
                self.clone_job(n, Stage::Halted, Some(source), follow);
            }
            Stage::Working | Stage::Waiting => self.clone_job(n, stage, Some(source), follow),
        }
    }

    /// Whether a former primary still runs `archive_command` for the WAL that its rewind will remove.
    fn archives_last_wal(&mut self, n: usize, run: &JobRun) -> bool {
        let has_written = self.branches[self.nodes[n].disk.branch].writer == n;
        let takes = self.conditions.lasting.archive.takes;
        let until = self.now + takes.min(Archive::STORE_LIMIT);
        let (until, _) = run.asked.unwrap_or((until, false));
        if let Some(run) = self.agent(n).job.as_mut() {
            run.asked = Some((until, false));
        }
        has_written && self.now < until
    }

    /// The job's last check for `garden.auto_reinit`. Other reinitializations pass.
    fn may_reinit_unasked(&mut self, n: usize, leader: usize, job: &Job) -> bool {
        let standbys = match job {
            Job::Reinitialize { second_copies, .. } if !second_copies.is_empty() => second_copies,
            _ => return true,
        };
        let mut running = standbys.iter().filter_map(|one| self.source(n, one));
        let branch = self.nodes[leader].disk.branch;
        if !running.any(|m| self.nodes[m].pg.conn.is_some() && self.nodes[m].disk.branch == branch)
        {
            return false;
        }
        let now = super::super::clock::wall(self.now);
        let last = std::mem::replace(&mut self.nodes[n].last_reinit, LastReinit::At(now));
        let rest = 144 * self.config.native.auto_reinit_after.0 as i64;
        if last.at().is_some_and(|last| last.millis_until(now) < rest) {
            self.fail(format!("S7: n{n} reinitializes itself again too soon"));
        }
        true
    }

    pub fn rewind(&mut self, n: usize, run: &JobRun, stage: Stage, source: &Upstream) {
        let found = self.source(n, source).filter(|s| {
            let theirs = &self.nodes[*s];
            let has_session = matches!(stage, Stage::Working | Stage::Waiting);
            !theirs.pg.in_recovery
                && theirs.disk.system == self.nodes[n].disk.system
                && (has_session || !self.turns_members_away(*s))
        });
        let unavailable = || {
            JobEnd::Failed(Failure::SourceUnavailable(
                "it is no primary that answers".into(),
            ))
        };
        match stage {
            Stage::Begin | Stage::Checkpoint(_) => {
                let Some(source) = found else {
                    return self.end_job(n, unavailable());
                };
                let theirs = &self.nodes[source].disk;
                if theirs.ckpt_tli != self.branches[theirs.branch].tli {
                    return self.end_job(n, unavailable());
                }
                if self.nodes[n].pg.lives() {
                    self.ask_to_stop(n, StopMode::Fast, Some(Duration::from_secs(60)));
                } else {
                    self.next(n, 0, Stage::Halted);
                }
            }
            Stage::Halting => {
                if self.halted(n, run) {
                    self.next(n, 0, Stage::Halted);
                }
            }
            Stage::Halted => {
                if run.cancelled {
                    return self.end_job(n, JobEnd::Cancelled);
                }
                let Some(source) = found else {
                    return self.end_job(n, unavailable());
                };
                if self.archives_last_wal(n, run) {
                    return self.next(n, POLL, Stage::Halted);
                }
                self.nodes[n].disk.signal = false;
                self.nodes[n].disk.dir = DataDir::Unfinished("rewind".into());
                let wait =
                    self.rng.u64(100..1_000) * MS + self.begin_work(n) + self.make_room(source);
                self.next(n, wait, Stage::Working);
            }
            Stage::Working | Stage::Waiting => {
                if run.cancelled {
                    self.nodes[n].disk.dir = DataDir::Unfinished(LeftoverKind::Overwrite.into());
                }
                let Some(source) = found.filter(|_| !run.cancelled) else {
                    let why = Failure::HalfDone("the source went away".into());
                    return self.end_job(n, JobEnd::Failed(why));
                };
                self.copy_from(n, source);
                self.nodes[n].disk.signal = false;
                self.nodes[n].disk.lacks_wal = self.rng.bool();
                self.end_job(n, JobEnd::Done);
            }
        }
    }
}
