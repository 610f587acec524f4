//! Merges watch events and our own committed transactions into one snapshot.

use super::txn::Txn;
use super::view::{Entry, Snapshot};
use crate::ids::{LeaseId, Revision};
use std::collections::VecDeque;

/// How many of this member's committed etcd transactions are kept, to be reapplied if a concurrent
/// read has missed them. A member never has this many in flight.
const OWN_COMMITS_MAX: usize = 32;

/// The cached etcd keys, kept current by a watch. This member's own transactions are applied before
/// the watch delivers them, so that its next decision sees those writes.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    snapshot: Snapshot,
    /// The revision that the watch has reached, not counting our own commits.
    upto: Revision,
    live: bool,
    own: VecDeque<(Txn, LeaseId, Revision)>,
    replacements: u64,
}

impl Watched {
    /// Replaces the snapshot with a full read. `same_world` is false if etcd was replaced or restored; our earlier
    /// commits are then discarded (S23).
    pub fn list(&mut self, snapshot: Snapshot, same_world: bool) {
        self.replacements += u64::from(!same_world && self.upto != Revision::default());
        self.upto = snapshot.revision;
        self.snapshot = snapshot;
        if !same_world {
            self.own.clear();
        }
        // Reapply only our etcd transactions that are newer than the read. An older transaction
        // could undo other members' changes.
        let missed = self.own.iter().filter(|(_, _, at)| *at > self.upto);
        for (txn, session, revision) in missed {
            self.snapshot.apply_own(txn, *session, *revision);
        }
        self.live = true;
    }

    /// Forgets the keys, because another etcd has replaced ours.
    pub fn forget(&mut self) {
        *self = Self {
            replacements: self.replacements + 1,
            ..Self::default()
        };
    }

    /// How often etcd was replaced or restored. If this changes while a transaction is in flight, its result may be from
    /// the previous etcd, and must not be passed to [`Self::own`].
    pub fn replacements(&self) -> u64 {
        self.replacements
    }

    /// Applies a put event. Returns `false` if the snapshot already has this entry.
    pub fn put(&mut self, suffix: &str, entry: &Entry) -> bool {
        self.upto = self.upto.max(entry.modified);
        let news = self.snapshot.entries.get(suffix) != Some(entry);
        if news {
            self.snapshot.apply_put(suffix, entry.clone());
        } else {
            self.snapshot.revision = self.snapshot.revision.max(entry.modified);
        }
        news
    }

    /// Applies a delete event. Returns `false` if the key was absent.
    pub fn delete(&mut self, suffix: &str, at: Revision) -> bool {
        self.upto = self.upto.max(at);
        let news = self.snapshot.entries.contains_key(suffix);
        self.snapshot.apply_delete(suffix, at);
        news
    }

    /// Applies this member's committed etcd transaction to the snapshot, and returns whether the
    /// snapshot has changed. Does nothing if the watch has already passed that revision, because
    /// later changes could be undone.
    pub fn own(&mut self, txn: &Txn, session: LeaseId, revision: Revision) -> bool {
        if txn.then.is_empty() {
            return false;
        }
        if self.own.len() == OWN_COMMITS_MAX {
            self.own.pop_front();
        }
        self.own.push_back((txn.clone(), session, revision));
        let folded = self.live && revision > self.upto;
        if folded {
            self.snapshot.apply_own(txn, session, revision);
        }
        folded
    }

    /// Marks the watch as interrupted, so the snapshot may be outdated. Returns `false` if it already was.
    pub fn gap(&mut self) -> bool {
        std::mem::take(&mut self.live)
    }

    /// Whether the watch is running.
    pub fn is_live(&self) -> bool {
        self.live
    }

    /// The revision that the watch has reached, not counting this member's directly applied
    /// transactions.
    pub fn upto(&self) -> Revision {
        self.upto
    }

    /// The last snapshot, even if the watch is interrupted.
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Whether the watch has delivered every change. The arguments come from a separate read of
    /// etcd at revision `at`: the `newest` revision among the cluster's keys, and the number of
    /// `keys`. Returns `false` if that read is older than the watch.
    pub fn reached(&self, newest: Revision, keys: i64, at: Revision) -> bool {
        let here = i64::try_from(self.snapshot.entries.len()).unwrap_or(i64::MAX);
        self.live && self.upto <= at && newest <= self.upto && keys == here
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dcs::{Key, Op};

    fn world(revision: i64) -> Snapshot {
        Snapshot {
            cluster_id: 1,
            revision: Revision(revision),
            ..Snapshot::default()
        }
    }

    fn status() -> Txn {
        Txn::always(vec![Op::put(Key::Status, "{}")])
    }

    fn entry(value: &str, at: i64) -> Entry {
        Entry {
            value: value.into(),
            lease: LeaseId(0),
            created: Revision(at),
            modified: Revision(at),
        }
    }

    #[test]
    fn our_commit_is_applied_only_to_a_read_that_is_older() {
        let mut watched = Watched::default();
        assert!(!watched.own(&status(), LeaseId(0), Revision(5)));
        assert!(!watched.is_live());
        watched.list(world(4), true);
        assert!(watched.snapshot().entries.contains_key("status"));
        watched.list(world(6), true);
        assert!(watched.snapshot().entries.is_empty());
        watched.list(world(4), false);
        assert!(watched.snapshot().entries.is_empty());
    }

    #[test]
    fn each_replacement_of_etcd_is_counted_once() {
        let mut watched = Watched::default();
        watched.list(world(4), false);
        watched.list(world(5), true);
        assert_eq!(watched.replacements(), 0);
        watched.list(world(2), false);
        assert_eq!(watched.replacements(), 1);
        watched.forget();
        watched.list(world(1), false);
        assert_eq!(watched.replacements(), 2);
    }

    /// The response to a write may arrive after the watch has reported the key's deletion. Applying it would leave the
    /// deleted key in the view forever.
    #[test]
    fn a_late_response_does_not_restore_a_deleted_key() {
        let mut watched = Watched::default();
        watched.list(world(4), true);
        assert!(watched.put("leader", &entry("a", 5)));
        assert!(watched.delete("leader", Revision(6)));
        let put = Txn::always(vec![Op::put(Key::Leader, "a")]);
        assert!(!watched.own(&put, LeaseId(0), Revision(5)));
        assert!(watched.snapshot().entries.is_empty());
    }

    #[test]
    fn own_commits_do_not_advance_the_watch_and_their_events_change_nothing() {
        let mut watched = Watched::default();
        watched.list(world(4), true);
        assert!(watched.own(&status(), LeaseId(0), Revision(6)));
        assert!(!watched.reached(Revision(6), 1, Revision(6)));
        assert!(!watched.put("status", &entry("{}", 6)));
        assert!(watched.reached(Revision(6), 1, Revision(6)));
        assert!(!watched.reached(Revision(6), 2, Revision(6)));
        assert!(watched.gap() && !watched.gap());
        assert!(!watched.reached(Revision(6), 1, Revision(6)));
    }
}
