//! A WAL archive that all members write to and restore from. Only its timeline history files are modelled. PostgreSQL
//! takes the highest timeline that has such a file as the latest, whichever server created it
//! (`agent/tests/drivers/real_postgres/promotion.rs`).

use super::super::mutation::Mutation;
use super::super::world::World;
use proto::dcs::TimelineClaim;
use proto::wal::Timeline;

impl World {
    /// Archives a history file. Like `archive_command`, it never overwrites an existing file.
    pub(super) fn archive_history(&mut self, branch: usize) {
        if self.archived(branch, self.branches[branch].tli).is_none() {
            self.archive.extend(Some(branch).filter(|_| self.archives));
        }
    }

    /// Removes the history files of all timelines that this node's WAL has not passed through.
    pub fn keep_archive_of(&mut self, n: usize) {
        let parent = |branch: &usize| self.branches[*branch].parent.map(|(parent, _)| parent);
        let own: Vec<usize> =
            std::iter::successors(Some(self.nodes[n].disk.branch), parent).collect();
        self.archive.retain(|branch| own.contains(branch));
    }

    /// A documented exception: a member has reserved the number of a timeline that was made by hand, and was stopped
    /// before its promotion. The operator removes that history file.
    pub fn operator_removes_reserved_history(&mut self) {
        let claim = self.store.get("timeline");
        let claim = claim.and_then(|entry| TimelineClaim::parse(&entry.value, entry.modified).ok());
        let (made, branches) = (&self.checks.hand_made, &self.branches);
        let is_reserved = |b: usize| {
            claim
                .as_ref()
                .is_some_and(|c| c.timeline.0 == branches[b].tli)
        };
        self.archive
            .retain(|b| !(made.contains(b) && is_reserved(*b)));
    }

    /// The timeline of this number, in the archive of the cluster that this branch belongs to.
    fn archived(&self, of: usize, tli: u32) -> Option<usize> {
        let same = |b: &usize| self.root(*b) == self.root(of) && self.branches[*b].tli == tli;
        self.archive.iter().copied().find(same)
    }

    fn root(&self, mut branch: usize) -> usize {
        while let Some((parent, _)) = self.branches[branch].parent {
            branch = parent;
        }
        branch
    }

    /// The highest timeline number in the archive. The gaps below it are filled.
    pub(super) fn highest_archived(&self, of: usize) -> u32 {
        let cluster = self
            .archive
            .iter()
            .filter(|b| self.root(**b) == self.root(of));
        cluster.map(|b| self.branches[*b].tli).max().unwrap_or(0)
    }

    /// The numeric `recovery_target_timeline` with which the agent starts a standby
    /// (`agent/src/postgres/jobs/target_timeline.rs`).
    pub fn course(&self, n: usize) -> Option<u32> {
        if self.has(Mutation::LatestTimeline) {
            return None;
        }
        let standing = self.nodes[n].agent.as_ref()?.standing.as_ref()?;
        let Timeline(led) = standing.leaders_timeline?;
        let branch = self.nodes[n].disk.branch;
        let stray = self.highest_archived(branch) > led;
        (stray && self.branches[branch].tli <= led).then_some(led)
    }

    /// Whether a standby finds its own WAL in the history of its target timeline.
    pub(super) fn finds_its_way(&self, n: usize) -> bool {
        let disk = &self.nodes[n].disk;
        let target = self.nodes[n].pg.target;
        let target = target.unwrap_or_else(|| self.highest_archived(disk.branch));
        let Some(goal) = self.archived(disk.branch, target) else {
            return true;
        };
        let consistent = disk.consistent.max(disk.ckpt).min(disk.flush);
        let own = self.branches[disk.branch].tli;
        own > target || self.holds(goal, self.branches[goal].end, (disk.branch, consistent))
    }
}
