//! Passes the deadlines of the leader lease to the guardian (the process that kills PostgreSQL when
//! the lease expires), from the HA loop ([`Holder`]) and the renewal thread.

use super::Member;
use crate::guardian::{Armed, GuardianClient, Hello};
use crate::lease::Etcd;
use crate::lease::keeper::Guardian;
use proto::config::ClusterConfig;
use proto::ids::Epoch;
use proto::lease::holder::{self, Holder, Order};
use proto::time::MonoTime;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// Lets the lease renewal thread extend the fencing deadline directly in the guardian process, so
/// that a busy HA loop cannot delay the extension.
pub(super) struct Deadlines {
    guardian: GuardianClient,
    cluster: watch::Receiver<Arc<ClusterConfig>>,
    /// The epoch (leadership term) for which the HA loop last gave the guardian process a deadline
    /// for killing PostgreSQL.
    epoch: AtomicU64,
}

impl Deadlines {
    /// Makes each later lease renewal extend the deadline at which the guardian process kills
    /// PostgreSQL.
    pub fn connect(
        etcd: &Etcd,
        guardian: &GuardianClient,
        cluster: watch::Receiver<Arc<ClusterConfig>>,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            guardian: guardian.clone(),
            cluster,
            epoch: AtomicU64::new(guardian.armed().map_or(0, |armed| armed.epoch.0)),
        });
        let renewed = Arc::clone(&this);
        let keeper = etcd.keeper();
        keeper.on_renewed(Box::new(move |epoch, at| renewed.extend(epoch, at)));
        keeper.guarded_by(this.clone());
        this
    }

    /// Records that the HA loop has given the guardian process a deadline for killing PostgreSQL in
    /// this epoch (leadership term).
    pub fn armed(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }

    fn extend(&self, epoch: Epoch, deadline: MonoTime) {
        // With `/leader` as the leader lock, renewals report zero as the epoch,
        // so use the epoch from the HA loop.
        let epoch = match epoch {
            Epoch(0) => Epoch(self.epoch.load(Ordering::Acquire)),
            known => known,
        };
        let paused = self.cluster.borrow().pause;
        let earned = Armed { epoch, deadline };
        if holder::extension(self.guardian.armed(), earned, paused).is_some()
            && let Err(err) = self.guardian.extend(epoch, deadline)
        {
            tracing::warn!("could not send the renewed lease deadline to the guardian: {err}");
        }
    }
}

impl Guardian for Deadlines {
    fn deadline(&self) -> Option<MonoTime> {
        self.guardian.armed().map(|armed| armed.deadline)
    }

    fn shorten(&self, deadline: MonoTime) {
        if let Some(armed) = self.guardian.armed()
            && let Err(err) = self.guardian.extend(armed.epoch, deadline)
        {
            // The renewal thread repeats the request until the guardian confirms it.
            tracing::debug!("could not give the guardian the shorter deadline: {err}");
        }
    }
}

impl Member {
    /// Restores the state that the agent stored in its guardian process before the agent was
    /// restarted.
    pub(super) fn inherit(&mut self, hello: Hello) {
        let kept = hello.kept.map(|kept| kept.blob).unwrap_or_default();
        self.holder = Holder::inherit(&mut self.observation, hello.session, hello.armed, &kept);
    }

    /// Carries out the requests of the [`Holder`], which tracks this member's leader lease.
    pub(super) fn lease_as_ordered(&self, orders: Vec<Order>) {
        for order in orders {
            match order {
                Order::Renew(record, held) => self.etcd.keeper().adopt_record(record, held),
                Order::Keep(blob) => {
                    let session = self.observation.guardian.session.clone();
                    if let Err(err) = self.guardian.keep(session, blob) {
                        tracing::warn!(
                            "could not update the lease that the guardian keeps for a restart of the agent: {err}"
                        );
                    }
                }
            }
        }
    }
}
