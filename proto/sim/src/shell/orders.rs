//! Executes the orders of `decide`, and handles the responses to writes.

use super::super::clock::{MS, SEC, T, nanos};
use super::super::mutation::Mutation;
use super::super::postgres::{Disk, Run, Step};
use super::super::wire::{For, Req};
use super::super::world::{Ev, ToAgent, World};
use super::COMMIT_LIMIT;
use crate::trace::Tag;
use proto::core::decision::{Action, OperatorRequest};
use proto::core::judge::transactions;
use proto::core::seen::{DataDir, Outcome, StoredGrant, Task, TaskResult};
use proto::dcs::txn::{Txn, TxnOutcome};
use proto::ids::{Epoch, LeaseId};
use proto::lease::holder::{self, Claim, Order};
use proto::wal::Timeline;

impl World {
    pub(super) fn begin(&mut self, n: usize, task: Task) {
        self.agent(n).o.in_flight.insert(task);
    }

    pub(super) fn task_after(&mut self, n: usize, wait: T, task: Task, result: TaskResult) {
        let result = Box::new(result);
        self.agent_after(n, wait, ToAgent::TaskEnd { task, result });
    }

    fn tell_order(&mut self, n: usize, action: &Action) {
        if self.trace.told
            && !matches!(
                action,
                Action::Lease(_)
                    | Action::Slots(_)
                    | Action::Callback { .. }
                    | Action::Write {
                        task: Task::Member | Task::Status,
                        ..
                    }
            )
        {
            let text = format!("{action:?}");
            let short: String = text.chars().take(400).collect();
            self.tell(n, Tag::Order, || short);
        }
    }

    pub(super) fn order(&mut self, n: usize, action: Action) {
        self.tell_order(n, &action);
        self.check_idle(n, &action);
        let few = self.rng.u64(5..40) * MS;
        match action {
            Action::Write { task, txn } => self.commit(n, task, txn),
            Action::Lease(goal) => self.set_goal(n, goal),
            Action::Start(job) => {
                let job = self.mistaken_promotion(n, job);
                self.note_held_clients(n, &job);
                self.check_against_damage(n, &job);
                self.start_job(n, job);
            }
            Action::Cancel(id) => self.cancel_job(n, id),
            Action::Arm { epoch, deadline } => {
                self.agent(n).tenure_epoch = epoch;
                self.arm(n, epoch, deadline);
            }
            Action::Disarm => self.ordered_disarm(n),
            Action::Fence => self.fence(n),
            Action::Configure(wanted) => {
                self.begin(n, Task::Configure);
                self.agent(n).wanted = Some(wanted);
                self.agent_after(n, few, ToAgent::Configured);
            }
            Action::Checkpoint | Action::CheckpointBeforeStop => self.order_checkpoint(n, few),
            Action::Prewarm(_) => self.order_prewarm(n, few),
            Action::Poolers(order) => self.order_poolers(n, order, few),
            Action::Slots(plan) => {
                self.begin(n, Task::Slots);
                let result = self.change_slots(n, plan);
                self.task_after(n, few, Task::Slots, result);
            }
            Action::AskPeers { peers, limit } => self.ask_peers(n, &peers, nanos(limit)),
            Action::AskLineage { leader, upstream } => self.ask_lineage(n, leader, &upstream),
            Action::AskFailsafe {
                peers,
                grant_length,
                ..
            } => self.ask_failsafe(n, &peers, grant_length),
            Action::CutOff(epoch) => self.cut_off(n, epoch),
            Action::Withdraw(epoch) => self.withdraw(n, epoch),
            Action::ClearMark => {
                self.begin(n, Task::ClearMark);
                self.write_down(n, |disk| disk.dir = DataDir::Initialised);
                self.task_after(n, few, Task::ClearMark, TaskResult::Done);
            }
            Action::NoteWalEpoch(epoch) => {
                self.write_down(n, |disk| disk.wal_epoch = disk.wal_epoch.max(epoch));
            }
            Action::NoteLed(led) => self.write_down(n, |disk| {
                disk.wal_epoch = disk.wal_epoch.max(led.epoch);
                disk.led = Some(led);
            }),
            Action::EndReceiver(_) if self.has(Mutation::ReceiverHangs) => {}
            Action::EndReceiver(limit) => self.end_receiver(n, nanos(limit)),
            Action::EndSenders(pids) => self.end_senders(n, &pids),
            Action::ForgetGrant { before } => self.write_down(n, |disk| {
                if !matches!(disk.stored_grant, StoredGrant::At(at) if at > before) {
                    disk.stored_grant = StoredGrant::Nothing;
                }
            }),
            Action::ResumeReplay | Action::Callback { .. } | Action::Log { .. } => {}
            Action::Answer { request, .. } => self.request_answered(n, &request),
            Action::Exit { code, why } => {
                self.tell(n, Tag::Order, || format!("agent ends: {code} {why}"));
                self.started_anew(n);
            }
        }
    }

    fn check_idle(&mut self, n: usize, action: &Action) {
        if let Some(task) = action.task()
            && self.agent(n).o.in_flight.contains(&task)
        {
            self.fail(format!("busy: n{n} orders {task:?} while it is under way"));
        }
    }

    fn order_checkpoint(&mut self, n: usize, at_least: T) {
        self.begin(n, Task::Checkpoint);
        let took = at_least + self.begin_checkpoint(n);
        self.pg_after(n, took, Step::Checkpoint);
        self.await_checkpoint(n, self.nodes[n].pg.life, self.now + took + MS);
    }

    /// A stop or a crash of PostgreSQL ends the session, and with it the wait.
    pub fn await_checkpoint(&mut self, n: usize, life: u32, until: T) {
        let pg = &self.nodes[n].pg;
        if pg.life != life || pg.run != Run::Running {
            let closed = TaskResult::Failed("the connection was closed".into());
            self.task_after(n, MS, Task::Checkpoint, closed);
        } else if until <= self.now + SEC {
            let left = until.saturating_sub(self.now);
            self.task_after(n, left, Task::Checkpoint, TaskResult::Done);
        } else {
            self.agent_after(n, SEC, ToAgent::Checkpoint { life, until });
        }
    }

    fn order_prewarm(&mut self, n: usize, at_least: T) {
        self.begin(n, Task::Prewarm);
        let took = (self.conditions.checkpoint / 3)
            .min(nanos(self.config.native.prewarm_timeout.duration()));
        self.task_after(n, at_least + took, Task::Prewarm, TaskResult::Done);
    }

    /// systemd restarts an agent that has exited.
    fn started_anew(&mut self, n: usize) {
        self.end_agent(n);
        let wait = self.rng.u64(500..2_000) * MS;
        self.after(wait, Ev::AgentStart { n });
    }

    /// Stores a change in the data directory, where the next sample finds it.
    fn write_down(&mut self, n: usize, change: impl FnOnce(&mut Disk)) {
        change(&mut self.nodes[n].disk);
        self.probe_now(n);
    }

    /// Begins to write `garden.cluster`. The time is fixed, and long enough for a fault to interrupt the write.
    pub(super) fn remember(&mut self, n: usize, state: Option<Box<proto::core::seen::Remembered>>) {
        if state.is_some()
            && state != self.agent(n).o.remembered
            && self.agent(n).storing.is_none()
            && !self.cannot_write(n)
        {
            self.agent(n).storing = state;
            self.agent_after(n, 10 * MS, ToAgent::Remembered);
        }
    }

    pub fn remembered(&mut self, n: usize) {
        let state = self.agent(n).storing.take();
        self.nodes[n].disk.remembered.clone_from(&state);
        self.agent(n).o.remembered = state;
        self.decide(n);
    }

    fn request_answered(&mut self, n: usize, request: &OperatorRequest) {
        let requests = &mut self.agent(n).o.requests;
        match request {
            OperatorRequest::Restart(_) => requests.restart = None,
            OperatorRequest::ScheduledRestart => requests.scheduled_restart = None,
            OperatorRequest::Reinitialize(_) => requests.reinitialize = None,
        }
    }

    fn ordered_disarm(&mut self, n: usize) {
        let agent = self.agent(n);
        let basis = holder::disarm_basis(&agent.o, agent.s.cluster.pause);
        let epoch = self.nodes[n]
            .guard
            .as_ref()
            .and_then(|g| g.clock.armed())
            .map_or(Epoch(0), |a| a.epoch);
        self.disarm(n, epoch, basis);
        self.agent_after(n, MS / 2, ToAgent::Nudge);
    }

    pub fn commit(&mut self, n: usize, task: Task, txn: Txn) {
        self.begin(n, task);
        let txn = self.mistaken(task, txn);
        let sent_at = self.local(n);
        let (record, orders) = self.agent(n).holder.sending(&txn, sent_at);
        self.lease_as_ordered(n, orders);
        let session = self.agent(n).keeper.session_id();
        let what = For::Commit(task, txn.clone(), session, record);
        let limit = self.patient(n, COMMIT_LIMIT);
        self.request(n, Req::Txn(txn, session), limit, what);
    }

    pub fn commit_answered(
        &mut self,
        n: usize,
        task: Task,
        txn: &Txn,
        session: LeaseId,
        record: Option<Claim>,
        outcome: TxnOutcome,
    ) {
        self.tell(n, Tag::Etcd, || match task {
            Task::Member | Task::Status => String::from("-"),
            _ => format!("{task:?}: {outcome:?}"),
        });
        match &outcome {
            TxnOutcome::Committed(revision) => {
                let revision = *revision;
                self.fold_own(n, txn, session, revision);
                self.task_done(n, task, TaskResult::Txn(outcome), record);
            }
            _ => {
                if outcome == TxnOutcome::LeaseGone {
                    self.nudge_keeper(n);
                }
                let what = For::ReadAfter(task, TaskResult::Txn(outcome), record);
                self.request(n, Req::Read, nanos(COMMIT_LIMIT), what);
            }
        }
    }

    pub fn task_done(&mut self, n: usize, task: Task, result: TaskResult, record: Option<Claim>) {
        if self.nodes[n].agent.is_none() {
            return;
        }
        if let Some(claim) = record {
            let agent = self.agent(n);
            let orders = agent
                .holder
                .written(&mut agent.o, &agent.s.me, claim, &result);
            self.lease_as_ordered(n, orders);
        }
        if let TaskResult::CutOff(cut_off) = &result {
            let mut cut_off = cut_off.clone();
            if self.has(Mutation::LsnOrderOnly) {
                cut_off.timeline = Timeline(1);
            }
            let agent = self.agent(n);
            if let Some(view) = &agent.o.dcs.view {
                let txn = transactions::cut_off(view, &agent.s, &cut_off);
                return self.commit(n, Task::CutOff, txn);
            }
        }
        let at = self.local(n);
        let agent = self.agent(n);
        agent.o.in_flight.remove(&task);
        agent.o.outcomes.insert(task, Outcome { at, result });
        self.decide(n);
    }

    pub fn lease_as_ordered(&mut self, n: usize, orders: Vec<Order>) {
        for order in orders {
            match (order, self.nodes[n].guard.as_mut()) {
                (Order::Keep(kept), Some(guard)) => guard.kept = kept,
                (Order::Keep(_), None) => {}
                (Order::Renew(record, held), _) => {
                    self.agent(n).keeper.renewer.adopt(record, held);
                    self.nudge_keeper(n);
                }
            }
        }
    }
}
