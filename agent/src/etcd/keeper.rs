//! Renews the leases. This has a thread, a runtime and connections of its own, so that a lease does not expire because
//! another part of the agent is busy.
//!
//! The member loop says *what* to hold ([`LeaseGoal`]), and the keeper renews it when it is due. It renews the
//! leadership only while the member loop makes progress, because an agent that hangs must not stay the leader.
//!
//! Two independent loops renew the session (the etcd lease of this process) and the record, so that a lost session does
//! not delay the record.

use super::LeaseEvent;
use super::directory::Directory;
use super::endpoints::Endpoints;
use super::error::{EtcdError, Fault};
use super::outbox::Outbox;
use super::record::{Renewal, Resolved, Terms};
use super::session::SessionLoop;
use super::store;
use super::view::View;
use super::{EtcdEvent, endpoints};
use crate::clock;
use etcd_client::{Client, TxnResponse};
use proto::core::decision::LeaseGoal;
use proto::core::seen::HeldRecord;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Compare, Key, Keyspace, LeaseRecord, Txn};
use proto::ids::{Epoch, LeaseId};
use proto::time::MonoTime;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The leadership is not renewed any more when the member loop has made no progress for a third of the lease, or for
/// this long if that is more. The loop wakes up about once a second even if nothing happens.
pub const PROGRESS_LIMIT_MIN: Duration = Duration::from_secs(2);

/// While `/leader` is the lock, PostgreSQL must have ended before etcd gives that key to another member. So the
/// guardian's deadline comes this long before the end of the etcd lease: half a second for ending the processes, and
/// half a second for the difference between the clocks.
pub const COMPATIBLE_MARGIN: Duration = Duration::from_secs(1);

/// Pause after no endpoint has answered, and while the member loop makes no progress.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Called after each successful renewal, with the epoch (zero if `/leader` is the lock) and the new deadline.
pub type OnRenewed = dyn Fn(Epoch, MonoTime) + Send + Sync;

/// The handle of the keeper. Its methods never block, and any thread may call them.
pub struct Keeper {
    shared: Arc<Shared>,
}

/// What the handle and the thread share.
pub(crate) struct Shared {
    orders: Mutex<Orders>,
    /// Changes whenever the loops should look at the orders again.
    changes: watch::Sender<u64>,
    /// When the member loop last made progress, as a [`MonoTime`].
    progress: AtomicU64,
    /// The id of the session, or zero.
    session: AtomicI64,
}

struct Orders {
    goal: LeaseGoal,
    adopted: Option<(LeaseRecord, HeldRecord)>,
    on_renewed: Option<Arc<OnRenewed>>,
}

impl Keeper {
    /// A keeper that keeps nothing, for connections that only read and commit.
    pub(crate) fn idle() -> Self {
        Self {
            shared: Arc::new(Shared::new(Duration::ZERO)),
        }
    }

    /// Starts the thread. Its first goal is a session of length `ttl`. It ends with `cancel`.
    pub(crate) fn start(
        directory: Arc<Directory>,
        keyspace: Keyspace,
        ttl: Duration,
        view: Arc<View>,
        outbox: Outbox,
        cancel: CancellationToken,
    ) -> Result<Self, EtcdError> {
        let shared = Arc::new(Shared::new(ttl));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(EtcdError::Keeper)?;
        let tools = Tools {
            endpoints: Arc::new(Endpoints::new(directory)),
            shared: shared.clone(),
            keyspace,
            view,
            outbox,
        };
        let work = move || {
            runtime.block_on(async {
                tokio::select! {
                    () = cancel.cancelled() => {}
                    () = SessionLoop::new(tools.clone()).run() => {}
                    () = RecordLoop::new(tools.clone()).run() => {}
                }
            });
        };
        std::thread::Builder::new()
            .name(String::from("lease-keeper"))
            .spawn(work)
            .map_err(EtcdError::Keeper)?;
        Ok(Self { shared })
    }

    /// Sets what to hold. This takes effect at once: an attempt for another goal is given up, and cannot extend the
    /// guardian's deadline any more.
    pub fn set(&self, goal: LeaseGoal) {
        let mut orders = self.shared.orders();
        if orders.goal != goal {
            orders.goal = goal;
            drop(orders);
            self.nudge();
        }
    }

    /// Notes that the member loop is alive. It calls this about once a second; see [`PROGRESS_LIMIT_MIN`].
    pub fn progress(&self) {
        self.shared
            .progress
            .store(clock::now().0, Ordering::Release);
    }

    /// Sets the function that is called after each renewal. It runs on the keeper's thread and must not block.
    pub fn on_renewed(&self, hook: Box<OnRenewed>) {
        self.shared.orders().on_renewed = Some(Arc::from(hook));
    }

    /// Gives the keeper a record to renew. A transaction of the member loop has written it, or the previous agent on
    /// this node held it. The keeper renews it while the goal has the same epoch.
    pub fn adopt_record(&self, record: LeaseRecord, held: HeldRecord) {
        self.shared.orders().adopted = Some((record, held));
        self.nudge();
    }

    /// The id of the session, or zero if there is none.
    pub fn session_id(&self) -> LeaseId {
        LeaseId(self.shared.session.load(Ordering::Acquire))
    }

    /// The keeper's orders, for other parts of this driver to read.
    pub(crate) fn shared(&self) -> Arc<Shared> {
        self.shared.clone()
    }

    /// Makes the keeper check the session at once.
    pub(crate) fn nudge(&self) {
        self.shared.nudge();
    }
}

impl Shared {
    pub(crate) fn new(ttl: Duration) -> Self {
        let goal = LeaseGoal::Session { ttl };
        Self {
            orders: Mutex::new(Orders {
                goal,
                adopted: None,
                on_renewed: None,
            }),
            changes: watch::Sender::new(0),
            progress: AtomicU64::new(clock::now().0),
            session: AtomicI64::new(0),
        }
    }

    fn orders(&self) -> MutexGuard<'_, Orders> {
        self.orders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn nudge(&self) {
        self.changes
            .send_modify(|count| *count = count.wrapping_add(1));
    }

    pub(crate) fn goal(&self) -> LeaseGoal {
        self.orders().goal.clone()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(crate) fn set_session(&self, id: LeaseId) {
        self.session.store(id.0, Ordering::Release);
    }

    /// Whether the member loop has made progress recently enough to renew a lease of this length.
    pub(crate) fn progressing(&self, length: Duration) -> bool {
        let at = MonoTime(self.progress.load(Ordering::Acquire));
        clock::now().since(at) <= (length / 3).max(PROGRESS_LIMIT_MIN)
    }

    /// Passes on a new deadline, if it is not over yet and the current goal satisfies `goal`.
    pub(crate) fn renewed(
        &self,
        epoch: Epoch,
        deadline: MonoTime,
        goal: impl Fn(&LeaseGoal) -> bool,
    ) {
        let orders = self.orders();
        let hook = orders.on_renewed.clone().filter(|_| goal(&orders.goal));
        drop(orders);
        if let Some(hook) = hook.filter(|_| deadline > clock::now()) {
            hook(epoch, deadline);
        }
    }
}

/// How long one endpoint may take for one renewal, so that the lease does not expire while we wait for a dead server.
pub(crate) fn attempt_limit(length: Duration) -> Duration {
    (length / 6).min(endpoints::ATTEMPT_LIMIT)
}

/// What both loops work with.
#[derive(Clone)]
pub(crate) struct Tools {
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) keyspace: Keyspace,
    pub(crate) view: Arc<View>,
    pub(crate) outbox: Outbox,
}

impl Tools {
    /// Sends an event to the member loop.
    pub(crate) fn tell(&self, event: LeaseEvent) {
        self.outbox.send(EtcdEvent::Lease(event));
    }

    /// One attempt of a transaction on one endpoint.
    pub(crate) async fn attempt(
        &self,
        url: &Arc<str>,
        limit: Duration,
        txn: &etcd_client::Txn,
    ) -> Result<TxnResponse, Fault> {
        let send = |mut client: Client| {
            let request = txn.clone();
            async move { client.txn(request).await }
        };
        self.endpoints.attempt(url, limit, &send).await
    }
}

/// Waits until there are new orders, or until `pause` is over.
pub(crate) async fn rest(changes: &mut watch::Receiver<u64>, pause: Duration) {
    // Whether there is a change or a timeout makes no difference.
    let _ = tokio::time::timeout(pause, changes.changed()).await;
}

/// Renews the record. See [`super::record`] for the rules.
struct RecordLoop {
    tools: Tools,
    changes: watch::Receiver<u64>,
    renewal: Option<Renewal>,
    /// A session that etcd did not know. `/leader` is not written again before there is a new one.
    dead_session: LeaseId,
    /// The last attempt was refused although the record is ours, so the next one does not write `/leader`.
    leader_moved: bool,
    /// How many attempts in a row had no answer.
    silent: usize,
}

impl RecordLoop {
    fn new(tools: Tools) -> Self {
        let changes = tools.shared.changes();
        Self {
            tools,
            changes,
            renewal: None,
            dead_session: LeaseId(0),
            leader_moved: false,
            silent: 0,
        }
    }

    async fn run(mut self) {
        loop {
            let pause = self.step().await;
            if !pause.is_zero() {
                rest(&mut self.changes, pause).await;
            }
        }
    }

    /// The terms of the goal, if they are for the record that we hold.
    fn terms(&mut self) -> Option<Terms> {
        self.changes.mark_unchanged();
        let mut orders = self.tools.shared.orders();
        let terms = Terms::of(&orders.goal);
        if let Some((record, held)) = orders.adopted.take() {
            self.renewal = Some(Renewal::adopt(record, held));
        }
        let renewal = self.renewal.as_ref()?;
        terms.filter(|terms| terms.epoch == renewal.epoch())
    }

    /// Makes one attempt to renew the record, if it is due. Returns how long to wait before the next call.
    async fn step(&mut self) -> Duration {
        /// The longest wait. New orders end it earlier.
        const IDLE: Duration = Duration::from_secs(60);
        let Some(terms) = self.terms() else {
            return IDLE;
        };
        let Some(renewal) = self.renewal.as_mut() else {
            return IDLE;
        };
        if !self.tools.shared.progressing(terms.length) {
            return RETRY_PAUSE;
        }
        let now = clock::now();
        let early = now.until(renewal.due(&terms));
        if !early.is_zero() {
            return early;
        }
        let session = LeaseId(self.tools.shared.session.load(Ordering::Acquire));
        let with_leader = session.0 != 0
            && session != self.dead_session
            && !std::mem::take(&mut self.leader_moved);
        let leader = with_leader.then(|| self.tools.view.leader_beside(renewal.owner()));
        let leader = leader.flatten();
        let missing = matches!(leader, Some(Compare::Absent(_)));
        if !missing && renewal.may_check(&terms, now) {
            let request = store::check(&renewal.check().when, &self.tools.keyspace);
            return match self.send(&terms, &request).await {
                Some(Ok(response)) => self.checked(&terms, now, &response).await,
                Some(Err(fault)) => self.unanswered(&fault),
                None => IDLE,
            };
        }
        let (written, txn) = renewal.attempt(&terms, now, leader);
        let request = store::to_etcd(&txn, &self.tools.keyspace, session);
        let Some(sent) = self.send(&terms, &request).await else {
            return IDLE;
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

    /// One attempt. `None` if the goal has changed meanwhile: then we do not learn the outcome, as after a timeout, and
    /// the next attempt finds out.
    async fn send(
        &self,
        terms: &Terms,
        request: &etcd_client::Txn,
    ) -> Option<Result<TxnResponse, Fault>> {
        let url = self.tools.endpoints.current();
        let mut changes = self.tools.shared.changes();
        tokio::select! {
            sent = self.tools.attempt(&url, attempt_limit(terms.length), request) => Some(sent),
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
        self.silent = 0;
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
        if self.silent.is_multiple_of(round) {
            RETRY_PAUSE
        } else {
            Duration::ZERO
        }
    }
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
