//! What S3 and S23 guarantee after etcd was restored from a snapshot.

use super::super::etcd::Store;
use super::super::world::World;
use crate::clock::SEC;
use crate::network::{ETCD, Plane};
use proto::dcs::{LeaseRecord, RecordState};

impl World {
    /// etcd is about to be restored. Members notice that by comparing it with the state that they last saw, so the
    /// guarantees hold if the cluster uses the lease record both in the snapshot and now, and a member that
    /// remembers the last state responds (`docs/explanation/guarantees.md`).
    pub fn etcd_goes_back(&mut self, snapshot: &Store) {
        let native = |store: &Store| {
            let record = store.get("record").and_then(|e| self.reader.record(e));
            record.is_some_and(|record| record.state != RecordState::Compatible)
        };
        let last = (self.record().map(|r| r.epoch), self.sync_key().modified);
        if !native(snapshot) || !native(&self.store) {
            self.past_is_forgotten();
        } else {
            self.trace.reach("restore-noticed");
        }
        let stored = |n: &usize| {
            self.nodes[*n]
                .disk
                .remembered
                .as_ref()
                .is_some_and(|known| {
                    (known.record.as_ref().map(|r| r.epoch), known.sync.modified) == last
                })
        };
        // If etcd still has the state of an earlier restore, the last state is the one before that.
        if !self.has_restored_record() {
            self.checks.informed = (0..self.nodes.len()).filter(stored).collect();
        }
        let lease = |store: &Store| Some(self.reader.record(store.get("record")?)?.l_ms);
        let (restored, actual) = (lease(snapshot), lease(&self.store));
        let is_unaware = |n: &usize| {
            let (node, known) = (&self.nodes[*n], self.nodes[*n].disk.remembered.as_ref());
            let remembered = known.and_then(|known| Some(known.record.as_ref()?.l_ms));
            node.agent.is_none() && remembered <= restored && restored < actual
        };
        self.checks.unaware_of_lease = (0..self.nodes.len()).filter(is_unaware).collect();
        self.checks.restored = true;
        self.checks.restored_after = self.checks.highest_epoch;
    }

    /// Whether `/record` is from a snapshot, and older than the last leadership.
    pub fn has_restored_record(&self) -> bool {
        let is_older = |record: LeaseRecord| record.epoch.0 < self.checks.highest_epoch;
        self.checks.restored && self.record().is_some_and(is_older)
    }

    pub(super) fn remembers_an_epoch(&self, n: usize) -> bool {
        let known = self.nodes[n]
            .agent
            .as_ref()
            .and_then(|agent| agent.o.remembered.as_ref());
        known.is_some_and(|known| known.epoch.0 > 0)
    }

    /// Whether `m` remembers the cluster, and `n` has had the time to ask it.
    fn can_tell(&self, m: usize, n: usize) -> bool {
        let reached =
            self.net.both(Plane::Agent, n, m) && self.answers_rest(m) && self.nodes[m].stalled == 0;
        let known = self.nodes[n]
            .disk
            .remembered
            .as_ref()
            .is_some_and(|known| known.address(&self.names[m]).is_some());
        self.remembers_an_epoch(m)
            && (m == n || (known && reached && self.now > self.checks.changed_at + 5 * SEC))
    }

    /// A restore goes unnoticed only if no member that remembers the later state responds.
    pub(super) fn claimed_a_restored_record(&mut self, n: usize) {
        self.checks.lease_broken |= self.checks.unaware_of_lease.contains(&n);
        let tells = |m: &usize| self.can_tell(*m, n) && self.net.both(Plane::Etcd, *m, ETCD);
        if self.checks.restored && !self.checks.informed.iter().any(tells) {
            self.past_is_forgotten();
        }
    }

    /// A former leader that takes the lock in an emptied etcd learns of later leaders only from members that respond
    /// (`docs/explanation/guarantees.md`).
    pub fn took_leader_key(&mut self, n: usize) {
        if !self.checks.wiped || self.store.get("initialize").is_some() {
            return;
        }
        let timeline = |m: usize| self.branches[self.nodes[m].disk.branch].tli;
        let later: Vec<usize> = (0..self.nodes.len())
            .filter(|m| timeline(*m) > timeline(n))
            .collect();
        if !later.is_empty() && !later.iter().any(|m| self.can_tell(*m, n)) {
            self.commits.iter_mut().for_each(|c| c.strict = false);
        }
    }

    /// Records that a member mistakes the restored contents of etcd for the current state.
    pub fn past_is_forgotten(&mut self) {
        self.checks.forgotten = true;
        self.checks.lease_broken = true;
        self.commits.iter_mut().for_each(|c| c.strict = false);
    }
}
