//! Reads `/backup` from the watch, and writes it by compare-and-set.

use crate::clock;
use crate::lease::Etcd;
use crate::postgres::PgContext;
use garden_backup::record::Record;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Compare, Key, Op, Txn};
use proto::ids::Revision;
use proto::procedure::{Procedure, Stage};
use std::time::Duration;

/// How often a write is built again after another member's, and how long the watch has to deliver that one.
const ATTEMPTS: (u32, Duration) = (4, Duration::from_millis(100));

pub(super) struct Store {
    pub etcd: Etcd,
    ctx: PgContext,
    pub record: Record,
    /// An upgrade or a restore has begun, and the cluster does not run with its result yet.
    pub in_procedure: bool,
    /// The revision of `/backup_token`.
    pub token: Option<Revision>,
    revision: Option<Revision>,
    /// What the primary's record is about. Other members take the record as it is.
    subject: Option<String>,
    /// The highest id that this agent has given out.
    last_id: u64,
}

impl Store {
    pub fn new(etcd: Etcd, ctx: PgContext) -> Self {
        Self {
            etcd,
            ctx,
            record: Record::default(),
            in_procedure: false,
            token: None,
            revision: None,
            subject: None,
            last_id: 0,
        }
    }

    pub fn refresh(&mut self, subject: Option<String>) {
        self.subject = subject;
        self.read();
    }

    /// Keeps the last values while the watch is interrupted.
    fn read(&mut self) {
        if let Some(snapshot) = self.etcd.watched() {
            let entry = |key: Key| snapshot.entries.get(&key.to_string());
            let stored = entry(Key::Backup);
            self.revision = stored.map(|entry| entry.modified);
            // A value that cannot be read is replaced. The cost is one more trial.
            let parsed = stored.and_then(|entry| serde_json::from_str(&entry.value).ok());
            self.record = parsed.unwrap_or_default();
            self.token = entry(Key::BackupToken).map(|entry| entry.modified);
            // The stage `Done` lasts until the operator removes the old data, which may be weeks later.
            self.in_procedure = match Procedure::read(&snapshot) {
                Ok(found) => found.is_some_and(|p| !matches!(p.stage, Stage::Done | Stage::Finish)),
                Err(_) => true,
            };
        }
        if let Some(subject) = &self.subject {
            self.record = std::mem::take(&mut self.record).about(subject);
        }
    }

    /// An id above all earlier ones. It follows the clock, so that it also grows after etcd has lost the key.
    pub fn new_id(&mut self) -> u64 {
        let next = self.last_id.max(self.record.last_id).saturating_add(1);
        self.last_id = next.max(clock::wall().0.unsigned_abs());
        self.last_id
    }

    /// Applies `change`, again if another member was quicker. Returns whether etcd is known to have the result.
    pub async fn update(&mut self, change: impl Fn(&mut Record)) -> bool {
        for _ in 0..ATTEMPTS.0 {
            let mut record = self.record.clone();
            change(&mut record);
            if record == self.record {
                return true;
            }
            record.last_id = record.last_id.max(self.last_id);
            let unchanged = match self.revision {
                Some(revision) => Compare::Unchanged(Key::Backup, revision),
                None => Compare::Absent(Key::Backup),
            };
            // Without a leader, a write would only make the voters confirm their keys again. It could also bring back a
            // key of a cluster that was removed.
            let txn = Txn::when(
                vec![unchanged, Compare::Present(Key::Leader)],
                vec![Op::put(Key::Backup, serde_json::json!(record).to_string())],
            );
            let limit = self.ctx.cluster().timing.retry_timeout();
            match self.etcd.commit(&txn, limit).await {
                TxnOutcome::Committed(revision) => {
                    (self.record, self.revision) = (record, Some(revision));
                    return true;
                }
                TxnOutcome::Refused => tokio::time::sleep(ATTEMPTS.1).await,
                TxnOutcome::LeaseGone | TxnOutcome::Unknown(_) => return false,
            }
            let before = self.revision;
            self.read();
            if self.revision == before {
                break;
            }
        }
        false
    }
}
