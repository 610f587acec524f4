//! Performs the steps of the [`Renewer`]: requests to the members, and checks and renewals of the lease record (the
//! leader's lease as an etcd key).

use super::heartbeats::Heartbeats;
use super::keeper::{Shared, Tools, rest};
use super::{EtcdEvent, LeaseEvent};
use crate::alarm::Alarm;
use crate::clock;
use etcd_client::TxnResponse;
use garden_client::etcd::error::Fault;
use garden_client::etcd::failures::Failures;
use garden_client::etcd::store;
use proto::core::decision::LeaseGoal;
use proto::core::judge::vouching::Sight;
use proto::core::seen::HeldRecord;
use proto::dcs::txn::TxnOutcome;
use proto::ids::Epoch;
use proto::lease::record::Terms;
use proto::lease::renewer::{Limit, News, Renewer, Reply, Request, Step};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The longest sleep of the renewal loop. A request from the HA loop wakes it earlier.
const IDLE: Duration = Duration::from_secs(60);

/// The response to a request, or the fault of each server that was tried.
type Sent = Result<TxnResponse, Vec<(Arc<str>, Fault)>>;

/// The loop that checks and renews the leader's lease record in etcd.
pub(super) struct RecordLoop<'a> {
    tools: Tools,
    heartbeats: &'a Heartbeats,
    changes: watch::Receiver<u64>,
    alarm: Alarm,
    renewer: Renewer,
    /// Lease checks that etcd did not respond to, and that have not been reported yet.
    failures: Failures,
}

impl<'a> RecordLoop<'a> {
    pub(super) fn new(tools: Tools, heartbeats: &'a Heartbeats) -> Self {
        let changes = tools.shared.changes();
        Self {
            tools,
            heartbeats,
            changes,
            alarm: Alarm::default(),
            renewer: Renewer::default(),
            failures: Failures::default(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let pause = self.step().await;
            if !pause.is_zero() {
                rest(&mut self.changes, &mut self.alarm, pause).await;
            }
        }
    }

    /// Performs one renewal step, and returns the pause before the next.
    async fn step(&mut self) -> Duration {
        self.changes.mark_unchanged();
        let (goal, adopted) = self.tools.shared.take_orders();
        if let Some((record, held)) = adopted {
            self.renewer.adopt(record, held);
        }
        let (renewer, session) = (&mut self.renewer, self.tools.shared.session());
        let step = self
            .tools
            .with_facts(&goal, |facts| renewer.step(facts, session));
        self.heartbeats.plan(self.renewer.plan());
        match step {
            Step::Idle => {
                self.failures = Failures::default();
                return IDLE;
            }
            Step::Wait(pause) => return pause,
            Step::Send(request) => return self.request(&request).await,
            Step::Ask(sight, limit) => self.ask_members(sight, limit).await,
            Step::Stalled(most) => tokio::select! {
                () = self.tools.shared.resumed.notified() => {}
                () = rest(&mut self.changes, &mut self.alarm, most) => {}
            },
        }
        Duration::ZERO
    }

    async fn ask_members(&mut self, sight: Sight, limit: Duration) {
        let asked_at = clock::now();
        let agreed = tokio::select! {
            biased;
            agreed = self.heartbeats.ask(sight) => agreed,
            () = self.alarm.sleep(limit) => false,
        };
        if let Some(held) = self.renewer.asked(agreed, asked_at, clock::now()) {
            self.earned(held);
            self.tools.view.agreed(sight, asked_at);
        }
    }

    /// Sends a check or renewal of the lease record to etcd. Returns the pause before the next step.
    async fn request(&mut self, request: &Request) -> Duration {
        let mut changes = self.tools.shared.changes();
        let sent_after = self.tools.view.replacements();
        let sent = tokio::select! {
            sent = self.send(request) => sent,
            // The lease is no longer wanted, so abandon the request. As after a timeout, the next
            // attempt finds out whether etcd committed the request.
            () = goal_left(&self.tools.shared, &mut changes, request.epoch) => return Duration::ZERO,
        };
        let reply = match sent {
            Ok(response) => self.reply(request, &response),
            Err(faults) => self.failed(request, faults),
        };
        let (news, pause) = self.renewer.answered(request, reply.clone(), clock::now());
        match news {
            Some(News::Earned(held)) => self.earned(held),
            Some(News::Lost(why)) => {
                let epoch = request.epoch;
                self.tools.tell(LeaseEvent::RecordLost { epoch, why });
            }
            None => {}
        }
        if let (Reply::Committed(revision), Some(_)) = (reply, &request.written) {
            self.tools
                .view
                .own(&request.txn, request.session, revision, sent_after);
        }
        pause.length(self.tools.endpoints.pause())
    }

    async fn send(&self, request: &Request) -> Sent {
        let Tools {
            endpoints,
            keyspace,
            ..
        } = &self.tools;
        let txn = store::extension(request, keyspace);
        let url = endpoints.current();
        let attempt = |limit| self.tools.attempt(&url, limit, &txn);
        let sent = match request.limit {
            Limit::Urgent { next_server, total } => {
                return self.send_in_turn(&txn, next_server, total).await;
            }
            Limit::Lenient(limit) => timeout(limit, attempt(2 * limit))
                .await
                .unwrap_or_else(|_| Err(Fault::Away(String::from("no answer yet")))),
            Limit::Fixed(limit) => attempt(limit).await,
            Limit::Patient(limit) => attempt(endpoints.patient(limit)).await,
        };
        sent.map_err(|fault| vec![(url.clone(), fault)])
    }

    /// Sends `txn` to one etcd server after another without cancelling earlier attempts, and returns the first response
    /// ([`Limit::Urgent`]). Returns early when no attempt is pending any more.
    async fn send_in_turn(&self, txn: &etcd_client::Txn, each: Duration, total: Duration) -> Sent {
        let end = clock::now() + total;
        let (mut open, mut faults) = (JoinSet::new(), Vec::new());
        loop {
            let (url, left) = (self.tools.endpoints.current(), clock::now().until(end));
            if left >= each / 2 {
                let (tools, txn, url) = (self.tools.clone(), txn.clone(), url.clone());
                open.spawn(async move { (tools.attempt(&url, left, &txn).await, url) });
            }
            let mut turn = std::pin::pin!(sleep(each));
            loop {
                tokio::select! {
                    biased;
                    ended = open.join_next() => match ended {
                        Some(Ok((Ok(response), _))) => return Ok(response),
                        Some(Ok((Err(fault), url))) => faults.push((url, fault)),
                        Some(Err(_)) | None => return Err(faults),
                    },
                    () = &mut turn => break,
                }
            }
            self.tools.endpoints.leave(&url);
        }
    }

    fn reply(&mut self, request: &Request, response: &TxnResponse) -> Reply {
        self.failures = Failures::default();
        if request.written.is_none() {
            let reading = store::reading(response, request.sent_at);
            self.tools.view.checked(reading);
        }
        match store::outcome(response) {
            TxnOutcome::Committed(revision) => Reply::Committed(revision),
            TxnOutcome::Refused => match store::record_found(response, &self.tools.keyspace) {
                Some(found) => Reply::Refused(found),
                None => Reply::Failed(1),
            },
            TxnOutcome::LeaseGone | TxnOutcome::Unknown(_) => Reply::Failed(1),
        }
    }

    fn failed(&mut self, request: &Request, faults: Vec<(Arc<str>, Fault)>) -> Reply {
        let servers = self.tools.endpoints.urls().len();
        for (url, fault) in faults {
            if fault == Fault::LeaseGone {
                self.tools.shared.nudge();
                return Reply::LeaseGone;
            }
            tracing::debug!(error = fault.text(), "etcd has not extended the lease");
            if request.written.is_none() {
                self.failures.note(url, fault);
            }
        }
        if !request.vouched {
            self.tools.view.checked(None);
            // Report etcd as unreachable once all its servers have failed. Only the leader can
            // detect this, because it tries every server. While the leader cannot reach etcd, each
            // member's watch stays on a single server.
            if self.failures.tried() >= servers.max(2) {
                let why = std::mem::take(&mut self.failures).fault().text();
                self.tools.outbox.send(EtcdEvent::Unreachable(why));
            }
        }
        Reply::Failed(servers)
    }

    /// Reports the extended lease first to the guardian (the process that kills PostgreSQL when the
    /// lease expires), and then to the HA loop.
    fn earned(&self, held: HeldRecord) {
        let wanted = |goal: &LeaseGoal| is_for(goal, held.epoch);
        let deadline = held.sent_at + held.length;
        self.tools.shared.renewed(held.epoch, deadline, wanted);
        self.tools.tell(LeaseEvent::Record(held));
    }
}

fn is_for(goal: &LeaseGoal, epoch: Epoch) -> bool {
    Terms::of(goal).is_some_and(|terms| terms.epoch == epoch)
}

/// Returns when the HA loop no longer wants the leader lease of this epoch to be renewed.
async fn goal_left(shared: &Shared, changes: &mut watch::Receiver<u64>, epoch: Epoch) {
    while is_for(&shared.goal(), epoch) && changes.changed().await.is_ok() {}
}
