//! The HA loop (or member loop): the only task that owns the member's state.
//!
//! ```text
//!  etcd, guardian, postgres, peers, REST, signals, timer
//!        │ events (facts)                                 ▲ orders
//!        ▼                                                │
//!   observe.rs ─▶ Observation ─▶ proto::core::decide ─▶ dispatch.rs
//!                                      └─▶ published snapshot, journal, log
//! ```
//!
//! The loop waits for nothing but its inputs. Whatever takes time runs as a task that reports back,
//! so one cycle takes well under a millisecond (L9), and the lease renewal thread can detect from
//! the cycles that the loop is alive.

mod addresses;
mod archive_timeout;
mod archive_wait;
mod contact;
mod dispatch;
mod logical_slots;
mod observe;
mod old_store;
mod parking;
mod publish;
mod remembered;
mod requests;
mod restored_config;
mod settings;
mod shutdown;
mod standby_slots;
mod start;
mod state_log;
mod tenure;

pub use start::run;

use crate::alarm::Alarm;
use crate::clock;
use crate::guardian::{GuardianClient, GuardianEvent};
use crate::journal::Journal;
use crate::lease::peers::Peers;
use crate::lease::{Etcd, EtcdEvent, LeaseEvent};
use crate::log::{Pauses, TelemetryGuard};
use crate::postgres::connect::source;
use crate::postgres::observe::waits::Waiting;
use crate::postgres::{PgContext, PgEvent, Postgres};
use crate::rest::{ReplyTo, RestHandle, RestRequest};
use garden_config::{AgentConfig, Loader, LocalConfig};
use garden_report::rest::Published;
use proto::config::{ClusterConfig, Settings};
use proto::core::decision::LogLevel;
use proto::core::seen::{PeerAnswer, Task, TaskResult};
use proto::core::{Decision, Memory, Observation};
use proto::ids::{JobId, MemberName};
use proto::lease::holder::{Claim, Holder};
use proto::lease::peer::Grant;
use proto::lease::trust::Trust;
use proto::time::{MonoTime, WallTime};
use proto::wal::Lsn;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};

/// Capacity of the channel for task results. Only one task of each kind runs at a time, so the channel never fills.
const DONE_MAX: usize = 64;

/// The loop runs at least this often, because the lease is renewed only while the loop makes progress. Slightly longer
/// than the renewal interval of the default lease, since each renewal wakes the loop anyway.
const ROUND_EVERY: Duration = Duration::from_millis(1300);

/// How long the agent waits for open REST requests before it exits.
const REST_STOP_LIMIT: Duration = Duration::from_secs(2);

/// What the process does when the member has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Exit with this status.
    Exit(u8),
    /// Execute the agent again, because the member was parked or unparked.
    Again,
}

/// The result of a background task.
struct Done {
    task: Task,
    result: TaskResult,
    /// The responses of the other members, if this task sent them requests.
    peers: Option<BTreeMap<MemberName, PeerAnswer>>,
    /// The task was reported before, and this is only a response that has arrived since.
    late: bool,
    /// The leader's lease record (`/record` in etcd) that this transaction wrote.
    record: Option<Claim>,
    /// WAL positions that members reported while etcd did not respond.
    positions: BTreeMap<MemberName, Lsn>,
    /// Warnings to log, with a rate limit.
    problems: Vec<String>,
}

impl Done {
    fn plain(task: Task, result: TaskResult) -> Self {
        Self {
            task,
            result,
            peers: None,
            late: false,
            record: None,
            positions: BTreeMap::new(),
            problems: Vec::new(),
        }
    }
}

/// Where events come from.
struct Inputs {
    etcd: mpsc::Receiver<EtcdEvent>,
    guardian: mpsc::Receiver<GuardianEvent>,
    postgres: mpsc::Receiver<PgEvent>,
    rest: mpsc::Receiver<RestRequest>,
    done: mpsc::Receiver<Done>,
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    alarm: Alarm,
    /// How many events of etcd have gone before a waiting result or request.
    overtaken: u8,
}

/// On an overloaded machine, a round can take longer than the time between two heartbeats. Without this limit, the leader
/// would then renew its lease for ever, and never learn that a step of its promotion has ended. In the worst case, an event
/// of etcd waits for one more round.
const OVERTAKEN_LIMIT: u8 = 2;

/// An event that wakes the HA loop.
enum Event {
    Etcd(EtcdEvent),
    Guardian(GuardianEvent),
    Postgres(PgEvent),
    Rest(RestRequest),
    Done(Done),
    Terminate,
    Reload,
    Tick,
}

impl Event {
    /// Whether this event only confirms that etcd, the lease or the leader is alive. Such events arrive in pairs, and
    /// one decision is enough for both.
    fn is_sign_of_life(&self) -> bool {
        use LeaseEvent::{Heartbeat, Record};
        matches!(
            self,
            Self::Etcd(EtcdEvent::Alive | EtcdEvent::Lease(Record(_) | Heartbeat(_, Some(_))))
        )
    }
}

impl Inputs {
    /// The next input, or [`Event::Tick`] when `wait` has passed. All branches are cancel-safe:
    /// channels and signals keep unread events. `None` when an event source has closed its channel.
    async fn next(&mut self, wait: Duration) -> Option<Event> {
        let others_wait =
            !(self.done.is_empty() && self.postgres.is_empty() && self.rest.is_empty());
        let etcd_goes_first = !others_wait || self.overtaken < OVERTAKEN_LIMIT;
        let event = tokio::select! {
            biased;
            event = self.guardian.recv() => event.map(Event::Guardian),
            event = self.etcd.recv(), if etcd_goes_first => event.map(Event::Etcd),
            _ = self.terminate.recv() => Some(Event::Terminate),
            _ = self.interrupt.recv() => Some(Event::Terminate),
            _ = self.hangup.recv() => Some(Event::Reload),
            event = self.done.recv() => event.map(Event::Done),
            event = self.postgres.recv() => event.map(Event::Postgres),
            event = self.rest.recv() => event.map(Event::Rest),
            () = self.alarm.sleep(wait) => Some(Event::Tick),
        };
        match event {
            Some(Event::Etcd(_)) if others_wait => self.overtaken += 1,
            Some(Event::Done(_) | Event::Postgres(_) | Event::Rest(_)) => self.overtaken = 0,
            _ => {}
        }
        event
    }
}

/// The state of this cluster member, owned by the agent's main loop.
struct Member {
    observation: Observation,
    memory: Memory,
    settings: Arc<Settings>,

    loader: Loader,
    local: LocalConfig,
    config: watch::Sender<Arc<AgentConfig>>,
    cluster: watch::Sender<Arc<ClusterConfig>>,
    telemetry: Arc<TelemetryGuard>,

    etcd: Etcd,
    guardian: GuardianClient,
    postgres: Postgres,
    peers: Peers,
    watchdog: crate::watchdog::Watchdog,
    rest: Option<RestHandle>,
    journal: Journal,
    events: crate::events::Recorder,
    published: watch::Sender<Arc<Published>>,
    done: mpsc::Sender<Done>,

    /// What etcd's v2 store contains of this cluster.
    old_store: old_store::Poller,
    /// Whether the configured addresses are one etcd cluster.
    addresses: addresses::Comparer,
    past: restored_config::Past,
    trust: Trust,
    /// An etcd outage was logged, and its end has not been logged yet.
    etcd_logged_away: bool,
    last_seen: WallTime,
    next_job: u64,
    next_request: u64,
    holder: Holder,
    deadlines: Arc<tenure::Deadlines>,
    grant: Grant,
    writer: remembered::Writer,
    /// REST clients that wait for the end of a restart or of a reinitialization, by the number of their request.
    replies: BTreeMap<u64, ReplyTo>,
    /// Why the last reload failed and left the old configuration in force.
    not_reloaded: watch::Sender<Option<String>>,
    /// The configuration at the start. A reload does not change all of it.
    started_with: Arc<AgentConfig>,
    /// The dynamic configuration whose problems were logged last.
    refused_dynamic: Option<Map<String, Value>>,
    /// Remarks about the configuration that were logged already.
    noted: BTreeSet<String>,
    state_log: state_log::StateLog,
    silence: garden_report::overview::silence::Silence,
    /// For queries to PostgreSQL that bypass the task that manages PostgreSQL, such as diagnostics
    /// for the log.
    context: PgContext,
    /// What a PostgreSQL that is starting waits for.
    waiting: Option<Waiting>,
    /// Failures that were logged, and when each may be logged again.
    problems: Pauses,
    /// Set when the agent must exit: its exit status, and the reason for the log.
    exit: Option<(u8, String)>,
    /// The shutdown parks the member, instead of ending the process.
    parking: bool,
    /// The requests that tell the other members of a planned shutdown.
    leave: Option<tokio::task::JoinHandle<()>>,
    /// `gardenctl replace` has removed this host.
    replaced: bool,
    /// The end of the temporary `nofailover`.
    abstains_until: Option<MonoTime>,
}

impl Member {
    async fn run(mut self, mut inputs: Inputs) -> Ending {
        let mut wake_at = clock::now();
        loop {
            let wait = clock::now().until(wake_at).min(ROUND_EVERY);
            let Some(event) = inputs.next(wait).await else {
                tracing::error!(
                    "the agent exits, because an internal task has stopped unexpectedly"
                );
                return Ending::Exit(1);
            };
            let began = clock::now();
            let mut next = Some(event);
            while let Some(event) = next.take() {
                if event.is_sign_of_life() {
                    next = inputs.etcd.try_recv().ok().map(Event::Etcd);
                }
                self.take(event);
            }
            let decision = self.decide(began);
            wake_at = decision.wake_at;
            self.act(decision);
            if let Some((code, why)) = self.exit.take() {
                let leave = self.leave.take();
                let ending = self.finish(code, &why).await;
                if let Some(requests) = leave {
                    let _ = requests.await;
                }
                return ending;
            }
        }
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Etcd(event) => self.etcd_event(event),
            Event::Guardian(event) => self.guardian_event(event),
            Event::Postgres(event) => {
                if let PgEvent::JobEnded(finished) = &event {
                    self.store_dynamic_after(finished);
                    self.observation.note_files_after(&finished.job);
                }
                self.postgres_event(event);
            }
            Event::Rest(request) => self.rest_request(request),
            Event::Done(done) => self.task_done(done),
            Event::Terminate => self.terminate(),
            Event::Reload => self.reload(),
            Event::Tick => {}
        }
    }

    fn decide(&mut self, began: MonoTime) -> Decision {
        self.apply_abstention(began);
        self.look(began);
        self.note_remembered();
        self.note_archive();
        self.observation.wal_removed = self.state_log.is_wal_removed();
        self.defaults_may_have_changed();
        self.standby_slots_may_have_changed();
        self.archive_timeout_may_have_changed();
        self.logical_slots_may_have_changed();
        self.observation.dcs.old_store = self.old_store.latest(self.observation.dcs.view.as_ref());
        self.observation.dcs.addresses = self.addresses.latest(self.observation.dcs.view.as_ref());
        let (decision, memory) =
            proto::core::decide(&self.observation, &self.memory, &self.settings);
        self.record(&decision);
        if let Err(violation) =
            proto::core::check(&self.observation, &memory, &self.settings, &decision)
        {
            let text = format!(
                "internal check failed in rule {}: {violation}",
                decision.reason.rule()
            );
            if self.problems.problem(&text, began, observe::PROBLEM_PAUSE) {
                tracing::error!("{text}");
            }
        }
        self.memory = memory;
        self.etcd.keeper().progress();
        self.publish(&decision, began);
        (self.events).note(&self.settings.me, &self.observation, &decision);
        self.report_shutdown();
        decision
    }

    /// Writes a decision to the journal and the log when its rule (the named reason for the
    /// decision) changes. An unchanged decision is logged again periodically.
    fn record(&mut self, decision: &Decision) {
        for (level, text) in self.silence.note(
            &self.observation,
            &self.memory,
            &self.settings,
            &decision.reason,
        ) {
            self.log(level, &text);
        }
        if decision.reason.rule() != self.memory.last_rule {
            self.journal.record(
                &self.observation,
                &self.memory,
                &self.settings,
                decision,
                &self.silence,
            );
        }
        let (settings, sentence) = (&self.settings, self.sentence(&decision.reason));
        self.state_log.note(
            &decision.reason,
            sentence,
            &self.observation,
            (&settings.scope, &settings.me),
            settings.cluster.timing.loop_wait(),
            |upstream| {
                let (tell, answer) = oneshot::channel();
                let context = self.context.clone();
                tokio::spawn(async move {
                    // The receiver is dropped if the standby streams again.
                    let _ = tell.send(source::trouble(&context, &upstream).await);
                });
                answer
            },
        );
    }

    fn log(&self, level: LogLevel, text: &str) {
        match level {
            LogLevel::Debug => tracing::debug!("{text}"),
            LogLevel::Info => tracing::info!("{text}"),
            LogLevel::Warning => tracing::warn!("{text}"),
            LogLevel::Error => tracing::error!("{text}"),
            LogLevel::Critical => tracing::error!(critical = true, "{text}"),
        }
    }

    async fn finish(&mut self, code: u8, why: &str) -> Ending {
        if code == 0 {
            tracing::info!("{why}");
        } else {
            tracing::error!(critical = true, "{why}");
        }
        if let Some(rest) = self.rest.take() {
            rest.shutdown(REST_STOP_LIMIT).await;
        }
        self.watchdog.disable();
        if let Err(err) = self.guardian.leave() {
            tracing::debug!("the guardian could not be told that the agent ends: {err}");
        }
        self.journal.flush();
        self.ending(code)
    }
}

fn signals() -> std::io::Result<(Signal, Signal, Signal)> {
    Ok((
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
        signal(SignalKind::hangup())?,
    ))
}

/// The name of a task in log lines.
fn label(task: Task) -> &'static str {
    match task {
        Task::Lock => "leader lock",
        Task::Member => "member key",
        Task::Status => "/status",
        Task::Sync => "/sync",
        Task::Failover => "/failover",
        Task::History => "/history",
        Task::Initialize => "/initialize",
        Task::Config => "/config",
        Task::Failsafe => "/failsafe or /joined",
        Task::Challenge => "liveness challenge to the leader in /record",
        Task::CutOff => "cut-off from the old leader",
        Task::Configure => "PostgreSQL configuration",
        Task::ClientHold => "/hold",
        Task::Poolers => "poolers",
        Task::Slots => "replication slots",
        Task::Checkpoint => "checkpoint",
        Task::Prewarm => "prewarming",
        Task::Peers => "status request to the other members",
        Task::ClearMark => "end of the bootstrap",
        Task::Lineage => "comparison with the leader's timelines",
        Task::AskFailsafe => "failsafe request to the other members",
    }
}

/// The current time on both clocks.
fn moment() -> proto::fence::Moment {
    proto::fence::Moment {
        boot: clock::now(),
        raw: clock::raw(),
    }
}

fn job_id(counter: &mut u64) -> JobId {
    *counter = counter.wrapping_add(1);
    JobId(*counter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::signal::unix::{SignalKind, signal};

    #[tokio::test]
    async fn a_backlog_of_etcd_does_not_hide_the_end_of_a_task() {
        let ((to_etcd, etcd), (to_postgres, postgres)) = (mpsc::channel(100), mpsc::channel(1));
        let (guardian, rest, done) = (mpsc::channel(1), mpsc::channel(1), mpsc::channel(1));
        let unused = || signal(SignalKind::window_change()).expect("a signal");
        let mut inputs = Inputs {
            etcd,
            guardian: guardian.1,
            postgres,
            rest: rest.1,
            done: done.1,
            terminate: unused(),
            interrupt: unused(),
            hangup: unused(),
            alarm: Alarm::default(),
            overtaken: 0,
        };
        while to_etcd.try_send(EtcdEvent::Alive).is_ok() {}
        let ended = PgEvent::TaskEnded(
            proto::core::seen::Task::Configure,
            proto::core::seen::TaskResult::Done,
        );
        assert!(to_postgres.try_send(ended).is_ok());
        let mut from_postgres = Vec::new();
        for _ in 0..4 {
            let event = inputs.next(Duration::from_secs(60)).await;
            from_postgres.push(matches!(event, Some(Event::Postgres(_))));
        }
        assert_eq!(from_postgres, [false, false, true, false]);
    }
}
