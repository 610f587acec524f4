//! The keeper is the thread that renews the leases. It has a runtime and connections of its own, so
//! that a lease does not expire because another part of the agent is busy.
//!
//! The HA loop sets *which* leases to hold ([`LeaseGoal`]), and the keeper renews them when due.
//! The keeper renews the leader lease only while the HA loop makes progress, because an agent that
//! hangs must not stay the leader.
//!
//! Three independent loops renew the session (the etcd lease of this process), renew the lease record (the leader's
//! lease as an etcd key) and send heartbeats, so that a lost session does not delay the record, and a slow etcd delays
//! no heartbeat.

use super::EtcdEvent;
use super::LeaseEvent;
use super::heartbeats::{self, Dial, Heartbeats};
use super::outbox::Outbox;
use super::renewals::RecordLoop;
use super::session::SessionLoop;
use super::view::View;
use crate::alarm::Alarm;
use crate::clock;
use etcd_client::{Client, TxnResponse};
use garden_client::etcd::directory::Directory;
use garden_client::etcd::endpoints::Endpoints;
use garden_client::etcd::error::{EtcdError, Fault};
use proto::core::decision::LeaseGoal;
use proto::core::judge::vouching::{Heartbeat, Sight};
use proto::core::seen::HeldRecord;
use proto::dcs::{Keyspace, LeaseRecord};
use proto::ids::{Epoch, LeaseId, MemberName};
use proto::lease::heartbeat::Plan;
use proto::lease::{Facts, PROGRESS_LIMIT_MIN};
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// What the lease renewal thread needs from the guardian (the process that kills PostgreSQL when
/// the lease expires) besides [`OnRenewed`]. The methods run on that thread and must not block.
pub trait Guardian: Send + Sync {
    /// The deadline for killing PostgreSQL that the guardian process has confirmed; `None` if no
    /// deadline is set.
    fn deadline(&self) -> Option<MonoTime>;

    /// Asks the guardian process to move its deadline for killing PostgreSQL to this earlier time.
    fn shorten(&self, deadline: MonoTime);
}

/// Called after each successful lease renewal, with the epoch (the number of the leadership; zero
/// if `/leader` is the leader lock) and the new fencing deadline.
pub type OnRenewed = dyn Fn(Epoch, MonoTime) + Send + Sync;

/// The handle of the keeper, the thread that renews the leases. Its methods never block, and any thread may call them.
pub struct Keeper {
    shared: Arc<Shared>,
}

/// The state shared by the lease renewal thread and its handles.
pub(crate) struct Shared {
    orders: Mutex<Orders>,
    /// Changes whenever the renewal loops should read `orders` again.
    changes: watch::Sender<u64>,
    /// When the HA loop last made progress, as a [`MonoTime`].
    progress: AtomicU64,
    /// Notified when the HA loop makes progress after a stall of [`PROGRESS_LIMIT_MIN`].
    pub(crate) resumed: Notify,
    /// The id of this agent's etcd lease, or zero if there is none.
    session: AtomicI64,
    /// The members that refuse our heartbeats, each with its answer.
    refusals: Mutex<BTreeMap<MemberName, String>>,
}

struct Orders {
    goal: LeaseGoal,
    fencing: Duration,
    adopted: Option<(LeaseRecord, HeldRecord)>,
    on_renewed: Option<Arc<OnRenewed>>,
    guardian: Option<Arc<dyn Guardian>>,
    dial: Option<Arc<Dial>>,
}

impl Keeper {
    /// Starts the lease renewal thread, which first requests an etcd lease of length `ttl`. `cancel` stops the thread.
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
                let heartbeats = Heartbeats::new(Arc::new(tools.clone()));
                tokio::select! {
                    () = cancel.cancelled() => {}
                    () = SessionLoop::new(tools.clone()).run() => {}
                    () = RecordLoop::new(tools.clone(), &heartbeats).run() => {}
                    () = heartbeats.run() => {}
                }
            });
        };
        std::thread::Builder::new()
            .name(String::from("lease-keeper"))
            .spawn(work)
            .map_err(EtcdError::Keeper)?;
        Ok(Self { shared })
    }

    /// Sets which leases to renew. A renewal in progress for the previous goal is abandoned at
    /// once, and cannot extend the fencing deadline any more.
    pub fn set(&self, goal: LeaseGoal) {
        let mut orders = self.shared.orders();
        if orders.goal != goal {
            orders.goal = goal;
            drop(orders);
            self.nudge();
        }
    }

    /// Records that the HA loop is making progress. The loop calls this about once a second.
    /// Without these calls the leader lease is no longer renewed ([`PROGRESS_LIMIT_MIN`]).
    pub fn progress(&self) {
        let now = clock::now();
        let before = MonoTime(self.shared.progress.swap(now.0, Ordering::AcqRel));
        if now.since(before) > PROGRESS_LIMIT_MIN {
            self.shared.resumed.notify_one();
        }
    }

    /// Sets the function that is called after each renewal. It runs on the lease renewal thread and must not block.
    pub fn on_renewed(&self, hook: Box<OnRenewed>) {
        self.shared.orders().on_renewed = Some(Arc::from(hook));
    }

    /// Registers the guardian (the process that kills PostgreSQL at a deadline). `/leader` is moved
    /// to another etcd lease only if that lease expires after the deadline.
    pub fn guarded_by(&self, guardian: Arc<dyn Guardian>) {
        self.shared.orders().guardian = Some(guardian);
    }

    /// Sets how the leader reaches the other members. Until this is set, the leader sends no
    /// heartbeats, and no member can confirm the leader's lease. Connections that are open are
    /// replaced.
    pub fn reach_members(&self, dial: Box<Dial>) {
        self.shared.orders().dial = Some(Arc::from(dial));
        self.nudge();
    }

    /// Gives the renewal thread the leader's lease record (`/record` in etcd). The thread renews it
    /// while the [`LeaseGoal`] names the same epoch (leadership). Either the HA loop has just
    /// written the record, or the agent held it before a restart.
    pub fn adopt_record(&self, record: LeaseRecord, held: HeldRecord) {
        self.shared.orders().adopted = Some((record, held));
        self.nudge();
    }

    /// The id of this agent's etcd lease, or zero if there is none.
    pub fn session_id(&self) -> LeaseId {
        self.shared.session()
    }

    /// The state of the lease renewal thread, for other parts of this module to read.
    pub(crate) fn shared(&self) -> Arc<Shared> {
        self.shared.clone()
    }

    /// Sets how long this host may need to kill PostgreSQL. Deadlines allow for that while `/leader` is the lock.
    pub(crate) fn set_fencing_time(&self, fencing: Duration) {
        self.shared.orders().fencing = fencing;
    }

    /// Makes the renewal thread check this agent's etcd lease at once.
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
                fencing: Duration::ZERO,
                adopted: None,
                on_renewed: None,
                guardian: None,
                dial: None,
            }),
            changes: watch::Sender::new(0),
            progress: AtomicU64::new(clock::now().0),
            resumed: Notify::new(),
            session: AtomicI64::new(0),
            refusals: Mutex::default(),
        }
    }

    fn orders(&self) -> MutexGuard<'_, Orders> {
        self.orders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn nudge(&self) {
        self.changes
            .send_modify(|count| *count = count.wrapping_add(1));
    }

    pub(crate) fn goal(&self) -> LeaseGoal {
        self.orders().goal.clone()
    }

    /// Returns which leases to renew, and any lease record (`/record` in etcd) that the HA loop has
    /// handed over since the last call.
    pub(crate) fn take_orders(&self) -> (LeaseGoal, Option<(LeaseRecord, HeldRecord)>) {
        let mut orders = self.orders();
        (orders.goal.clone(), orders.adopted.take())
    }

    pub(crate) fn refusals(&self) -> MutexGuard<'_, BTreeMap<MemberName, String>> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn guardian(&self) -> Option<Arc<dyn Guardian>> {
        self.orders().guardian.clone()
    }

    pub(crate) fn session(&self) -> LeaseId {
        LeaseId(self.session.load(Ordering::Acquire))
    }

    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(crate) fn set_session(&self, id: LeaseId) {
        self.session.store(id.0, Ordering::Release);
    }

    fn progress(&self) -> MonoTime {
        MonoTime(self.progress.load(Ordering::Acquire))
    }

    /// Calls the `on_renewed` hook, if the deadline is in the future and the predicate `goal` accepts the current goal.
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

/// What the two renewal loops, for the etcd lease and for the leader's lease record, both need.
#[derive(Clone)]
pub(crate) struct Tools {
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) keyspace: Keyspace,
    pub(crate) view: Arc<View>,
    pub(crate) outbox: Outbox,
}

impl heartbeats::Leader for Tools {
    fn dial(&self) -> Option<Arc<Dial>> {
        self.shared.orders().dial.clone()
    }

    fn api_url(&self, member: &MemberName) -> Option<String> {
        self.view.api_url(member)
    }

    fn heartbeat(&self, plan: &Plan, question: Option<(u64, Sight)>) -> Option<Heartbeat> {
        let times = (clock::now(), self.shared.progress());
        plan.heartbeat(
            self.keyspace.prefix(),
            times,
            &mut self.view.lock(),
            question,
        )
    }

    fn refused(&self, member: &MemberName, why: Option<String>) -> Option<String> {
        match why {
            Some(why) => self.shared.refusals().insert(member.clone(), why),
            None => self.shared.refusals().remove(member),
        }
    }
}

impl Tools {
    /// Calls `step` with the current inputs of a renewal state machine, such as the guardian's deadline.
    pub(crate) fn with_facts<T>(&self, goal: &LeaseGoal, step: impl FnOnce(&Facts) -> T) -> T {
        let guardian = self.shared.guardian().and_then(|it| it.deadline());
        let fencing = self.shared.orders().fencing;
        step(&Facts {
            fencing,
            now: clock::now(),
            goal,
            progress: self.shared.progress(),
            watch: &self.view.lock(),
            guardian,
        })
    }

    /// Sends an event to the HA loop.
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

/// Waits until `changes` reports a new request to the renewal thread, or until `pause` is over.
pub(crate) async fn rest(changes: &mut watch::Receiver<u64>, alarm: &mut Alarm, pause: Duration) {
    tokio::select! {
        () = alarm.sleep(pause) => {}
        _ = changes.changed() => {}
    }
}
