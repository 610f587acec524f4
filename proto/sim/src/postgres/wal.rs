//! WAL: a tree of branches, and which part of it a data directory holds.

use super::super::world::World;
use proto::core::seen::DataDir;
use proto::wal::{Lsn, Switch, Timeline, TimelineHistory};

/// A stretch of WAL with one writer. A promotion begins a new branch. A primary that writes where another has already
/// written also begins one, with the same timeline number.
#[derive(Clone, Debug)]
pub struct Branch {
    pub tli: u32,
    pub parent: Option<(usize, u64)>,
    pub end: u64,
    pub writer: usize,
}

impl World {
    /// Whether a data directory at (`branch`, `flush`) holds this WAL position.
    pub fn holds(&self, branch: usize, flush: u64, place: (usize, u64)) -> bool {
        let (mut at, mut upto) = (branch, flush);
        loop {
            if at == place.0 {
                return place.1 <= upto;
            }
            match self.branches[at].parent {
                Some((parent, switch)) => {
                    upto = switch.min(upto);
                    at = parent;
                }
                None => return false,
            }
        }
    }

    /// The branch, among this one and its ancestors, on which the WAL that ends at `lsn` was written.
    pub fn branch_at(&self, branch: usize, lsn: u64) -> usize {
        match self.branches[branch].parent {
            Some((parent, switch)) if lsn <= switch => self.branch_at(parent, lsn),
            _ => branch,
        }
    }

    pub fn node_holds(&self, n: usize, place: (usize, u64)) -> bool {
        let disk = &self.nodes[n].disk;
        disk.dir == DataDir::Initialised && self.holds(disk.branch, disk.flush, place)
    }

    pub fn history(&self, branch: usize) -> TimelineHistory {
        let mut switches = Vec::new();
        let mut at = branch;
        while let Some((parent, switch)) = self.branches[at].parent {
            if self.branches[parent].tli != self.branches[at].tli {
                switches.push(Switch {
                    parent: Timeline(self.branches[parent].tli),
                    switch: Lsn(switch),
                    reason: "no recovery target specified".into(),
                });
            }
            at = parent;
        }
        switches.reverse();
        TimelineHistory {
            timeline: Timeline(self.branches[branch].tli),
            switches,
        }
    }

    /// Appends a record to the WAL of a primary; returns its end.
    pub fn append(&mut self, n: usize, bytes: u64) -> u64 {
        let disk = &mut self.nodes[n].disk;
        disk.flush += bytes;
        disk.replay = disk.flush;
        let (branch, flush) = (disk.branch, disk.flush);
        self.branches[branch].end = flush;
        flush
    }

    /// Gives a primary a branch to write on: its current branch, unless another server has written there.
    pub(super) fn own_branch(&mut self, n: usize) {
        let (branch, flush) = (self.nodes[n].disk.branch, self.nodes[n].disk.flush);
        let b = &self.branches[branch];
        if b.writer == n && b.end == flush {
            return;
        }
        let fork = Branch {
            tli: b.tli,
            parent: Some((branch, flush)),
            end: flush,
            writer: n,
        };
        self.branches.push(fork);
        self.nodes[n].disk.branch = self.branches.len() - 1;
        self.cover("wal-fork");
    }
}
