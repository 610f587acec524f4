//! Shares the state of the etcd watch ([`Watch`]) between threads, and reports its results to the
//! HA loop.

use super::heartbeats::Receiver;
use super::outbox::Outbox;
use super::{EtcdEvent, LeaseEvent};
use crate::clock;
use proto::core::judge::vouching::{Answer, Heartbeat, Sight};
use proto::dcs::{ClusterView, Entry, Snapshot, Txn};
use proto::ids::{LeaseId, MemberName, Revision};
use proto::lease::heartbeat::Listener;
use proto::lease::reading::Reading;
use proto::lease::watch::Watch;
use proto::time::MonoTime;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// One event of the watch.
pub(crate) enum Change {
    /// Path below the prefix, and its new entry.
    Put(String, Entry),
    /// Path below the prefix, and the revision of its deletion.
    Delete(String, Revision),
}

/// The local copy of the cluster's etcd keys, shared by the watch, lease renewal and all commits. Events are sent while
/// it is locked, so that an older snapshot never follows a newer one.
pub(crate) struct View {
    outbox: Outbox,
    /// The prefix of the cluster's keys.
    cluster: String,
    watch: Mutex<Watch>,
    /// Notified when the watch's next check becomes due earlier.
    pub(crate) sooner: Notify,
}

impl View {
    /// Creates an empty copy of the etcd keys with the prefix `cluster`.
    pub(crate) fn new(outbox: Outbox, cluster: &str) -> Self {
        Self {
            outbox,
            cluster: cluster.to_owned(),
            watch: Mutex::default(),
            sooner: Notify::new(),
        }
    }

    /// Locks the state. Hold the lock only briefly: every lease renewal needs it.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Watch> {
        self.watch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `judge` on the watch state. If the result confirms that the watched keys are up to
    /// date, notifies the HA loop.
    fn evidence(&self, judge: impl FnOnce(&mut Watch, MonoTime) -> bool) {
        let mut watch = self.lock();
        let before = watch.next_check();
        if judge(&mut watch, clock::now()) {
            self.outbox.send(EtcdEvent::Alive);
        }
        if watch.next_check() < before {
            self.sooner.notify_one();
        }
    }

    /// Records what this leader read from etcd when it checked its lease; `None` if the check
    /// failed.
    pub(crate) fn checked(&self, reading: Option<Reading>) {
        self.evidence(|watch, now| watch.heard(reading, now));
    }

    /// Records that the leader saw the same etcd keys as this member at `at` ([`Watch::agreed`]).
    pub(crate) fn agreed(&self, sight: Sight, at: MonoTime) {
        self.evidence(|watch, now| watch.agreed(sight, at, now));
    }

    /// Where this member's REST API is.
    pub(crate) fn api_url(&self, member: &MemberName) -> Option<String> {
        let view = ClusterView::read(self.lock().keys.snapshot());
        view.member(member)?.api_url.clone()
    }

    fn announce(&self, watch: &Watch) {
        let snapshot = Arc::new(watch.keys.snapshot().clone());
        self.outbox.send(EtcdEvent::Snapshot(snapshot));
    }

    /// Stores the full read of the keys with which a new watch begins ([`Watch::listed`]).
    pub(crate) fn list(&self, snapshot: Snapshot, same_world: bool) {
        let mut watch = self.lock();
        watch.listed(snapshot, same_world, clock::now(), fastrand::u64(..));
        self.announce(&watch);
    }

    /// Applies one message of the watch.
    pub(crate) fn changes(&self, changes: Vec<Change>) {
        let mut watch = self.lock();
        let mut news = false;
        for change in changes {
            news |= match change {
                Change::Put(suffix, entry) => watch.keys.put(&suffix, &entry),
                Change::Delete(suffix, at) => watch.keys.delete(&suffix, at),
            };
        }
        if news {
            self.announce(&watch);
        }
    }

    /// Applies this agent's own commit without waiting for the watch to deliver it ([`proto::dcs::Watched::own`]).
    /// `sent_after` is [`Self::replacements`] from before the request. Returns `false` if etcd was replaced since.
    pub(crate) fn own(
        &self,
        txn: &Txn,
        session: LeaseId,
        revision: Revision,
        sent_after: u64,
    ) -> bool {
        let mut watch = self.lock();
        let is_same_etcd = watch.keys.replacements() == sent_after;
        if is_same_etcd && watch.keys.own(txn, session, revision) {
            self.announce(&watch);
        }
        is_same_etcd
    }

    /// See [`proto::dcs::Watched::replacements`].
    pub(crate) fn replacements(&self) -> u64 {
        self.lock().keys.replacements()
    }

    /// The watch was interrupted. The first call sends [`EtcdEvent::Gap`].
    pub(crate) fn gap(&self) {
        let mut watch = self.lock();
        if watch.keys.gap() {
            self.outbox.send(EtcdEvent::Gap);
        }
    }

    /// The snapshot, including our own commits; `None` while the watch is interrupted.
    pub(crate) fn current(&self) -> Option<Arc<Snapshot>> {
        let keys = &self.lock().keys;
        keys.is_live().then(|| Arc::new(keys.snapshot().clone()))
    }
}

impl Receiver for View {
    fn receive(
        &self,
        listener: &mut Listener,
        me: &MemberName,
        heartbeat: &Heartbeat,
    ) -> Option<Option<Answer>> {
        let mut received = None;
        self.evidence(|watch, now| {
            received = listener.receive(heartbeat, (me, &self.cluster), watch, now);
            received.as_ref().is_some_and(|received| received.confirms)
        });
        let received = received?;
        let event = LeaseEvent::Heartbeat(heartbeat.leader.clone(), Some(received.seen));
        self.outbox.send(EtcdEvent::Lease(event));
        Some(received.answer)
    }

    fn closed(&self, leader: &MemberName) {
        let event = LeaseEvent::Heartbeat(leader.clone(), None);
        self.outbox.send(EtcdEvent::Lease(event));
    }
}
