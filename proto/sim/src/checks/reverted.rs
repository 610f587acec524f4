//! What a disk that went back in time may lose, and when it may leave the cluster to an operator.
//!
//! These checks use only `optime` of `/status`, so that they do not share a mistake with the rules.

use super::super::clock::{SEC, T};
use super::super::postgres::{Commit, Disk};
use super::super::world::World;
use std::collections::{BTreeMap, BTreeSet};

/// A leader learns of a confirmation from its next sample of PostgreSQL.
const NOTICED_WITHIN: T = 2 * SEC;

#[derive(Clone, Debug, Default)]
pub struct Reverted {
    members: BTreeSet<usize>,
    /// An operator has chosen the older data.
    accepted: bool,
    /// The commits that a member has lost with its disk.
    dropped: BTreeSet<usize>,
    /// The highest position of each branch that a leader has written to `/status`.
    published: BTreeMap<usize, u64>,
    /// When each of these positions was written.
    published_at: BTreeMap<usize, T>,
    /// Branches that a reverted member has begun without an operator's failover, below the WAL of a standby.
    unnoticed: BTreeSet<usize>,
}

impl World {
    /// Called before the disk of this member is replaced by `older`.
    pub fn disk_goes_back(&mut self, n: usize, older: &Disk) {
        self.cover("disk-reverted");
        let is_dropped = |index: &usize| {
            let place = (self.commits[*index].branch, self.commits[*index].lsn);
            self.node_holds(n, place) && !self.holds(older.branch, older.flush, place)
        };
        let dropped: Vec<usize> = (0..self.commits.len()).filter(is_dropped).collect();
        self.checks.reverted.dropped.extend(dropped);
        self.checks.reverted.members.insert(n);
    }

    pub fn was_reverted(&self, n: usize) -> bool {
        self.checks.reverted.members.contains(&n)
    }

    /// Called when etcd has committed a leader's periodic write of `/status`.
    pub(super) fn status_published(&mut self, n: usize) {
        let entry = self.store.get("status");
        let optime = entry.and_then(|entry| self.reader.read("status", entry).status.optime);
        if let Some(optime) = optime.filter(|_| self.nodes[n].pg.writable()) {
            let branch = self.nodes[n].disk.branch;
            self.checks.reverted.published.insert(branch, optime.0);
            self.checks.reverted.published_at.insert(branch, self.now);
        }
    }

    /// Whether the leader has published its position well after it had acknowledged this commit.
    fn is_published(&self, commit: &Commit) -> bool {
        let optime = self.checks.reverted.published.get(&commit.branch);
        let is_covered = |c: &&Commit| c.branch == commit.branch && Some(&c.lsn) <= optime;
        let covered = self.commits.iter().filter(is_covered);
        // The position also covers commits that were still waiting, which prove nothing about what the leader knew.
        let written = self.checks.reverted.published_at.get(&commit.branch);
        let mut acknowledged = covered.rev().filter_map(|c| c.acked_at);
        let last = acknowledged.find(|at| Some(at) <= written);
        commit
            .acked_at
            .is_some_and(|at| Some(at + NOTICED_WITHIN) <= last)
    }

    /// The new primary `n` may lack a commit that a reverted disk has lost before etcd knew of it.
    pub(super) fn excuse_unpublished_commits(&mut self, n: usize) {
        for index in self.checks.reverted.dropped.clone() {
            let commit = &self.commits[index];
            let is_lost = commit.strict && !self.node_holds(n, (commit.branch, commit.lsn));
            if is_lost && !self.is_published(commit) {
                self.trace.reach("unpublished-commit-lost");
                self.commits[index].strict = false;
            }
        }
    }

    /// Called when a server becomes writable. [`Self::excuse_unpublished_commits`] decides whether it may.
    pub(super) fn note_unnoticed_revert(&mut self, n: usize) {
        let reverted = &self.checks.reverted;
        if reverted.members.contains(&n) && !reverted.accepted && self.has_standby_ahead(n) {
            self.trace.reach("revert-unnoticed");
            self.checks
                .reverted
                .unnoticed
                .insert(self.nodes[n].disk.branch);
        }
    }

    /// A standby that still has this member's address connects without a comparison.
    fn has_standby_ahead(&self, n: usize) -> bool {
        self.nodes.iter().any(|node| {
            Self::upstream_node(&node.pg.upstream) == Some(n)
                && !self.node_holds(n, (node.disk.branch, node.disk.flush))
        })
    }

    /// Whether a standby may confirm this primary's commits without having them, because it has what the primary has
    /// lost (`docs/explanation/guarantees.md`).
    pub(super) fn may_be_confirmed_falsely(&self, n: usize) -> bool {
        self.checks
            .reverted
            .unnoticed
            .contains(&self.nodes[n].disk.branch)
            && self.has_standby_ahead(n)
    }

    /// Whether `n` is a synchronous standby with commits that `leader` has lost with its disk. Its promotion may cost
    /// commits that did not wait for it; S3 checks the others.
    pub(super) fn brings_back_reverted_commits(&self, n: usize, leader: usize) -> bool {
        let is_only_ours = |index: &usize| {
            let place = (self.commits[*index].branch, self.commits[*index].lsn);
            self.node_holds(n, place) && !self.node_holds(leader, place)
        };
        self.config.is_synchronous()
            && self.was_reverted(leader)
            && !self.checks.reverted.accepted
            && self.checks.reverted.dropped.iter().any(is_only_ours)
    }

    /// Whether this standby has WAL that the primary has lost with its disk, on the timeline that the primary continues.
    /// Only an operator can repair it (`docs/explanation/guarantees.md`).
    pub fn is_ahead_of_reverted_primary(&self, n: usize) -> bool {
        let disk = &self.nodes[n].disk;
        let timeline = |m: usize| self.branches[self.nodes[m].disk.branch].tli;
        self.primary().is_some_and(|primary| {
            self.was_reverted(primary)
                && timeline(primary) == timeline(n)
                && !self.node_holds(primary, (disk.branch, disk.flush))
        })
    }

    /// Whether a disk has gone back, and this member lacks WAL that a leader has published.
    pub fn may_lack_reverted_wal(&self, n: usize) -> bool {
        let Reverted {
            members,
            dropped,
            published,
            ..
        } = &self.checks.reverted;
        let lacks = |index: &usize| {
            let commit = &self.commits[*index];
            !self.node_holds(n, (commit.branch, commit.lsn))
        };
        // A clean shutdown publishes its position with the release of the lock.
        let released_at = self.record().and_then(|record| record.final_position);
        if members.contains(&n)
            && released_at.is_some_and(|(_, end)| end.0 > self.nodes[n].disk.flush)
        {
            return true;
        }
        let newest = published.last_key_value();
        let is_behind = newest.is_some_and(|(branch, lsn)| !self.node_holds(n, (*branch, *lsn)));
        dropped.iter().any(lacks) || (members.contains(&n) && is_behind)
    }

    /// Whether every member that could be elected may lack WAL because a disk has gone back.
    pub fn reverted_disks_leave_no_candidate(&self) -> bool {
        let sync = self.sync_key();
        let may_lead = |n: usize| match self.config.is_synchronous() && sync.is_active() {
            true => sync.involves(&self.names[n]),
            false => !self.has_diverged(n),
        };
        !self.checks.reverted.members.is_empty()
            && (0..self.nodes.len()).all(|n| !may_lead(n) || self.may_lack_reverted_wal(n))
    }

    /// The operator accepts the loss of what reverted disks have lost.
    pub fn accept_reverted_commits(&mut self) {
        self.checks.reverted.accepted = true;
        for index in &self.checks.reverted.dropped {
            self.commits[*index].strict = false;
        }
    }
}
