//! The interface through which the HA loop sends requests to the driver (the task that manages
//! PostgreSQL).

use super::connect::hosts;
use super::context::PgContext;
use super::driver::Driver;
use super::jobs::clean_stop;
use super::jobs::cut_off;
use super::jobs::lost;
use super::observe::archiver;
use super::observe::sampler::{Pace, sampler};
use super::observe::{health, lookups};
use super::quiet;
use super::shared::callbacks::Callbacks;
use super::shared::event::PgEvent;
use super::shared::{ProcessSet, Shared};
use crate::guardian::{GuardianClient, GuardianEvent};
use proto::core::decision::WantedConf;
use proto::core::judge::slots::SlotPlan;
use proto::core::seen::{CleanStop, Job, Led, Upstream, WalSender};
use proto::dcs::ClusterView;
use proto::ids::{Epoch, JobId, MemberName};
use proto::time::MonoTime;
use proto::wal::Timeline;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The capacity of the request queue. The receiving task only spawns work, so a full queue means
/// that the task has died.
const ORDERS_MAX: usize = 1024;

/// The capacity of the event queue. Senders wait while it is full.
const EVENTS_MAX: usize = 256;

pub(super) enum Order {
    Run { id: JobId, job: Job, bounded: bool },
    Cancel(JobId),
    Configure(WantedConf),
    Checkpoint,
    CheckpointBeforeStop,
    Prewarm(Vec<Upstream>),
    Slots(SlotPlan),
    Lineage(MemberName, Upstream),
    CutOff(Epoch),
    Withdraw(Epoch),
    NoteWalEpoch(Epoch),
    NoteLed(Led),
    ForgetGrant(MonoTime),
    ClearMark,
    ResumeReplay,
    EndReceiver(Duration),
    EndSenders(Vec<i32>),
    Callback(String, String),
    SaveDynamic(Map<String, Value>),
}

/// The HA loop's handle to the driver (the task that manages PostgreSQL). The handle's synchronous
/// methods return at once. When the last clone is dropped, the driver cancels its job and exits,
/// and PostgreSQL keeps running.
#[derive(Clone)]
pub struct Postgres {
    orders: mpsc::Sender<Order>,
    shared: Arc<Shared>,
    pace: Arc<Pace>,
    stop: CancellationToken,
}

impl Postgres {
    /// Starts the task that manages PostgreSQL. `guardian` must be connected, and the caller must
    /// pass its events to [`Self::guardian_event`].
    pub fn spawn(ctx: PgContext, guardian: GuardianClient) -> (Self, mpsc::Receiver<PgEvent>) {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let (orders, inbox) = mpsc::channel(ORDERS_MAX);
        let known = guardian
            .postmaster()
            .map_or(ProcessSet::Unknown, ProcessSet::Alive);
        let shared = Arc::new(Shared {
            callbacks: Callbacks::spawn(&ctx),
            ctx,
            guardian,
            processes: watch::Sender::new(known),
            sampled: watch::Sender::new(None),
            applied: watch::Sender::new(None),
            generation: Default::default(),
            wanted: watch::Sender::new(None),
            last_leader: watch::Sender::new(Upstream::None),
            unproved: watch::Sender::default(),
            closed: Default::default(),
            loaded_generation: watch::Sender::default(),
            operators_generation: Default::default(),
            reload_untold: Default::default(),
            filling: Default::default(),
            led: watch::Sender::default(),
            archive_off: false.into(),
            leaderless: watch::Sender::default(),
            course: watch::Sender::default(),
            senders: watch::Sender::default(),
            hosts: watch::Sender::default(),
            unchecked_reinit: watch::Sender::default(),
            last_trial: watch::Sender::default(),
            clean_stop: watch::Sender::new(CleanStop::Checking),
            events,
            files: Mutex::new(()),
        });
        let pace = Arc::new(Pace::new());
        let stop = CancellationToken::new();
        tokio::spawn(sampler(shared.clone(), pace.clone(), stop.clone()));
        tokio::spawn(health::watch(shared.clone(), stop.clone()));
        tokio::spawn(lookups::watch(shared.clone(), stop.clone()));
        tokio::spawn(archiver::watch(shared.clone(), stop.clone()));
        tokio::spawn(quiet::watch(shared.clone(), stop.clone()));
        tokio::spawn(clean_stop::examine(shared.clone()));
        tokio::spawn(lost::expire(shared.ctx.clone(), stop.clone()));
        tokio::spawn(Driver::new(shared.clone(), pace.clone()).run(inbox, stop.clone()));
        (
            Self {
                orders,
                shared,
                pace,
                stop,
            },
            receiver,
        )
    }

    /// Passes a standby's `restore_command` through `garden-agent fetch-wal`, which must be this program.
    pub fn limit_restore_command(&self) {
        super::fetch_wal::serve(&self.shared.ctx, self.stop.clone());
    }

    /// Starts a job, whose result is reported as [`PgEvent::JobEnded`]. The job fails at once if
    /// another job is running. With `bounded`, the job starts a primary only if the guardian
    /// process still has a deadline for killing PostgreSQL.
    pub fn run(&self, id: JobId, job: Job, bounded: bool) {
        self.order(Order::Run { id, job, bounded });
    }

    /// Lets the reinitialization for this request of an operator remove the data without checking its source.
    pub fn skip_source_check(&self, request: u64) {
        self.shared.unchecked_reinit.send_replace(Some(request));
    }

    /// Cancels the job with this id, if it is still running. A job that cannot be interrupted finishes and reports its
    /// normal result.
    pub fn cancel(&self, id: JobId) {
        self.order(Order::Cancel(id));
    }

    /// Notes that a reload or a change of the dynamic configuration has led to this generation, for `on_reload`.
    pub fn operator_has_changed(&self, generation: u64) {
        self.shared
            .operators_generation
            .store(generation, Ordering::Release);
    }

    /// Records the version number of the current settings. A server that is started later needs no reload for them.
    pub fn has_settings(&self, generation: u64) {
        self.shared.generation.store(generation, Ordering::Release);
    }

    /// Sets whether the next configuration synchronizes failover slots, and returns whether that has changed.
    pub fn synchronize_slots(&self, on: bool) -> bool {
        let flag = &self.shared.ctx.synchronizes_slots;
        flag.swap(on, Ordering::Relaxed) != on
    }

    /// Writes the configuration and reloads PostgreSQL. Reports `Task::Configure`.
    pub fn configure(&self, wanted: WantedConf) {
        self.order(Order::Configure(wanted));
    }

    /// Runs `CHECKPOINT` at once. Reports `Task::Checkpoint`.
    pub fn checkpoint_before_stop(&self) {
        self.order(Order::CheckpointBeforeStop);
    }

    /// Loads our cached blocks on these servers. Reports `Task::Prewarm`.
    pub fn prewarm(&self, servers: Vec<Upstream>) {
        self.order(Order::Prewarm(servers));
    }

    /// Runs `CHECKPOINT` after the first commits of a new primary. Reports `Task::Checkpoint`.
    pub fn checkpoint(&self) {
        self.order(Order::Checkpoint);
    }

    /// Creates, advances and drops slots. Reports `Task::Slots`. Advancing copies of logical slots
    /// continues in the background, at most until the next job begins.
    pub fn slots(&self, plan: SlotPlan) {
        self.order(Order::Slots(plan));
    }

    /// Reads a leader's timeline history. Reports [`PgEvent::Lineage`] and `Task::Lineage`.
    pub fn lineage(&self, leader: MemberName, upstream: Upstream) {
        self.order(Order::Lineage(leader, upstream));
    }

    /// Disconnects this standby from the leader of `epoch` before a failover: records the
    /// disconnection on disk, stops replication and reads the final WAL position. Reports
    /// `Task::CutOff` with `TaskResult::CutOff`.
    pub fn cut_off(&self, epoch: Epoch) {
        self.order(Order::CutOff(epoch));
    }

    /// Removes the cut-off (the recorded disconnection from the old leader) from disk, after it was withdrawn in etcd.
    /// Reports `Task::CutOff`.
    pub fn withdraw(&self, epoch: Epoch) {
        self.order(Order::Withdraw(epoch));
    }

    /// Stores the epoch (leadership term) of the received WAL on disk. Later monitoring samples
    /// contain it.
    pub fn note_wal_epoch(&self, epoch: Epoch) {
        self.order(Order::NoteWalEpoch(epoch));
    }

    /// Stores on disk the epoch (leadership term) in which this server is the leader. Later
    /// monitoring samples contain it.
    pub fn note_led(&self, led: Led) {
        self.order(Order::NoteLed(led));
    }

    /// Stores on disk that this member accepted a primary's failsafe request at `at`. Respond to the primary only after
    /// this has succeeded.
    ///
    /// # Errors
    /// The state file could not be written.
    pub async fn store_grant(&self, at: MonoTime) -> Result<(), String> {
        cut_off::store_grant(&self.shared, at).await
    }

    /// Removes from disk the time at which this member last accepted `POST /failsafe`, unless that
    /// time is later than `before`. Later monitoring samples show the result.
    pub fn forget_grant(&self, before: MonoTime) {
        self.order(Order::ForgetGrant(before));
    }

    /// Removes the marker file of an unfinished bootstrap. Reports `Task::ClearMark`.
    pub fn clear_mark(&self) {
        self.order(Order::ClearMark);
    }

    /// Resumes replay that is paused. The effect shows in the monitoring samples.
    pub fn resume_replay(&self) {
        self.order(Order::ResumeReplay);
    }

    /// Terminates a WAL receiver that has been connecting for at least `limit`.
    pub fn end_receiver(&self, limit: Duration) {
        self.order(Order::EndReceiver(limit));
    }

    /// Terminates the WAL senders with these pids.
    pub fn end_senders(&self, pids: Vec<i32>) {
        self.order(Order::EndSenders(pids));
    }

    /// Runs a callback script, except during a bootstrap. `on_reload` needs no call: it runs
    /// automatically after a reload.
    pub fn callback(&self, event: impl Into<String>, role: impl Into<String>) {
        self.order(Order::Callback(event.into(), role.into()));
    }

    /// Stores the dynamic configuration in `patroni.dynamic.json`.
    pub fn save_dynamic(&self, dynamic: Map<String, Value>) {
        self.order(Order::SaveDynamic(dynamic));
    }

    /// Records the WAL senders of the last sample, so that a shutdown can terminate those that block it.
    pub fn note_senders(&self, senders: &[WalSender], is_member: impl Fn(&str) -> bool) {
        let noted = senders
            .iter()
            .map(|s| (s.clone(), is_member(&s.application_name)));
        self.shared.senders.send_replace(noted.collect());
    }

    /// Notes the members' host names, which are then looked up in advance.
    pub fn note_hosts(&self, view: &ClusterView) {
        let hosts = hosts::of_members(view);
        self.shared
            .hosts
            .send_if_modified(|known| std::mem::replace(known, hosts) != *known);
    }

    /// Notes whether the cluster lacks a leader. A standby then retries an unreachable upstream less often.
    pub fn leaderless(&self, is_so: bool) {
        self.shared
            .leaderless
            .send_if_modified(|known| std::mem::replace(known, is_so) != is_so);
    }

    /// A member's host name for which no address is known.
    pub fn unresolved_host(&self) -> Option<String> {
        let hosts = self.shared.hosts.borrow();
        hosts
            .iter()
            .find(|host| garden_client::dns::is_unresolved(host))
            .cloned()
    }

    /// Requests an immediate sample of PostgreSQL's state.
    pub fn probe_now(&self) {
        self.pace.ask();
    }

    /// Records the newest timeline that a leader has had, so that a standby does not recover to a
    /// higher timeline.
    pub fn leaders_timeline(&self, timeline: Option<Timeline>) {
        self.shared.led.send_replace(timeline);
    }

    /// Sets whether the next configuration of a standby lacks `restore_command`.
    pub fn archive_off(&self, off: bool) {
        self.shared
            .archive_off
            .store(off, std::sync::atomic::Ordering::Relaxed);
    }

    /// Sets the time between two samples while no job runs.
    pub fn probe_every(&self, interval: Duration) {
        self.pace.set(interval);
    }

    /// Handles a report from the guardian (the postmaster's parent) about PostgreSQL's processes,
    /// and wakes the jobs that wait for it.
    pub fn guardian_event(&self, event: &GuardianEvent) {
        let next = match event {
            // PostgreSQL processes may still be running until the guardian (the postmaster's
            // parent) reports that all have exited.
            GuardianEvent::PostmasterExited { .. }
            | GuardianEvent::Orphans(_)
            | GuardianEvent::Lost => ProcessSet::Orphans,
            GuardianEvent::Empty | GuardianEvent::Fenced { .. } => ProcessSet::Empty,
            GuardianEvent::PostmasterFound(pid) => ProcessSet::Alive(*pid),
            GuardianEvent::Attached(hello) => hello
                .postmaster
                .map_or(ProcessSet::Unknown, ProcessSet::Alive),
            GuardianEvent::Armed(_)
            | GuardianEvent::Disarmed
            | GuardianEvent::Refused(_)
            | GuardianEvent::Silent
            | GuardianEvent::Back
            | GuardianEvent::Replaced => return,
        };
        let changed = self
            .shared
            .processes
            .send_if_modified(|set| std::mem::replace(set, next) != next);
        if changed {
            self.probe_now();
        }
    }

    fn order(&self, order: Order) {
        if self.orders.try_send(order).is_err() {
            tracing::error!(
                "an internal request was dropped, because the agent's task that manages PostgreSQL is stuck or has exited"
            );
        }
    }
}
