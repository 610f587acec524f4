//! A WAL archive that all members write to and restore from. It has segments and timeline history files. PostgreSQL
//! takes the highest timeline that has such a file as the latest, whichever server created it
//! (`agent/tests/drivers/real_postgres/promotion.rs`).

use super::super::mutation::Mutation;
use super::super::world::World;
use proto::core::seen::Task;
use proto::dcs::TimelineClaim;
use proto::wal::Timeline;

impl World {
    /// The primary completes a segment and archives it, whether or not its standbys have received it.
    pub fn archive_wal(&mut self, n: usize) {
        let disk = &self.nodes[n].disk;
        if !self.conditions.lasting.archive.fails {
            self.archived_wal.insert(disk.branch, disk.flush);
        }
    }

    /// Whether `restore_command` is set.
    pub(super) fn restores(&self, n: usize) -> bool {
        self.archives && !self.nodes[n].pg.archive_off
    }

    /// A standby that does not stream replays the archived WAL of its timeline, up to where an archived timeline forks.
    pub(super) fn restore_wal(&mut self, n: usize) {
        let (branch, flush) = (self.nodes[n].disk.branch, self.nodes[n].disk.flush);
        let fetches = self.restores(n) && !self.nodes[n].pg.unfetched.wal;
        let Some(archived) = self.archived_wal.get(&branch).filter(|_| fetches) else {
            return;
        };
        let forks = self.archive.iter().filter_map(|b| self.branches[*b].parent);
        let end = forks
            .filter(|(parent, _)| *parent == branch)
            .fold(*archived, |end, (_, switch)| end.min(switch));
        if end > flush && !self.cannot_write(n) {
            self.cover("wal-restored");
            self.tell(n, crate::trace::Tag::Pg, || {
                format!("restores WAL up to {end}")
            });
            // The agent cannot prevent a restore before it knows the leader, or during the reload that turns the archive off.
            let could_prevent = |leader: &usize| {
                self.nodes[n].agent.as_ref().is_some_and(|agent| {
                    let reloads = (agent.job.is_some()
                        || agent.o.in_flight.contains(&Task::Configure))
                        && agent.standing.as_ref().is_some_and(|s| s.archive_off);
                    let view = agent.o.dcs.view.as_ref().filter(|_| agent.o.dcs.confirmed);
                    !reloads
                        && view.is_some_and(|view| view.leader_name() == Some(&self.names[*leader]))
                })
            };
            self.nodes[n].pg.restored_under = self.lock_holder().filter(could_prevent);
            let disk = &mut self.nodes[n].disk;
            (disk.flush, disk.replay, disk.restored_to) = (end, end, end);
        }
    }

    /// Checks at a promotion that no standby has restored more WAL since this member took the lock.
    pub(super) fn archive_spares_the_standbys(&mut self, n: usize) {
        let ours = &self.nodes[n].disk;
        let mut restored = self.nodes.iter().filter(|node| {
            node.pg.restored_under == Some(n) && node.disk.restored_to == node.disk.flush
        });
        if restored.any(|node| node.disk.branch == ours.branch && node.disk.replay > ours.flush) {
            self.fail("archive: a standby has restored WAL that the elected leader lacks");
        }
    }

    /// Archives a history file. Like `archive_command`, it never overwrites an existing file.
    pub(super) fn archive_history(&mut self, branch: usize) {
        let accepts = self.archives && !self.conditions.lasting.archive.fails;
        if accepts && self.archived(branch, self.branches[branch].tli).is_none() {
            self.archive.push(branch);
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

    /// The highest timeline number that this server's last calls of `restore_command` have found.
    pub(super) fn highest_fetched(&self, n: usize) -> u32 {
        match self.nodes[n].pg.unfetched.history {
            true => 0,
            false => self.highest_archived(self.nodes[n].disk.branch),
        }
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
        let target = target.unwrap_or_else(|| self.highest_fetched(n));
        let Some(goal) = self.archived(disk.branch, target) else {
            return true;
        };
        let consistent = disk.consistent.max(disk.ckpt).min(disk.flush);
        let own = self.branches[disk.branch].tli;
        own > target || self.holds(goal, self.branches[goal].end, (disk.branch, consistent))
    }
}
