//! Cut-offs: a standby disconnects from the old leader, records that on disk, publishes it in etcd, and may withdraw
//! it.

use super::super::clock::MS;
use super::super::mutation::Mutation;
use super::super::postgres::Run;
use super::super::wire::{For, Req};
use super::super::world::{ToAgent, World};
use super::{COMMIT_LIMIT, CUT_OFF_LIMIT, RELOAD_LIMIT};
use proto::core::judge::transactions;
use proto::core::seen::{Task, TaskResult, Upstream};
use proto::dcs::CutOffRecord;
use proto::ids::Epoch;

impl World {
    pub fn cut_off(&mut self, n: usize, epoch: Epoch) {
        self.begin(n, Task::CutOff);
        let disk = &mut self.nodes[n].disk;
        disk.cut_off_epoch = disk.cut_off_epoch.max(Some(epoch));
        let running = self.nodes[n].pg.is_open();
        if !running || !self.nodes[n].pg.in_recovery {
            let failed = TaskResult::Failed("a primary makes no cut-off".into());
            return self.task_after(n, 5 * MS, Task::CutOff, failed);
        }
        if !self.has(Mutation::StreamNotCut) {
            let names = self.agent(n).applied.sync_names.clone();
            if !self.reload(n, &names, &Upstream::None) {
                let unseen = TaskResult::Failed("the reload was not seen".into());
                return self.task_after(n, RELOAD_LIMIT, Task::CutOff, unseen);
            }
            self.agent(n).applied.upstream = Upstream::None;
            (
                self.agent(n).applied.archive_off,
                self.nodes[n].pg.archive_off,
            ) = (true, true);
        }
        self.agent(n).cut_since = self.now;
        let wait = self.rng.u64(40..300) * MS;
        self.agent_after(n, wait, ToAgent::Cut { epoch: epoch.0 });
    }

    /// Completes a standby's disconnection from the leader. It reports the end of its WAL, which is known only after
    /// replay.
    pub fn cut_done(&mut self, n: usize, epoch: u64) {
        if self.says_too_little(n) {
            if self.now >= self.agent(n).cut_since + CUT_OFF_LIMIT {
                let late = TaskResult::Failed("the cut-off took too long".into());
                return self.task_done(n, Task::CutOff, late, None);
            }
            return self.agent_after(n, 100 * MS, ToAgent::Cut { epoch });
        }
        let Some(timeline) = self.timeline_of(n) else {
            let unknown = TaskResult::Failed("cannot read the timeline from pg_wal".into());
            return self.task_done(n, Task::CutOff, unknown, None);
        };
        let disk = &self.nodes[n].disk;
        let cut_off = CutOffRecord {
            v: proto::dcs::RECORD_VERSION,
            epoch: Epoch(epoch),
            wal_epoch: disk.wal_epoch,
            timeline,
            lsn: self.position(n),
            backlog: disk.flush.saturating_sub(disk.replay),
        };
        let up = self.nodes[n].pg.run == Run::Running;
        let result = if up && self.nodes[n].pg.in_recovery {
            TaskResult::CutOff(cut_off)
        } else {
            TaskResult::Failed("PostgreSQL does not answer".into())
        };
        self.fresh_sample(n);
        self.task_done(n, Task::CutOff, result, None);
    }

    pub(super) fn withdraw(&mut self, n: usize, epoch: Epoch) {
        self.begin(n, Task::CutOff);
        if self.has(Mutation::WithdrawDiskFirst) {
            self.nodes[n].disk.cut_off_epoch = None;
        }
        let agent = self.agent(n);
        let view = agent.o.dcs.view.clone().unwrap_or_default();
        let txn = transactions::withdraw(&view, &agent.s);
        let txn = self.mistaken_withdrawal(txn);
        let session = self.agent(n).keeper.session_id();
        let what = For::Withdraw(epoch, txn.clone(), session);
        let limit = self.patient(n, COMMIT_LIMIT);
        self.request(n, Req::Txn(txn, session), limit, what);
    }

    pub fn withdraw_on_disk(&mut self, n: usize, epoch: Epoch) {
        let disk = &mut self.nodes[n].disk;
        if disk.cut_off_epoch.is_some_and(|p| p <= epoch) {
            disk.cut_off_epoch = None;
        }
        self.fresh_sample(n);
        self.task_after(n, 5 * MS, Task::CutOff, TaskResult::Done);
    }
}
