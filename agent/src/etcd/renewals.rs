//! The keeper's loop for the record: it asks the members to vouch, checks the record or renews it, as
//! [`super::record`] allows.

use super::error::Fault;
use super::failures::Failures;
use super::heartbeats::{Heartbeats, Plan};
use super::keeper::{Shared, Tools, attempt_limit, rest};
use super::store;
use super::{EtcdEvent, LeaseEvent};
use crate::alarm::Alarm;
use crate::clock;
use etcd_client::TxnResponse;
use proto::core::decision::LeaseGoal;
use proto::core::seen::HeldRecord;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Compare, Key, LeaseRecord, Txn};
use proto::ids::{Epoch, LeaseId};
use proto::lease::record::{Renewal, Resolved, Terms};
use proto::time::MonoTime;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Pause after no endpoint has answered while the lease runs.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The longest wait. New orders end it earlier.
const IDLE: Duration = Duration::from_secs(60);

/// Renews the record. See [`super::record`] for the rules.
pub(super) struct RecordLoop<'a> {
    tools: Tools,
    heartbeats: &'a Heartbeats,
    changes: watch::Receiver<u64>,
    alarm: Alarm,
    renewal: Option<Renewal>,
    /// A session that etcd did not know. `/leader` is not written again before there is a new one.
    dead_session: LeaseId,
    /// The last attempt was refused although the record is ours, so the next one does not write `/leader`.
    leader_moved: bool,
    /// How many attempts in a row had no answer.
    silent: usize,
    /// All members have vouched, and since then etcd has not answered a check. They would agree to go on without it.
    backed: bool,
    /// The checks without an answer that were not reported yet.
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
            renewal: None,
            dead_session: LeaseId(0),
            leader_moved: false,
            silent: 0,
            backed: false,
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

    /// The terms of the goal, if they are for the record that we hold.
    fn terms(&mut self) -> Option<Terms> {
        self.changes.mark_unchanged();
        let (goal, adopted) = self.tools.shared.take_orders();
        let terms = Terms::of(&goal);
        if let Some((record, held)) = adopted {
            self.renewal = Some(Renewal::adopt(record, held));
        }
        let renewal = self.renewal.as_ref()?;
        terms.filter(|terms| terms.epoch == renewal.epoch())
    }

    /// Makes one attempt to extend the lease, if it is due. Returns how long to wait before the next call.
    async fn step(&mut self) -> Duration {
        let (Some(terms), Some(renewal)) = (self.terms(), self.renewal.as_mut()) else {
            self.heartbeats.plan(None);
            self.backed = false;
            self.failures = Failures::default();
            return IDLE;
        };
        self.heartbeats
            .plan(Plan::of(&terms, renewal, self.silent == 0));
        if !self.tools.shared.progressing(terms.length) {
            tokio::select! {
                () = self.tools.shared.resumed.notified() => {}
                () = rest(&mut self.changes, &mut self.alarm, terms.every) => {}
            }
            return Duration::ZERO;
        }
        let now = clock::now();
        let early = now.until(renewal.due(&terms));
        if !early.is_zero() {
            return early;
        }
        let session = self.tools.shared.session();
        let with_leader = session.0 != 0
            && session != self.dead_session
            && !std::mem::take(&mut self.leader_moved);
        let leader = with_leader.then(|| self.tools.view.leader_beside(renewal.owner()));
        let leader = leader.flatten();
        let missing = matches!(leader, Some(Compare::Absent(_)));
        if !missing && renewal.may_check(&terms, now) {
            let (check, early) = (renewal.check(), renewal.checks_early(now));
            return match self.ask_members(&terms, now).await {
                true if !early => Duration::ZERO,
                vouched => self.check(&terms, &check, vouched).await,
            };
        }
        let (written, txn) = renewal.attempt(&terms, now, leader);
        let request = store::to_etcd(&txn, &self.tools.keyspace, session);
        let limit = self.limit(&terms);
        let Some(sent) = self.send(&terms, &request, limit).await else {
            return Duration::ZERO;
        };
        match sent {
            Ok(response) => {
                self.answered(&terms, written, &txn, session, &response)
                    .await
            }
            Err(Fault::LeaseGone) => {
                self.dead_session = session;
                self.tools.shared.nudge();
                Duration::ZERO
            }
            Err(fault) => self.unanswered(&fault),
        }
    }

    /// Extends the lease from `now` if all other members vouch for it. Returns whether they have.
    async fn ask_members(&mut self, terms: &Terms, now: MonoTime) -> bool {
        let (Some(renewal), Some(sight)) = (self.renewal.as_mut(), self.tools.view.sight()) else {
            return false;
        };
        if self.silent > 0 || !renewal.may_ask_members(terms, now, &sight) {
            return false;
        }
        let agreed = tokio::select! {
            biased;
            agreed = self.heartbeats.ask(sight) => agreed,
            () = self.alarm.sleep(answer_limit(terms.length)) => false,
        };
        let held = agreed.then(|| renewal.vouched(now, clock::now()));
        let Some(held) = held.flatten() else {
            self.backed = false;
            return false;
        };
        self.earned(terms.epoch, held);
        self.tools.view.agreed(sight, now);
        true
    }

    /// One attempt of a check. If the members have just `vouched`, it may take until the next round, and its failure
    /// alarms nobody: they would all ask an etcd that is slow already.
    async fn check(&mut self, terms: &Terms, check: &Txn, vouched: bool) -> Duration {
        let request = store::check(&check.when, &self.tools.keyspace);
        if let Some(renewal) = &self.renewal {
            let has_etcd = vouched || (self.silent == 0 && !self.backed);
            self.heartbeats.plan(Plan::of(terms, renewal, has_etcd));
        }
        let (usual, sent_at) = (attempt_limit(terms.length), clock::now());
        let (round, url) = (terms.every.max(usual), self.tools.endpoints.current());
        let sent = match (vouched, self.backed) {
            // A server that is late once is not left, since it may just be collecting its garbage.
            (true, false) => timeout(round, self.send(terms, &request, 2 * round))
                .await
                .unwrap_or_else(|_| Some(Err(Fault::Away(String::from("no answer yet"))))),
            (true, true) => self.send(terms, &request, round).await,
            (false, _) => self.send(terms, &request, self.limit(terms)).await,
        };
        match sent {
            Some(Ok(response)) => self.checked(terms, sent_at, &response).await,
            Some(Err(fault)) if !vouched => {
                let pause = self.unanswered(&fault);
                self.failures.note(url, fault);
                self.tell_if_all_failed();
                pause
            }
            Some(Err(fault)) => {
                self.failures.note(url, fault);
                self.backed = true;
                Duration::ZERO
            }
            None => Duration::ZERO,
        }
    }

    /// Each member's watch waits for its own server while the leader has no etcd. So only the leader can tell an outage of
    /// all servers from that of one.
    fn tell_if_all_failed(&mut self) {
        if self.failures.tried() >= self.tools.endpoints.urls().len().max(2) {
            let why = std::mem::take(&mut self.failures).fault().text();
            self.tools.outbox.send(EtcdEvent::Unreachable(why));
        }
    }

    /// Whether the primary stops unless etcd answers soon. Then each server gets its turn in time, however slow they are.
    fn is_urgent(&self) -> bool {
        let runs = |renewal: &Renewal| renewal.deadline() > clock::now();
        !self.backed && self.renewal.as_ref().is_some_and(runs)
    }

    /// The limit for one attempt.
    fn limit(&self, terms: &Terms) -> Duration {
        let usual = attempt_limit(terms.length);
        match (self.is_urgent(), self.backed) {
            (true, _) => usual,
            (false, true) => self.tools.endpoints.patient(terms.length / 2),
            (false, false) => self.tools.endpoints.patient(usual),
        }
    }

    /// One attempt. `None` if the goal has changed meanwhile: then we do not learn the outcome, as after a timeout, and
    /// the next attempt finds out.
    async fn send(
        &self,
        terms: &Terms,
        request: &etcd_client::Txn,
        limit: Duration,
    ) -> Option<Result<TxnResponse, Fault>> {
        let url = self.tools.endpoints.current();
        let mut changes = self.tools.shared.changes();
        tokio::select! {
            sent = self.tools.attempt(&url, limit, request) => Some(sent),
            () = goal_left(&self.tools.shared, &mut changes, terms.epoch) => None,
        }
    }

    /// A check that was sent at `sent_at` has an answer.
    async fn checked(
        &mut self,
        terms: &Terms,
        sent_at: MonoTime,
        response: &TxnResponse,
    ) -> Duration {
        self.backed = false;
        self.failures = Failures::default();
        self.tools.view.checked(store::reading(response, sent_at));
        match (store::outcome(response), self.renewal.as_mut()) {
            (TxnOutcome::Committed(_), Some(renewal)) => {
                self.silent = 0;
                let held = renewal.checked(sent_at);
                self.earned(terms.epoch, held);
                Duration::ZERO
            }
            (TxnOutcome::Refused, Some(_)) => self.look(terms).await,
            _ => RETRY_PAUSE,
        }
    }

    /// The condition of a renewal or of a check failed. What does etcd have?
    async fn look(&mut self, terms: &Terms) -> Duration {
        let Tools {
            endpoints,
            keyspace,
            ..
        } = &self.tools;
        let limit = attempt_limit(terms.length);
        match store::read_key(endpoints, keyspace, &Key::Record, limit).await {
            Ok(found) => self.refused(terms, found.as_ref()),
            Err(fault) => self.unanswered(&fault),
        }
    }

    async fn answered(
        &mut self,
        terms: &Terms,
        written: LeaseRecord,
        txn: &Txn,
        session: LeaseId,
        response: &TxnResponse,
    ) -> Duration {
        (self.silent, self.backed) = (0, false);
        self.failures = Failures::default();
        let Some(renewal) = self.renewal.as_mut() else {
            return Duration::ZERO;
        };
        match store::outcome(response) {
            TxnOutcome::Committed(revision) => {
                let held = renewal.committed(written, revision);
                self.earned(terms.epoch, held);
                self.tools.view.own(txn, session, revision);
                Duration::ZERO
            }
            TxnOutcome::Refused => self.look(terms).await,
            TxnOutcome::LeaseGone | TxnOutcome::Unknown(_) => RETRY_PAUSE,
        }
    }

    fn refused(&mut self, terms: &Terms, found: Option<&proto::dcs::Entry>) -> Duration {
        let Some(renewal) = self.renewal.as_mut() else {
            return Duration::ZERO;
        };
        match renewal.resolve(found) {
            Resolved::Renewed(held) => {
                self.earned(terms.epoch, held);
                Duration::ZERO
            }
            Resolved::Again => {
                self.leader_moved = true;
                RETRY_PAUSE
            }
            Resolved::Challenged => Duration::ZERO,
            Resolved::Lost(why) => {
                self.renewal = None;
                self.tools.tell(LeaseEvent::RecordLost {
                    epoch: terms.epoch,
                    why,
                });
                Duration::ZERO
            }
        }
    }

    /// The renewal was committed. The guardian gets its new deadline first, then the member loop hears of it.
    fn earned(&self, epoch: Epoch, held: HeldRecord) {
        let wanted =
            |goal: &LeaseGoal| matches!(goal, LeaseGoal::Record { epoch: e, .. } if *e == epoch);
        self.tools
            .shared
            .renewed(epoch, held.sent_at + held.length, wanted);
        self.tools.tell(LeaseEvent::Record(held));
    }

    /// There was no answer, so the next endpoint is tried with the same renewal at once, with a pause after each round.
    fn unanswered(&mut self, fault: &Fault) -> Duration {
        self.silent += 1;
        self.tools.view.checked(None);
        tracing::debug!(
            error = fault.text(),
            "the renewal of the record was not answered"
        );
        let round = self.tools.endpoints.urls().len().max(1);
        match self.silent.is_multiple_of(round) {
            true if self.is_urgent() => RETRY_PAUSE,
            true => self.tools.endpoints.pause(),
            false => Duration::ZERO,
        }
    }
}

/// How long the members are waited for. The check that follows without their word must end before half of the lease is
/// over, when they begin to doubt the leader.
fn answer_limit(length: Duration) -> Duration {
    attempt_limit(length) / 4
}

/// Returns when the goal is not the record of this epoch any more.
async fn goal_left(shared: &Shared, changes: &mut watch::Receiver<u64>, epoch: Epoch) {
    loop {
        let wanted = Terms::of(&shared.goal()).is_some_and(|terms| terms.epoch == epoch);
        if !wanted || changes.changed().await.is_err() {
            return;
        }
    }
}
