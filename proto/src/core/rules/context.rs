//! The working state of one decision: the observation, the memory, and the actions ordered so far.

use crate::config::Settings;
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::exposure::{self, Exposure};
use crate::core::judge::offline;
use crate::core::judge::slots::SlotInput;
use crate::core::judge::tenure::Unknown;
use crate::core::judge::tenure::{self, Lock, Tenure};
use crate::core::judge::{election, health};
use crate::core::reason::Reason;
use crate::core::seen::Remembered;
use crate::core::seen::{
    DataDir, FailsafeCaller, Job, Memory, Observation, Outcome, Process, Sql, SqlSample,
    StopReason, Task, TaskResult, Upstream,
};
use crate::dcs::txn::{Txn, TxnOutcome};
use crate::dcs::{ClusterView, FailoverRecord, MemberRecord, PgRole, RecordState};
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use std::time::Duration;

/// The minimum delay before a failed task is retried.
pub const RETRY_AFTER: Duration = Duration::from_millis(300);

pub struct Context<'a> {
    pub seen: &'a Observation,
    pub settings: &'a Settings,
    pub memory: Memory,
    pub lock: Lock,
    pub actions: Vec<Action>,
    pub wake_at: MonoTime,
    pub probe_every: Duration,
    /// Why primary health checks must fail although the primary is running (guarantee S9).
    pub unready: Option<String>,
    /// Whether the renewal thread should renew the leader lease, because we want to become or remain the leader.
    pub keep_leading: bool,
    /// See [`Standing::archive_off`](crate::core::decision::Standing::archive_off).
    pub archive_off: bool,
    /// When the synchronous standbys may replace this leader, unless it hears from them or from etcd again.
    pub unchallenged_until: Option<MonoTime>,
    /// The fencing rule wants PostgreSQL stopped, so no planned stop is prepared.
    pub must_stop: bool,
}

/// The holder of the lock, while our agreement not to take over from it (a failsafe grant) is in force.
fn granted<'a>(seen: &'a Observation, settings: &Settings) -> Option<&'a FailsafeCaller> {
    let caller = seen.failsafe_caller.as_ref()?;
    let view = seen.dcs.view.as_ref()?;
    let record = view.record.as_ref().map(|entry| &entry.record);
    let leads = record
        .is_some_and(|record| record.state == RecordState::Held && record.owner == caller.name)
        || (!tenure::is_native(view) && view.leader_name() == Some(&caller.name));
    (leads && seen.now < caller.until(settings.cluster.timing.ttl())).then_some(caller)
}

impl<'a> Context<'a> {
    pub fn new(seen: &'a Observation, memory: &Memory, settings: &'a Settings) -> Self {
        let mut wake_at = seen.now + settings.cluster.timing.loop_wait();
        let mut lock = tenure::lock(seen, memory, settings);
        let reconnects =
            lock == Lock::Unknown(Unknown::NotConfirmed) && offline::lacks_upstream(&seen.postgres);
        if let Some(leader) = granted(seen, settings).filter(|_| lock == Lock::Free || reconnects) {
            // Guarantee S20: we have agreed not to take over from this leader (a failsafe grant),
            // so keep following it. Its commits may wait for us.
            lock = Lock::Other(leader.name.clone());
            wake_at = wake_at.min(leader.until(settings.cluster.timing.ttl()));
        }
        let keep_leading = matches!(lock, Lock::Mine(_));
        Self {
            seen,
            settings,
            memory: memory.clone(),
            lock,
            actions: Vec::new(),
            wake_at,
            probe_every: Duration::from_secs(1),
            unready: None,
            keep_leading,
            archive_off: false,
            unchallenged_until: None,
            must_stop: false,
        }
    }

    pub fn view(&self) -> Option<&'a ClusterView> {
        self.seen.dcs.view.as_ref()
    }

    /// What our disk remembers of this cluster.
    pub fn remembered(&self) -> Option<&'a Remembered> {
        offline::remembered(self.seen, self.settings)
    }

    pub fn paused(&self) -> bool {
        self.settings.cluster.pause
    }

    /// The switchover or failover request, if it is due. One from a backup no longer counts once we have refused it,
    /// although it stays in etcd for a moment.
    pub fn request(&self) -> Option<&'a FailoverRecord> {
        election::due_request(self.view()?, &self.settings.cluster, self.seen.wall)
            .filter(|request| !self.memory.leader_request.is_void(request.modified))
    }

    /// Whether a switchover or failover request is due and names this member as the candidate.
    pub fn is_named(&self) -> bool {
        let candidate = self.request().and_then(|r| r.candidate.as_ref());
        candidate == Some(&self.settings.me)
    }

    pub fn tenure(&self) -> Option<Tenure> {
        match self.lock {
            Lock::Mine(tenure) => Some(tenure),
            _ => None,
        }
    }

    pub fn sample(&self) -> Option<&'a SqlSample> {
        match (&self.seen.postgres.process, &self.seen.postgres.sql) {
            (Process::Alive { .. }, Sql::Sample(sample)) => Some(sample),
            _ => None,
        }
    }

    /// The sample of a server that accepts connections.
    pub fn open_sample(&self) -> Option<&'a SqlSample> {
        self.sample().filter(|sample| !sample.closed)
    }

    pub fn alive(&self) -> bool {
        matches!(self.seen.postgres.process, Process::Alive { .. })
    }

    /// There is a complete data directory, and no process.
    pub fn is_down(&self) -> bool {
        let postgres = &self.seen.postgres;
        postgres.process == Process::Gone && postgres.data_dir == DataDir::Initialised
    }

    /// PostgreSQL is down, starts or stops. One that is merely slow does not count.
    pub fn is_closed(&self) -> bool {
        !self.alive() || matches!(self.seen.postgres.sql, Sql::Rejecting | Sql::Refused)
    }

    /// PostgreSQL answers and is not in recovery.
    pub fn is_primary(&self) -> bool {
        self.sample().is_some_and(|sample| !sample.in_recovery)
    }

    /// Whether a promotion is pending. A delayed promotion may still complete after we have lost or released the lock.
    pub fn being_promoted(&self) -> bool {
        match (&self.seen.postgres.process, &self.seen.job) {
            (Process::Alive { pid }, _) if self.memory.server.told_to_promote() == Some(*pid) => {
                true
            }
            (Process::Alive { .. }, Some(running)) => matches!(running.job, Job::Promote { .. }),
            _ => false,
        }
    }

    pub fn exposure(&self) -> Exposure {
        exposure::exposure(self.seen, &self.memory)
    }

    /// See [`Exposure::MayWrite`].
    pub fn may_write(&self) -> bool {
        self.exposure() == Exposure::MayWrite
    }

    /// Whether the last job has stopped PostgreSQL for a switchover or a requested failover.
    pub fn stopped_to_hand_over(&self) -> bool {
        let last = self.seen.finished.as_ref().map(|finished| &finished.job);
        matches!(
            last,
            Some(Job::Stop {
                why: StopReason::Switchover | StopReason::ManualFailover,
                ..
            })
        )
    }

    /// Whether a stop job is running.
    pub fn is_stopping(&self) -> bool {
        let job = self.seen.job.as_ref();
        job.is_some_and(|running| matches!(running.job, Job::Stop { .. }))
    }

    /// Guarantee S8: the reason to report if our system identifier differs from the cluster's.
    pub fn foreign_system(&self) -> Option<Reason> {
        let view = self.view().filter(|_| self.seen.dcs.confirmed)?;
        let cluster = view.initialize.as_ref()?.system()?;
        let ours = self.seen.postgres.control.as_ref()?.system_id;
        (ours != cluster && ours.0 != 0).then(|| Reason::ForeignSystem {
            ours: ours.to_string(),
            cluster: cluster.to_string(),
        })
    }

    /// The end of WAL of a stopping primary, once none of its remaining processes can write
    /// (guarantee S10).
    pub fn only_archives(&self) -> Option<(Timeline, Lsn)> {
        self.seen.job.as_ref()?.ended
    }

    /// Whether this primary has been unable to work for `garden.primary_stall_timeout`.
    pub fn has_stalled_too_long(&self) -> bool {
        let (config, now) = (&self.settings.cluster, self.seen.now);
        let trouble = health::trouble(&self.seen.health, config, now);
        trouble
            .and_then(|trouble| health::takeover_at(trouble, config))
            .is_some_and(|at| now >= at)
    }

    /// How long this host may need to kill PostgreSQL.
    pub fn fencing_time(&self) -> Duration {
        crate::core::judge::fencing::time(self.seen, self.settings)
    }

    /// Whether every process of PostgreSQL has been killed. Some may remain, waiting for a disk in the kernel.
    pub fn is_killed(&self) -> bool {
        let bound = self.fencing_time();
        (self.seen.guardian.killing_since).is_some_and(|at| self.seen.now >= at + bound)
    }

    pub fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    pub fn log(&mut self, level: LogLevel, text: impl Into<String>) {
        self.actions.push(Action::Log {
            level,
            text: text.into(),
        });
    }

    /// Decide again no later than this.
    pub fn wake(&mut self, at: MonoTime) {
        self.wake_at = self
            .wake_at
            .min(at.max(self.seen.now + Duration::from_millis(1)));
    }

    pub fn wake_in(&mut self, after: Duration) {
        self.wake(self.seen.now + after);
    }

    pub fn probe(&mut self, every: Duration) {
        self.probe_every = self.probe_every.min(every);
    }

    pub fn outcome(&self, task: Task) -> Option<&'a Outcome> {
        self.seen.outcomes.get(&task)
    }

    /// Whether a task of this kind may be ordered: none is running or already ordered, and the last one has not just
    /// failed.
    pub fn may(&mut self, task: Task) -> bool {
        let ordered = self
            .actions
            .iter()
            .any(|action| action.task() == Some(task));
        if ordered || self.seen.in_flight.contains(&task) {
            return false;
        }
        let failed = |outcome: &Outcome| {
            !matches!(
                outcome.result,
                TaskResult::Done
                    | TaskResult::CutOff(_)
                    | TaskResult::Failsafe { .. }
                    | TaskResult::Txn(TxnOutcome::Committed(_))
            )
        };
        let Some(outcome) = self.outcome(task).filter(|outcome| failed(outcome)) else {
            return true;
        };
        let again = outcome.at + RETRY_AFTER;
        if self.seen.now >= again {
            return true;
        }
        self.wake(again);
        false
    }

    /// Orders a transaction unless one of its kind is under way.
    pub fn write(&mut self, task: Task, txn: Txn) -> bool {
        let may = self.may(task);
        if may {
            self.push(Action::Write { task, txn });
        }
        may
    }

    /// Orders a job. Only one runs, so callers return right after it.
    pub fn start(&mut self, job: Job) {
        self.push(Action::Start(job));
    }

    /// Where a member's PostgreSQL can be reached.
    pub fn upstream_of(&self, name: &MemberName) -> Option<Upstream> {
        let conn_url = match self.member(name) {
            Some(member) => member.conn_url.clone()?,
            None => self.leader_without_key(name)?.conn_url.clone(),
        };
        Some(Upstream::Member {
            name: name.clone(),
            conn_url,
        })
    }

    /// The addresses that a leader without etcd sent with its failsafe request. Its member key expires during the
    /// outage.
    pub fn leader_without_key(&self, name: &MemberName) -> Option<&'a FailsafeCaller> {
        granted(self.seen, self.settings).filter(|caller| caller.name == *name)
    }

    pub fn member(&self, name: &MemberName) -> Option<&'a MemberRecord> {
        self.view()?.member(name)
    }

    /// Whether synchronous mode is in effect. After it was switched off, it remains so until `/sync` is deleted,
    /// because the standbys would rely on that key if the mode were switched on again.
    pub fn replicates_synchronously(&self) -> bool {
        self.settings.cluster.is_synchronous()
            || self
                .view()
                .is_some_and(|view| !view.sync.standbys.is_empty())
    }

    /// Whether the settings let commits return without a standby.
    pub fn is_asynchronous(&self) -> bool {
        !self.settings.cluster.is_synchronous() || self.memory.server.commits_locally()
    }

    /// Whether our commits wait for a standby, unless a session has chosen otherwise.
    pub fn commits_wait(&self) -> bool {
        !self.is_asynchronous()
            && self
                .view()
                .is_some_and(|view| !view.sync.standbys.is_empty())
    }

    /// Whether the lease record is the leader lock (native mode).
    pub fn is_native(&self) -> bool {
        self.view().is_some_and(tenure::is_native)
    }

    /// Whether our last write of `/sync` was committed, so that the view shows it and no earlier write can follow. After
    /// a refusal the key has a value that the watch may not have delivered yet. A restarted agent does not know which
    /// writes were sent before the restart.
    pub fn sync_key_is_known(&self) -> bool {
        let outcome = self.outcome(Task::Sync).map(|outcome| &outcome.result);
        matches!(outcome, Some(TaskResult::Txn(TxnOutcome::Committed(_))))
            && !self.seen.in_flight.contains(&Task::Sync)
    }

    /// Whether this agent has sent a write of `/sync` that etcd may still commit, or may have committed unnoticed.
    pub fn sync_write_is_open(&self) -> bool {
        self.seen.in_flight.contains(&Task::Sync)
            || (self.outcome(Task::Sync).is_some() && !self.sync_key_is_known())
    }

    /// What the rules about slots have to know.
    pub fn slot_input(&self, view: &'a ClusterView, sample: &'a SqlSample) -> SlotInput<'a> {
        SlotInput {
            me: &self.settings.me,
            tags: &self.settings.tags,
            view,
            sample,
            config: &self.settings.cluster,
        }
    }

    /// Whether the delay after a failed job is still running. Without it, a source that refuses at
    /// once would cause a busy loop (guarantee L10).
    pub fn too_early(&mut self) -> bool {
        let until = self
            .memory
            .starts
            .not_before()
            .filter(|at| self.seen.now < *at);
        if let Some(until) = until {
            self.wake(until);
        }
        until.is_some()
    }

    /// How long a start may take.
    pub fn start_limit(&self) -> Duration {
        let configured = self.settings.cluster.primary_start_timeout;
        if configured.is_zero() {
            Duration::from_secs(300)
        } else {
            configured
        }
    }

    /// Orders the operator's script for this event.
    pub fn callback(&mut self, event: &str, role: PgRole) {
        self.memory.server.note_callback();
        let role = if role == PgRole::Promoted {
            PgRole::Primary
        } else {
            role
        };
        self.push(Action::Callback {
            event: event.to_owned(),
            role: role.as_str().to_owned(),
        });
    }
}
