//! The watched snapshot ([`Watched`]): the watch and our own commits change it, and others read it.

use super::EtcdEvent;
use super::outage::Outage;
use super::outbox::Outbox;
use super::reading::Reading;
use super::store::Milestone;
use crate::clock;
use proto::core::judge::transactions;
use proto::core::judge::vouching::Sight;
use proto::dcs::{
    ClusterView, Compare, Entry, Key, RecordEntry, RecordState, Snapshot, Txn, Watched,
};
use proto::ids::{LeaseId, MemberName, Revision};
use proto::time::MonoTime;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// One event of the watch.
pub(crate) enum Change {
    /// Path below the prefix, and its new entry.
    Put(String, Entry),
    /// Path below the prefix, and the revision of its deletion.
    Delete(String, Revision),
}

/// Shared by the watch, the keeper and everything that commits. Events are sent while it is locked, so that an older
/// snapshot never follows a newer one.
pub(crate) struct View {
    outbox: Outbox,
    inner: Mutex<Watched>,
    /// What our own keeper has read last.
    own: watch::Sender<Option<Reading>>,
    /// What the leader has read last, whoever that is.
    leaders: watch::Sender<Option<Reading>>,
    /// When etcd last answered a keepalive of our session, as a [`MonoTime`].
    kept_alive: AtomicU64,
    /// The watch's own last check has failed or found it behind, so only another one can confirm it.
    doubted: AtomicBool,
    outage: Mutex<Outage>,
}

impl View {
    /// An empty view.
    pub(crate) fn new(outbox: Outbox) -> Self {
        Self {
            outbox,
            inner: Mutex::default(),
            own: watch::Sender::new(None),
            leaders: watch::Sender::new(None),
            kept_alive: AtomicU64::new(0),
            doubted: AtomicBool::new(false),
            outage: Mutex::default(),
        }
    }

    /// Notes that etcd has answered a keepalive just now.
    pub(crate) fn kept_alive(&self) {
        self.kept_alive.store(clock::now().0, Ordering::Relaxed);
    }

    /// When it did so last.
    pub(crate) fn kept_alive_at(&self) -> MonoTime {
        MonoTime(self.kept_alive.load(Ordering::Relaxed))
    }

    /// Notes what a check of our own lease has read; `None` if it has failed.
    pub(crate) fn checked(&self, reading: Option<Reading>) {
        self.own.send_replace(reading);
        self.heard(reading);
    }

    /// See [`super::Etcd::reading`].
    pub(crate) fn own_reading(&self) -> Option<Reading> {
        *self.own.borrow()
    }

    /// See [`super::Etcd::heard`].
    pub(crate) fn heard(&self, reading: Option<Reading>) {
        self.leaders.send_if_modified(|known| {
            let news = match (&reading, &known) {
                (Some(reading), Some(known)) => reading.is_after(known),
                _ => reading != *known,
            };
            if news {
                *known = reading;
            }
            news
        });
    }

    /// What we see, in short; `None` while the watch is interrupted.
    pub(crate) fn sight(&self) -> Option<Sight> {
        Sight::of(&self.lock())
    }

    /// Notes that the leader, which checks its watch, saw the same as we at this moment. That confirms the view like a
    /// reading. The watch is not woken for it, and finds it when its next check is due.
    pub(crate) fn agreed(&self, sight: Sight, at: MonoTime) {
        let inner = self.lock();
        let Sight { newest, keys, .. } = sight;
        let reading = Reading {
            cluster_id: sight.cluster_id,
            revision: inner.upto(),
            milestone: Milestone { newest, keys },
            sent_at: at,
        };
        let doubted = self.doubted.load(Ordering::Relaxed);
        if doubted || !inner.is_live() || !reading.is_fresh(clock::now()) {
            return;
        }
        self.outbox.send(EtcdEvent::Alive);
        // Whoever looks at a reading may want the snapshot, too, so the two are never locked together here.
        drop(inner);
        self.leaders.send_if_modified(|known| {
            *known = Some(reading);
            false
        });
    }

    /// Notes whether the leader has etcd, according to a heartbeat that we have just sent or received.
    pub(crate) fn heartbeat(&self, has_etcd: bool) {
        self.outage().heard(has_etcd, clock::now());
    }

    /// See [`Outage::lasts`].
    pub(crate) fn leader_lacks_etcd(&self) -> bool {
        self.outage().lasts(clock::now())
    }

    fn outage(&self) -> MutexGuard<'_, Outage> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes whether the watch's own last check leaves a doubt.
    pub(crate) fn doubt(&self, doubted: bool) {
        self.doubted.store(doubted, Ordering::Relaxed);
    }

    /// Where this member's REST API is.
    pub(crate) fn api_url(&self, member: &MemberName) -> Option<String> {
        let view = ClusterView::read(self.lock().snapshot());
        view.member(member)?.api_url.clone()
    }

    /// Whether the leader has read etcd within this time.
    pub(crate) fn has_readings(&self, within: Duration) -> bool {
        let recent = |reading: Reading| clock::now().since(reading.sent_at) < within;
        self.leaders.borrow().is_some_and(recent)
    }

    /// The leader's readings from now on.
    pub(crate) fn readings(&self) -> watch::Receiver<Option<Reading>> {
        self.leaders.subscribe()
    }

    fn lock(&self) -> MutexGuard<'_, Watched> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn announce(&self, inner: &Watched) {
        self.outbox
            .send(EtcdEvent::Snapshot(Arc::new(inner.snapshot().clone())));
    }

    /// See [`Watched::list`].
    pub(crate) fn list(&self, snapshot: Snapshot, same_world: bool) {
        let mut inner = self.lock();
        inner.list(snapshot, same_world);
        self.announce(&inner);
    }

    /// Applies one message of the watch.
    pub(crate) fn changes(&self, changes: Vec<Change>) {
        let mut inner = self.lock();
        let mut news = false;
        for change in changes {
            news |= match change {
                Change::Put(suffix, entry) => inner.put(&suffix, &entry),
                Change::Delete(suffix, at) => inner.delete(&suffix, at),
            };
        }
        if news {
            self.announce(&inner);
        }
    }

    /// See [`Watched::own`].
    pub(crate) fn own(&self, txn: &Txn, session: LeaseId, revision: Revision) {
        let mut inner = self.lock();
        if inner.own(txn, session, revision) {
            self.announce(&inner);
        }
    }

    /// See [`transactions::leader_beside_record`]. If the view is out of date, etcd refuses one attempt.
    pub(crate) fn leader_beside(&self, owner: &MemberName) -> Option<Compare> {
        let inner = self.lock();
        let leader = inner.snapshot().entries.get(&Key::Leader.to_string());
        transactions::leader_beside_record(leader.map(|entry| entry.value.as_str()), owner)
    }

    /// Whether the record is the lock of this cluster, according to the last snapshot that the member loop got.
    pub(crate) fn has_record_in_force(&self) -> bool {
        let inner = self.lock();
        let entry = inner.snapshot().entries.get(&Key::Record.to_string());
        entry
            .and_then(|entry| RecordEntry::parse(&entry.value, entry.modified).ok())
            .is_some_and(|entry| entry.record.state == RecordState::Held)
    }

    /// The watch was interrupted. The first call sends [`EtcdEvent::Gap`].
    pub(crate) fn gap(&self) {
        let mut inner = self.lock();
        if inner.gap() {
            self.outbox.send(EtcdEvent::Gap);
        }
    }

    /// Whether the watch has come as far as the milestone, which was read when etcd was at revision `at`.
    pub(crate) fn reached(&self, milestone: Milestone, at: Revision) -> bool {
        self.lock().reached(milestone.newest, milestone.keys, at)
    }

    /// Another etcd cluster takes the place of the one that was watched.
    pub(crate) fn forget(&self) {
        self.gap();
        *self.lock() = Watched::default();
    }

    /// The revision up to which the watch has come.
    pub(crate) fn watched(&self) -> Revision {
        self.lock().upto()
    }

    /// The snapshot, including our own commits; `None` while the watch is interrupted.
    pub(crate) fn current(&self) -> Option<Arc<Snapshot>> {
        let inner = self.lock();
        inner.is_live().then(|| Arc::new(inner.snapshot().clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::thread;

    /// The leader's keeper and its watch run on two threads. If each waits for the other, the primary is stopped.
    #[test]
    fn the_keeper_does_not_lock_the_snapshot_while_it_waits_for_the_watch() {
        let (outbox, mut events) = Outbox::channel();
        let view = Arc::new(View::new(outbox));
        view.list(Snapshot::default(), true);
        let sight = Sight {
            cluster_id: 1,
            record: Revision(1),
            newest: Revision(1),
            keys: 1,
        };
        let readings = view.readings();
        let _looking = readings.borrow();
        let keeper = view.clone();
        // Dated ahead, so that it is fresh however late the thread runs.
        thread::spawn(move || keeper.agreed(sight, clock::now() + Duration::from_secs(60)));
        while !matches!(events.blocking_recv(), Some(EtcdEvent::Alive)) {}
        let (sender, got) = mpsc::channel();
        thread::spawn(move || sender.send(view.watched()));
        assert!(got.recv_timeout(Duration::from_secs(10)).is_ok());
    }
}
