//! Invariants that are checked at every commit to etcd.

use super::super::mutation::Mutation;
use super::super::postgres::Run;
use super::super::world::World;
use crate::trace::Tag;
use proto::core::seen::ControlState;
use proto::dcs::txn::{Compare, Op, Txn};
use proto::dcs::{Entry, Key, LeaseRecord, RecordState};

impl World {
    pub fn record(&self) -> Option<LeaseRecord> {
        self.reader.record(self.store.get("record")?)
    }

    /// Checks one commit to etcd.
    pub fn committed(&mut self, by: Option<usize>, txn: &Txn, before: Option<&Entry>) {
        let matters = |op: &Op| !matches!(op.key(), Key::Member(_) | Key::Status);
        if let Some(n) = by.filter(|_| txn.then.iter().any(matters)) {
            self.has_written(n);
        }
        for op in &txn.then {
            match op {
                Op::Put {
                    key: Key::Record,
                    value,
                    ..
                } => {
                    if let Ok(record) = serde_json::from_str::<LeaseRecord>(value) {
                        let before = before.and_then(|entry| self.reader.record(entry));
                        self.record_committed(by, txn, before.as_ref(), &record);
                    }
                }
                Op::Put {
                    key: Key::Initialize,
                    value,
                    ..
                } if !value.is_empty() && by.is_some() => {
                    self.checks.systems.insert(value.clone());
                    if self.checks.systems.len() > 1 {
                        let systems = self.checks.systems.clone();
                        self.fail(format!("S22: two clusters were made: {systems:?}"));
                    }
                }
                Op::Put {
                    key: Key::Leader, ..
                } => by.into_iter().for_each(|n| self.took_leader_key(n)),
                Op::Put {
                    key: Key::Status, ..
                } if txn.then.len() == 1 => by.into_iter().for_each(|n| self.status_published(n)),
                Op::Put { key: Key::Sync, .. } if txn.then.len() == 1 => {
                    by.into_iter().for_each(|n| self.sync_written(n));
                }
                Op::Delete(Key::Leader) => self.released(by, "deleted /leader"),
                Op::Put { .. } | Op::Delete(_) => {}
            }
        }
    }

    /// Apart from a change of the leader, only the holder of the lock may say who has all commits.
    fn sync_written(&mut self, n: usize) {
        let is_another = |m: &usize| self.names[*m] != self.names[n];
        if let Some(m) = self.lock_holder().filter(is_another) {
            self.fail(format!("S3: n{n} wrote /sync while n{m} holds the lock"));
        }
    }

    fn record_committed(
        &mut self,
        by: Option<usize>,
        txn: &Txn,
        before: Option<&LeaseRecord>,
        now: &LeaseRecord,
    ) {
        if before.is_none() && by.is_some_and(|n| !self.remembers_an_epoch(n)) {
            // A member that has never stored an epoch cannot know that there was one.
            self.checks.highest_epoch =
                self.checks.highest_epoch.min(now.epoch.0.saturating_sub(1));
        }
        if let Some(n) = by.filter(|_| {
            before.is_some_and(|b| b.epoch < now.epoch && b.epoch.0 <= self.checks.restored_after)
        }) {
            self.claimed_a_restored_record(n);
        }
        // After a restore of etcd, a write that does not change the leader keeps the restored, older epoch.
        let repeats = self.checks.restored && before.is_some_and(|b| b.epoch == now.epoch);
        if now.epoch.0 < self.checks.highest_epoch && !repeats && !self.checks.forgotten {
            let high = self.checks.highest_epoch;
            self.fail(format!("S4: epoch {} after {high}", now.epoch));
        }
        let other = before.is_some_and(|b| {
            b.owner != now.owner || (b.session != now.session && now.state == RecordState::Held)
        });
        if other && before.is_some_and(|b| b.epoch >= now.epoch) {
            self.fail(format!("S4: {} took epoch {} over", now.owner, now.epoch));
        }
        if now.epoch.0 > self.checks.highest_epoch {
            self.checks.highest_epoch = now.epoch.0;
            self.checks.epochs += 1;
            self.checks.taken_at = self.now;
            self.checks.taken_from = before
                .filter(|b| b.state == RecordState::Held)
                .map(|b| b.owner.clone());
            let fenced = txn
                .when
                .iter()
                .any(|c| matches!(c, Compare::Unchanged(Key::Fence(_), _)));
            let fenced = fenced
                || (self.has(Mutation::FenceNotCompared)
                    && self
                        .store
                        .snap
                        .entries
                        .keys()
                        .any(|k| k.starts_with("fence/")));
            if fenced {
                self.checks.fenced.insert(now.epoch.0);
                self.trace.reach("fenced-claim-won");
            }
            let (epoch, owner) = (now.epoch, now.owner.clone());
            self.note(Tag::Etcd, || {
                format!(
                    "epoch {epoch} goes to {owner}{}",
                    if fenced { ", by cut-offs" } else { "" }
                )
            });
        }
        if now.state == RecordState::Released {
            self.released(by, "released its record");
        }
    }

    /// S10: when the leader lock is released, no process may be left that can write, not even to finish a shutdown.
    fn released(&mut self, by: Option<usize>, what: &str) {
        let Some(n) = by else { return };
        let node = &self.nodes[n];
        let ends = node.pg.run == Run::Stopping && !node.pg.in_recovery && !node.pg.killed;
        // Processes that remain after the shutdown checkpoint only archive or send WAL.
        let ended = node.disk.state == ControlState::ShutDown;
        let may_write = (node.pg.writable() || ends) && !ended;
        if may_write && !self.excused(n) {
            self.fail(format!("S10: {} {what} while it can write", self.names[n]));
        }
    }
}
