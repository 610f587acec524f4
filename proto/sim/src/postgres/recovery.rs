//! What a standby does between its start and the end of its WAL. It takes connections as soon as it is consistent,
//! with local WAL still to be replayed; until that is done it starts no WAL receiver, and answers how far it has
//! replayed, which says little about how much it holds.

use super::super::clock::{MS, SEC};
use super::super::world::World;
use super::{HELD, Step};
use proto::core::seen::ControlState;

impl World {
    /// From where on the WAL of a standby is replayed before its eyes, and for how long.
    ///
    /// A server that was a primary has recovered to its end before it takes connections, and one that was stopped
    /// is consistent where it had replayed. After a crash that is where its last page was written.
    pub(super) fn replay_what_is_there(&mut self, n: usize) {
        let disk = &self.nodes[n].disk;
        let begins = self.branches[disk.branch]
            .parent
            .map_or(0, |(_, switch)| switch);
        let stopped_at = disk.replay.clamp(begins, disk.flush);
        let from = match disk.state {
            ControlState::InArchiveRecovery => {
                let consistent = disk.consistent.clamp(begins, stopped_at);
                self.rng.u64(consistent..=stopped_at)
            }
            ControlState::ShutDownInRecovery => stopped_at,
            _ => disk.flush,
        };
        let all = from == disk.flush;
        let disk = &mut self.nodes[n].disk;
        (disk.replay, disk.consistent) = (from, from);
        if all {
            return;
        }
        let took = match self.rng.u32(0..4) {
            0 => self.rng.u64(1..10) * SEC,
            _ => self.rng.u64(10..500) * MS,
        };
        self.cover("replays-after-start");
        self.nodes[n].pg.replays_until = Some(self.now + took);
        self.pg_after(n, took.min(HELD), Step::Replayed);
    }

    /// What a rewind has not copied comes from the source, if that has it.
    pub(super) fn becomes_consistent(&mut self, n: usize) -> bool {
        let disk = &self.nodes[n].disk;
        if !disk.lacks_wal {
            return true;
        }
        let source = self.source(n, &self.nodes[n].pg.upstream);
        let theirs = source.map(|source| &self.nodes[source].disk);
        let has_it =
            theirs.is_some_and(|d| self.holds(d.branch, d.flush, (disk.branch, disk.flush)));
        self.nodes[n].disk.lacks_wal = !has_it;
        if !has_it {
            self.cover("rewound-without-source");
        }
        has_it
    }

    /// Nor does a standby look for its source again before it has replayed what it has received.
    pub(super) fn replays_first(&mut self, n: usize) -> bool {
        let disk = &self.nodes[n].disk;
        if disk.replay == disk.flush || self.nodes[n].pg.replays_until.is_some() {
            return self.nodes[n].pg.replays_until.is_some();
        }
        self.nodes[n].pg.replays_until = Some(self.now);
        self.pg_after(n, MS, Step::Replayed);
        true
    }

    /// At the end of its WAL it asks for more, a moment later.
    pub(super) fn looks_for_source(&mut self, n: usize) {
        let wait = self.rng.u64(MS..20 * MS);
        self.pg_after(n, wait, Step::Reconnect);
    }

    /// Nothing holds replay back any more.
    pub fn replays_again(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.replay_lag = 0;
        if node.pg.replays_until.is_none() {
            node.disk.replay = node.disk.flush;
        }
    }

    /// A little further, or at the end; then it looks for its source.
    pub(super) fn replayed(&mut self, n: usize) {
        let Some(until) = self.nodes[n].pg.replays_until else {
            return;
        };
        let held = self.nodes[n].replay_lag > 0;
        let disk = &mut self.nodes[n].disk;
        if self.now < until || held {
            let left = disk.flush.saturating_sub(disk.replay);
            let steps = until.saturating_sub(self.now) / HELD + 1;
            disk.replay += if held { 0 } else { left / (steps + 1) };
            return self.pg_after(n, HELD, Step::Replayed);
        }
        disk.replay = disk.flush;
        self.nodes[n].pg.replays_until = None;
        self.looks_for_source(n);
        self.probe_now(n);
    }
}
