//! Disks that go back in time. The snapshot is taken when the fault begins, and restored when it ends.

use super::super::clock::MS;
use super::super::postgres::Branch;
use super::super::world::{Ev, World};
use proto::core::judge::sync::names_of_key;
use proto::core::seen::{ControlState, DataDir, Upstream};

impl World {
    pub(super) fn snapshot_disk(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let is_complete = node.disk.dir == DataDir::Initialised && !node.disk.lacks_wal;
        node.snapshot = is_complete.then(|| Box::new(node.disk.clone()));
    }

    /// A running machine reboots. One that is off stays off.
    pub(super) fn revert_machine(&mut self, n: usize) {
        let was_powered = self.nodes[n].powered;
        self.revert(n);
        self.power(n, true);
        if was_powered {
            self.power(n, false);
        }
    }

    /// The agent keeps running. An operator does this only while no job works in the directory.
    pub(super) fn revert_data_directory(&mut self, n: usize) {
        let node = &self.nodes[n];
        let has_job = node.agent.as_ref().is_some_and(|agent| agent.job.is_some());
        if has_job || node.frozen + node.agent_frozen + node.stalled > 0 {
            return;
        }
        self.revert(n);
        self.probe_now(n);
    }

    /// `pg_ctl start` on the last leader, with the settings that are in its files.
    pub(super) fn start_by_hand(&mut self, n: usize) {
        let sync = self.sync_key();
        let led_last = sync.leader.as_ref() == Some(&self.names[n]) && !self.nodes[n].disk.signal;
        let names = names_of_key(&sync, self.config.synchronous_mode_strict);
        if self.config.pause
            && led_last
            && self.start_postgres(n, false, names, Upstream::None).is_ok()
        {
            self.checks.by_hand.insert(n, self.now);
        }
    }

    /// The backup has the leader's state files.
    pub(super) fn take_backup(&mut self, n: usize) {
        let source = self.primary().filter(|primary| *primary != n);
        self.nodes[n].snapshot = source.map(|primary| Box::new(self.nodes[primary].disk.clone()));
    }

    /// With the agent stopped, an operator restores the backup, runs it as a primary for a while, and stops it.
    pub(super) fn try_backup(&mut self, n: usize, dice: u32) {
        let Some(mut disk) = self.nodes[n].snapshot.take() else {
            return;
        };
        let end = disk.flush + 120 * (1 << (dice % 14));
        self.branches.push(Branch {
            tli: self.branches[disk.branch].tli,
            parent: Some((disk.branch, disk.flush)),
            end,
            writer: n,
        });
        disk.branch = self.branches.len() - 1;
        (disk.flush, disk.replay, disk.ckpt) = (end, end, end - 120);
        (disk.state, disk.was_tried) = (ControlState::ShutDown, true);
        disk.ckpt_tli = self.branches[disk.branch].tli;
        disk.slots.clear();
        self.checks.tried.insert(disk.branch);
        self.end_agent(n);
        self.nodes[n].snapshot = Some(disk);
        self.revert(n);
        self.after(MS, Ev::AgentStart { n });
    }

    fn revert(&mut self, n: usize) {
        let Some(snapshot) = self.nodes[n].snapshot.take() else {
            return;
        };
        self.disk_goes_back(n, &snapshot);
        self.nodes[n].disk = *snapshot;
        self.kill_postgres(n, 0);
    }
}
