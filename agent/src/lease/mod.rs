//! The I/O around the leader lease: the watch on etcd, renewals, and requests to other members.
//!
//! ```text
//!                    ┌──────────── Etcd (cheap clone) ───────────┐
//!     HA loop   ───▶ │ commit(Txn)   watched()   client()        │
//!        ▲           └──────┬────────────────────────┬───────────┘
//!        │                  │ own commits            │ keeper(): goals, progress
//!   EtcdEvent               ▼                        ▼
//!        ├─────────────── view ◀── watch          keeper thread: session, /leader, record
//!        └─────────────────────────────────────────┘
//! ```
//!
//! | files | job |
//! |---|---|
//! | `watch`, `check`, `view` | an up-to-date copy of the cluster's keys |
//! | [`keeper`], `session`, `renewals` | renewing the leases |
//! | `outbox` | events for the HA loop |
//! | `compact` | compaction of a nearly full etcd |
//! | [`heartbeats`], [`peers`] | requests to the other members |
//!
//! [`proto::lease`] decides when a lease is extended and what proves that the cached keys are
//! current; this module chooses the etcd server. It never blocks the keeper (the lease renewal
//! thread), and never repeats a transaction of the HA loop whose outcome is unknown.

mod check;
mod compact;
pub mod heartbeats;
pub mod keeper;
mod outbox;
pub mod peers;
mod renewals;
pub mod requests;
mod session;
mod view;
mod watch;

use garden_client::etcd::{EtcdClient, EtcdError};
pub use keeper::Keeper;

use compact::Compactor;
use garden_client::http::Stream;
use garden_config::EtcdConfig;
use outbox::Outbox;
use proto::config::Timing;
use proto::core::seen::{HeartbeatSeen, HeldRecord, Session};
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Keyspace, Snapshot, Txn};
use proto::ids::{Epoch, LeaseId, MemberName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use view::View;
use watch::Watcher;

/// The list of etcd's servers is read again after this multiple of `ttl`.
const REFRESH_TTLS: u32 = 10;

/// What the etcd watch and the lease renewal thread report to the HA loop.
#[derive(Clone, Debug)]
pub enum EtcdEvent {
    /// All keys of the cluster, after a read, a change, or a commit of our own. The first snapshot
    /// after a [`Self::Gap`] comes from a linearizable read. Later snapshots may be out of date if
    /// this process was suspended for a while; [`Self::Alive`] confirms that they are current.
    Snapshot(Arc<Snapshot>),
    /// The watch was interrupted. The last snapshot may be out of date until the next [`Self::Snapshot`].
    Gap,
    /// The last snapshot was up to date at most a second ago. The evidence is either a linearizable
    /// read by this member, or that the leader and other members see
    /// the same keys. Sent every 0.4 to 1.8 s.
    Alive,
    /// Like [`Self::Alive`], but the confirming read took this long, which is more than a second.
    Slow(Duration),
    /// No etcd endpoint responds; the text is the reason. Repeated during the outage.
    Unreachable(String),
    /// The endpoints belong to another etcd cluster (S23). If both ids are equal, it is the same
    /// cluster, restored from a backup, with a lower revision than before. The next snapshot shows
    /// the keys of the etcd that responds now.
    OtherCluster {
        /// The id of the previous etcd cluster.
        was: u64,
        /// The id of the etcd cluster that responds now.
        is: u64,
    },
    /// An event from the lease renewal thread.
    Lease(LeaseEvent),
}

/// What the lease renewal thread reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// This agent's etcd lease was granted or kept alive.
    Session(Session),
    /// This etcd lease of the agent no longer exists. The renewal thread requests a new one.
    SessionLost(LeaseId),
    /// The lease record (the leader's lease as an etcd key) was renewed.
    Record(HeldRecord),
    /// The leader's lease record in etcd belongs to another member or was deleted, so this member is not the leader any
    /// more.
    RecordLost {
        /// The epoch in which this member was the leader.
        epoch: Epoch,
        /// A description of what etcd contains instead of this member's lease record.
        why: String,
    },
    /// This member should hold `/leader`, but the key is not on our etcd lease. Repeated while that lasts.
    Refused(String),
    /// A heartbeat has arrived from the named leader; `None` if its connection has closed.
    Heartbeat(MemberName, Option<HeartbeatSeen>),
}

/// A connection to etcd. Clones share it. The watch and the lease renewals stop when the last clone is dropped.
#[derive(Clone)]
pub struct Etcd {
    inner: Arc<Inner>,
}

struct Inner {
    client: EtcdClient,
    view: Arc<View>,
    keeper: Keeper,
    _cancel: DropGuard,
}

impl Etcd {
    /// Starts the watch on the caller's runtime, and the lease renewal thread, which first requests
    /// an etcd lease of length `timing.ttl()`. Returns at once; later events report whether etcd
    /// responds.
    ///
    /// # Errors
    /// Settings that cannot work, such as a missing endpoint or a file that cannot be read.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn connect(
        config: &EtcdConfig,
        keyspace: Keyspace,
        timing: Timing,
    ) -> Result<(Self, mpsc::Receiver<EtcdEvent>), EtcdError> {
        let (outbox, events) = Outbox::channel();
        let cancel = CancellationToken::new();
        let client = EtcdClient::open(config, keyspace.clone())?;
        let view = Arc::new(View::new(outbox.clone(), keyspace.prefix()));
        let endpoints = client.endpoints().clone();
        let keeper = Keeper::start(
            endpoints.directory.clone(),
            keyspace.clone(),
            timing.ttl(),
            view.clone(),
            outbox.clone(),
            cancel.clone(),
        )?;
        let watcher = Watcher {
            endpoints: endpoints.clone(),
            keyspace: keyspace.clone(),
            view: view.clone(),
            outbox: outbox.clone(),
            refresh_every: timing.ttl() * REFRESH_TTLS,
        };
        tokio::spawn(watcher.run(cancel.clone()));
        if config.compact {
            let compactor = Compactor::new(endpoints.clone(), keeper.shared());
            tokio::spawn(compactor.run(cancel.clone()));
        }
        let _cancel = cancel.drop_guard();
        Ok((
            Self {
                inner: Arc::new(Inner {
                    client,
                    view,
                    keeper,
                    _cancel,
                }),
            },
            events,
        ))
    }

    /// Sends a transaction once and waits up to `limit` for the outcome. If it was committed, the watched snapshot
    /// contains it when this returns.
    ///
    /// After [`TxnOutcome::Unknown`] the transaction may have been committed, unless the text
    /// begins with "not sent".
    pub async fn commit(&self, txn: &Txn, limit: Duration) -> TxnOutcome {
        let Inner {
            client,
            view,
            keeper,
            ..
        } = &*self.inner;
        let (session, sent_after) = (keeper.session_id(), view.replacements());
        let outcome = client.commit_in(txn, session, limit).await;
        match &outcome {
            TxnOutcome::Committed(revision) => {
                if !view.own(txn, session, *revision, sent_after) {
                    return TxnOutcome::Unknown(String::from("etcd was replaced meanwhile"));
                }
            }
            TxnOutcome::LeaseGone => keeper.nudge(),
            TxnOutcome::Refused | TxnOutcome::Unknown(_) => {}
        }
        outcome
    }

    /// The watched snapshot, including our own commits; `None` while the watch is interrupted.
    pub fn watched(&self) -> Option<Arc<Snapshot>> {
        self.inner.view.current()
    }

    /// The keys as they were last watched, however long ago.
    pub fn last_watched(&self) -> Snapshot {
        self.inner.view.lock().keys.snapshot().clone()
    }

    /// Receives the leader's heartbeats and responds as `me`, until the connection closes or times out. Cancel-safe.
    pub async fn listen(&self, me: &MemberName, stream: Box<dyn Stream>) {
        crate::lease::heartbeats::listen(stream, me, &*self.inner.view).await;
    }

    /// The client, for requests that need neither the watch nor this agent's etcd lease.
    pub fn client(&self) -> &EtcdClient {
        &self.inner.client
    }

    /// The handle of the lease renewal thread.
    pub fn keeper(&self) -> &Keeper {
        &self.inner.keeper
    }

    /// The members that refused our heartbeats at the last attempt, each with its response.
    pub fn refusing_members(&self) -> BTreeMap<MemberName, String> {
        self.keeper().shared().refusals().clone()
    }
}
