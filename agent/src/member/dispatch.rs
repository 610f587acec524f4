//! Carries out a decision: passes its actions to the modules that perform the I/O. Nothing is
//! decided here; `proto::core` has filled in every parameter.

use super::{Done, Member, job_id, label};
use crate::clock;
use crate::guardian::GuardianError;
use crate::lease::peers::{FailsafeMessage, Position};
use proto::core::Decision;
use proto::core::decision::{Action, LeaseGoal, OperatorRequest, RequestOutcome};
use proto::core::judge::cascade;
use proto::core::judge::transactions;
use proto::core::reason::Reason;
use proto::core::seen::{Job, JobEnd, Process, RESPONSE_LIMIT, RunningJob, Task, TaskResult};
use proto::dcs::Txn;
use proto::dcs::txn::TxnOutcome;
use proto::ids::{Epoch, JobId, MemberName};
use proto::lease::holder;
use proto::lease::peer::ClusterIdentity;
use std::collections::BTreeMap;
use std::time::Duration;

/// After this long without a response, the outcome of a transaction counts as unknown. A slow etcd
/// gets more time.
const COMMIT_LIMIT: Duration = Duration::from_secs(2);

/// The timeout for reading etcd again after a transaction that failed or has an unknown outcome.
const READ_LIMIT: Duration = Duration::from_secs(2);

/// The response to a reinitialization that has ended during its checks.
const CANCELLED: &str = "reinitialize was cancelled by a change of leader, a checksum failure of the leader, a shutdown or another request; nothing was removed";

impl Member {
    pub(super) fn act(&mut self, decision: Decision) {
        self.steer_archive_wait(&decision);
        self.postgres.probe_every(decision.probe_every);
        self.postgres
            .leaders_timeline(decision.standing.leaders_timeline);
        self.postgres.archive_off(decision.standing.archive_off);
        if let Some(state) = decision.standing.remember {
            self.remember(state);
        }
        let position = match decision.reason {
            Reason::AskPeers | Reason::HandoverWait { .. } | Reason::HandoverKill => {
                Position::Fresh
            }
            _ => Position::Last,
        };
        for action in decision.actions {
            self.order(action, position);
        }
    }

    fn order(&mut self, action: Action, position: Position) {
        match action {
            // A member key would put this host back into `/failsafe`, where it would stop the primary in an outage of etcd.
            Action::Write { .. } if self.replaced => {}
            Action::Write { task, txn } => self.commit(task, txn),
            Action::Lease(goal) => self.set_lease(goal),
            Action::Start(job) => self.start_job(job),
            Action::Cancel(id) => self.cancel_job(id),
            Action::Arm { epoch, deadline } => {
                self.deadlines.armed(epoch);
                told(
                    "set the fencing deadline",
                    self.guardian.arm(epoch, deadline),
                );
            }
            Action::Disarm => self.disarm(),
            Action::Fence => told("kill PostgreSQL", self.guardian.fence()),
            Action::Configure(wanted) => {
                self.begin(Task::Configure);
                self.postgres.configure(wanted);
            }
            Action::Checkpoint => {
                self.begin(Task::Checkpoint);
                self.postgres.checkpoint();
            }
            Action::CheckpointBeforeStop => {
                self.begin(Task::Checkpoint);
                self.postgres.checkpoint_before_stop();
            }
            Action::Prewarm(servers) => {
                self.begin(Task::Prewarm);
                self.postgres.prewarm(servers);
            }
            Action::Poolers(order) => self.order_poolers(order),
            Action::Slots(plan) => {
                self.begin(Task::Slots);
                self.postgres.slots(plan);
            }
            Action::AskPeers { peers, limit } => self.ask_peers(peers, position, limit),
            Action::AskLineage { leader, upstream } => {
                self.begin(Task::Lineage);
                self.postgres.lineage(leader, upstream);
            }
            Action::AskFailsafe {
                peers,
                slots,
                grant_length,
            } => self.ask_failsafe(peers, slots, grant_length),
            Action::CutOff(epoch) => {
                self.begin(Task::CutOff);
                self.postgres.cut_off(epoch);
            }
            Action::Withdraw(epoch) => self.withdraw(epoch),
            Action::NoteWalEpoch(epoch) => self.postgres.note_wal_epoch(epoch),
            Action::NoteLed(led) => self.postgres.note_led(led),
            Action::ForgetGrant { before } => self.postgres.forget_grant(before),
            Action::ClearMark => {
                self.begin(Task::ClearMark);
                self.postgres.clear_mark();
            }
            Action::ResumeReplay => self.postgres.resume_replay(),
            Action::EndReceiver(limit) => self.postgres.end_receiver(limit),
            Action::EndSenders(pids) => self.postgres.end_senders(pids),
            Action::Callback { event, role } => self.postgres.callback(event, role),
            Action::Answer { request, outcome } => self.answer(request, outcome),
            Action::Log { level, text } => self.log(level, &text),
            Action::Exit { code, why } => self.exit = Some((self.exit_status(code), why)),
        }
    }

    /// A status of its own is optional, because scripts for earlier versions expect 1.
    fn exit_status(&self, code: u8) -> u8 {
        let failed = code != 0 && self.memory.bootstrap.failure().is_some();
        match failed && self.config.borrow().garden.bootstrap_exit_status {
            true => proto::core::decision::BOOTSTRAP_FAILED,
            false => code,
        }
    }

    fn begin(&mut self, task: Task) {
        self.observation.in_flight.insert(task);
    }

    fn start_job(&mut self, job: Job) {
        let id = job_id(&mut self.next_job);
        tracing::info!("starting: {}", job.label());
        self.observation.job = Some(RunningJob {
            id,
            job: job.clone(),
            started: clock::now(),
            phase: job.first_phase(),
            cancelled: false,
            ended: None,
        });
        let bounded = self.observation.guardian.armed.is_some();
        self.postgres.run(id, job, bounded);
    }

    fn cancel_job(&mut self, id: JobId) {
        if let Some(job) = self.observation.job.as_mut().filter(|job| job.id == id) {
            job.cancelled = true;
        }
        self.postgres.cancel(id);
    }

    fn set_lease(&mut self, goal: LeaseGoal) {
        let leads = !matches!(goal, LeaseGoal::Session { .. });
        let timing = self.settings.cluster.timing;
        if leads && !self.settings.cluster.pause {
            match self.watchdog.activate(timing.ttl(), timing.loop_wait()) {
                // Every decision passes through here, so the watchdog is fed as long as the loop works.
                Ok(()) => self.watchdog.ping(),
                Err(err) => tracing::error!("watchdog: {}", garden_guardian::note::chain(&err)),
            }
            if matches!(goal, LeaseGoal::Record { .. })
                && let Some(warning) = self
                    .watchdog
                    .too_late_for(self.settings.cluster.earliest_takeover())
            {
                tracing::warn!("{warning}");
            }
        } else if self.watchdog_can_be_disabled() {
            self.watchdog.release();
        }
        self.etcd.keeper().set(goal);
    }

    /// The watchdog stays on until our PostgreSQL cannot take writes any more, or the cluster is paused.
    fn watchdog_can_be_disabled(&self) -> bool {
        let postgres = &self.observation.postgres;
        self.settings.cluster.pause
            || holder::is_read_only(&self.observation)
            || postgres.process == Process::Gone
    }

    fn disarm(&self) {
        let epoch = self.guardian.armed().map_or(Epoch(0), |armed| armed.epoch);
        let basis = holder::disarm_basis(&self.observation, self.settings.cluster.pause);
        told(
            "clear the fencing deadline",
            self.guardian.disarm_because(epoch, basis),
        );
    }

    /// Commits a transaction in the background. If it was not committed, or may not have been, our view of etcd may be
    /// out of date, so etcd is read again before the task ends.
    pub(super) fn commit(&mut self, task: Task, txn: Txn) {
        self.begin(task);
        let (etcd, done) = (self.etcd.clone(), self.done.clone());
        let (record, orders) = self.holder.sending(&txn, clock::now());
        self.lease_as_ordered(orders);
        let label = label(task);
        tokio::spawn(async move {
            let outcome = etcd.commit(&txn, etcd.client().patient(COMMIT_LIMIT)).await;
            match &outcome {
                TxnOutcome::Committed(_) => tracing::debug!("{label}: committed"),
                TxnOutcome::Refused => tracing::info!(
                    "{label}: etcd refused the write, because a key has changed meanwhile"
                ),
                TxnOutcome::LeaseGone => tracing::warn!("{label}: our etcd lease is gone"),
                TxnOutcome::Unknown(why) => {
                    tracing::warn!("{label}: the outcome of the write to etcd is unknown: {why}");
                }
            }
            if !matches!(outcome, TxnOutcome::Committed(_))
                && let Err(err) = etcd.client().read(READ_LIMIT).await
            {
                tracing::debug!("{label}: etcd cannot be read after that: {err}");
            }
            let result = TaskResult::Txn(outcome);
            // Sending fails only while the agent is exiting.
            let _ = done
                .send(Done {
                    record,
                    ..Done::plain(task, result)
                })
                .await;
        });
    }

    fn order_poolers(&mut self, order: proto::core::seen::PoolerOrder) {
        self.begin(Task::Poolers);
        let (context, done) = (self.context.clone(), self.done.clone());
        tokio::spawn(async move {
            let result = TaskResult::Poolers(crate::pooler::run(&context, order).await);
            // Sending fails only while the agent is exiting.
            let _ = done.send(Done::plain(Task::Poolers, result)).await;
        });
    }

    /// Patroni checks the cluster once in `loop_wait`. Our own members watch etcd, and need no request.
    pub(super) fn wake_patroni_members(&self) {
        if let Some(view) = &self.observation.dcs.view {
            self.peers
                .wake(cascade::patroni_followers(view, &self.settings.me));
        }
    }

    fn cluster(&self) -> ClusterIdentity {
        ClusterIdentity::of(&self.settings.scope, self.observation.dcs.view.as_ref())
    }

    fn ask_peers(
        &mut self,
        peers: BTreeMap<MemberName, String>,
        position: Position,
        limit: Duration,
    ) {
        self.begin(Task::Peers);
        let (client, done) = (self.peers.clone(), self.done.clone());
        let cluster = self.cluster();
        tokio::spawn(async move {
            let report = |answers, late| Done {
                peers: Some(answers),
                late,
                ..Done::plain(Task::Peers, TaskResult::Done)
            };
            let mut requests = client.send(&cluster, &peers, position, RESPONSE_LIMIT);
            let _ = done
                .send(report(requests.first_results(limit).await, false))
                .await;
            while let Some(result) = requests.next_result().await {
                let _ = done.send(report([result].into(), true)).await;
            }
        });
    }

    fn ask_failsafe(
        &mut self,
        peers: BTreeMap<MemberName, String>,
        slots: BTreeMap<String, u64>,
        grant_length: Option<Duration>,
    ) {
        self.begin(Task::AskFailsafe);
        let message = FailsafeMessage {
            name: self.settings.me.clone(),
            conn_url: self.settings.conn_url.clone(),
            api_url: self.settings.api_url.clone(),
            slots,
            grant_length,
        };
        let (client, done) = (self.peers.clone(), self.done.clone());
        let cluster = self.cluster();
        tokio::spawn(async move {
            let verdict = client.failsafe(&cluster, &peers, &message).await;
            let problem = |(name, why): (&MemberName, &String)| {
                format!(
                    "failsafe: {name} has not allowed this primary to continue without etcd: {why}"
                )
            };
            let problems = verdict.refusals.iter().map(problem).collect();
            let accepted = verdict.accepted;
            let result = TaskResult::Failsafe {
                accepted,
                sent_at: verdict.sent_at,
            };
            let positions = verdict.positions;
            let told = Done {
                positions,
                problems,
                ..Done::plain(Task::AskFailsafe, result)
            };
            let _ = done.send(told).await;
        });
    }

    /// Withdraws a cut-off (this standby's recorded disconnection from the old leader). Clears its
    /// etcd key first, and removes the cut-off from disk only after etcd has confirmed that
    /// (S19).
    fn withdraw(&mut self, epoch: Epoch) {
        let Some(view) = &self.observation.dcs.view else {
            return;
        };
        let txn = transactions::withdraw(view, &self.settings);
        self.begin(Task::CutOff);
        let (etcd, done, postgres) = (self.etcd.clone(), self.done.clone(), self.postgres.clone());
        tokio::spawn(async move {
            match etcd.commit(&txn, etcd.client().patient(COMMIT_LIMIT)).await {
                // The `postgres` module reports when this task has finished.
                TxnOutcome::Committed(_) => postgres.withdraw(epoch),
                other => {
                    let report = Done::plain(Task::CutOff, TaskResult::Txn(other));
                    let _ = done.send(report).await;
                }
            }
        });
    }

    pub(super) fn answer(&mut self, request: OperatorRequest, outcome: RequestOutcome) {
        let (code, text) = match outcome {
            // `Started` occurs only for a scheduled restart, for which no client is waiting.
            RequestOutcome::Done | RequestOutcome::Started => {
                (200, "restarted successfully".into())
            }
            RequestOutcome::Refused(why) | RequestOutcome::Failed(why) => (503, why),
        };
        match request {
            OperatorRequest::Restart(id) => {
                self.observation.requests.restart = None;
                self.reply(id, (code, text));
            }
            OperatorRequest::Reinitialize(id) => {
                self.observation.requests.reinitialize = None;
                self.reply(id, (code, text));
            }
            OperatorRequest::ScheduledRestart => self.observation.requests.scheduled_restart = None,
        }
    }

    /// Responds to the client that requested a reinitialization. The job first checks that it can
    /// clone and remove the old data. If that check fails, PostgreSQL keeps running, and the client
    /// gets the reason as an error.
    pub(super) fn answer_for_copy(&mut self, id: JobId, end: Option<&JobEnd>) {
        let running = self.observation.job.as_ref().filter(|job| job.id == id);
        if let Some(Job::Reinitialize { request, .. }) = running.map(|running| &running.job)
            && let Some(request) = *request
        {
            let answer = match end {
                Some(JobEnd::Failed(failure)) => (503, format!("reinitialize failed: {failure}")),
                Some(JobEnd::Cancelled) => (503, CANCELLED.into()),
                _ => (200, "reinitialize started".into()),
            };
            self.reply(request, answer);
        }
    }

    /// Answers the client that made this request, if it was not answered yet.
    fn reply(&mut self, request: u64, answer: (u16, String)) {
        if let Some(reply) = self.replies.remove(&request) {
            // The client may have disconnected.
            let _ = reply.send(answer);
        }
    }
}

fn told(what: &str, result: Result<(), GuardianError>) {
    if let Err(err) = result {
        tracing::warn!("could not send the guardian the request to {what}: {err}");
    }
}
