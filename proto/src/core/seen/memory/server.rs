//! Our own PostgreSQL.

use crate::core::seen::{DataDir, Finished, Job, JobEnd, Observation, Process, Sql};
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// What is remembered of the server as a process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Server {
    was_running: bool,
    callback_called: bool,
    starting_since: Option<MonoTime>,
    unreadable_since: Option<MonoTime>,
    orphans_since: Option<MonoTime>,
    told_to_promote: Option<i32>,
    source_set: bool,
    commits_locally: bool,
    open_at: MonoTime,
}

impl Server {
    /// PostgreSQL was seen running, and no stop has been ordered since.
    pub fn was_running(&self) -> bool {
        self.was_running
    }

    /// Notes that PostgreSQL runs, so that its absence counts as a crash.
    pub fn note_running(&mut self) {
        self.was_running = true;
    }

    /// Notes that a job has stopped PostgreSQL, or has not started it. Returns whether it was running.
    pub fn note_stopped(&mut self) -> bool {
        std::mem::take(&mut self.was_running)
    }

    /// A callback has run in this process, so PostgreSQL is known to be ours.
    pub fn callback_called(&self) -> bool {
        self.callback_called
    }

    /// Notes that a callback was ordered.
    pub fn note_callback(&mut self) {
        self.callback_called = true;
    }

    /// Leaves `on_start` to be called when PostgreSQL accepts connections.
    pub fn defer_callback(&mut self) {
        self.callback_called = false;
    }

    /// The pid of the postmaster whose promotion is pending.
    pub fn told_to_promote(&self) -> Option<i32> {
        self.told_to_promote
    }

    /// Notes that this postmaster was signalled to promote.
    pub fn promotion_signalled(&mut self, pid: i32) {
        self.told_to_promote = Some(pid);
    }

    /// Notes that the signalled postmaster has become a primary, or has exited.
    pub fn promotion_over(&mut self) {
        self.told_to_promote = None;
    }

    /// Since when PostgreSQL has been starting.
    pub fn starting_since(&self) -> Option<MonoTime> {
        self.starting_since
    }

    /// Since when the files in the data directory cannot be opened.
    pub fn unreadable_since(&self) -> Option<MonoTime> {
        self.unreadable_since
    }

    /// Since when processes of PostgreSQL have remained without a postmaster.
    pub fn orphans_since(&self) -> Option<MonoTime> {
        self.orphans_since
    }

    /// A job has set the upstream since the agent started. Until then the configured upstream is unknown.
    pub fn source_set(&self) -> bool {
        self.source_set
    }

    /// When PostgreSQL may last have accepted sessions.
    pub fn open_at(&self) -> MonoTime {
        self.open_at
    }

    /// `synchronous_commit` was `off` or `local` when PostgreSQL last responded.
    pub fn commits_locally(&self) -> bool {
        self.commits_locally
    }

    /// Notes since when the server has been starting, unreadable, or without a postmaster.
    pub fn observe(&mut self, seen: &Observation) {
        let postgres = &seen.postgres;
        if matches!(postgres.sql, Sql::Sample(_) | Sql::Silent) {
            self.open_at = seen.now;
        }
        if let Sql::Sample(sample) = &postgres.sql {
            self.commits_locally = sample.commits_locally();
        }
        let since = |before: Option<MonoTime>, is: bool| is.then(|| before.unwrap_or(seen.now));
        self.orphans_since = since(self.orphans_since, postgres.process == Process::Orphans);
        self.unreadable_since = since(
            self.unreadable_since,
            matches!(postgres.data_dir, DataDir::Unreadable(_)),
        );
        self.starting_since = match (&seen.job, &postgres.sql) {
            (Some(running), _) => running.job.is_start().then_some(running.started),
            (None, Sql::Sample(_)) => None,
            // A server in crash recovery may be too busy to report that it is starting up.
            (None, Sql::Silent) => self.starting_since,
            (None, _) => since(
                self.starting_since,
                matches!(postgres.process, Process::Alive { .. }),
            ),
        };
    }

    /// Notes the end of a job. The start of PostgreSQL may outlast it.
    pub fn job_ended(&mut self, finished: &Finished) {
        let began = self.starting_since.unwrap_or(finished.at);
        self.starting_since = (finished.end == JobEnd::StillStarting).then_some(began);
        let sets_source = matches!(
            finished.job,
            Job::Follow { .. }
                | Job::StartStandby { .. }
                | Job::Clone { .. }
                | Job::Reinitialize { .. }
        );
        self.source_set |=
            sets_source && matches!(finished.end, JobEnd::Done | JobEnd::StillStarting);
    }
}

/// Failed starts of PostgreSQL since it last ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Starts {
    #[serde(rename = "start_failed")]
    last_failed: bool,
    #[serde(rename = "failed_starts")]
    failed: u32,
    #[serde(rename = "start_not_before")]
    not_before: Option<MonoTime>,
}

impl Starts {
    /// The last state was a failed start.
    pub fn last_failed(&self) -> bool {
        self.last_failed
    }

    /// The number of consecutive failed starts.
    pub fn failed(&self) -> u32 {
        self.failed
    }

    /// The earliest time of the next start.
    pub fn not_before(&self) -> Option<MonoTime> {
        self.not_before
    }

    /// Counts a failed job.
    pub fn count_failure(&mut self) {
        self.failed = self.failed.saturating_add(1);
    }

    /// Delays the next job.
    pub fn delay(&mut self, until: MonoTime) {
        self.not_before = Some(until);
    }

    /// PostgreSQL has failed to start.
    pub fn start_failed(&mut self) {
        self.last_failed = true;
    }

    /// The data directory on which a start has failed is gone.
    pub fn data_removed(&mut self) {
        self.last_failed = false;
    }

    /// Resets the count, so that earlier failures do not count against the next attempt to lead.
    pub fn count_anew(&mut self) {
        self.failed = 0;
    }
}
