//! What a standby does between its start and the end of its WAL. It accepts connections as soon as it is consistent,
//! with local WAL still to be replayed; until that is done it starts no WAL receiver, and reports its replay position,
//! which may be far before the end of its WAL.

use super::super::clock::{MS, SEC};
use super::super::world::World;
use super::{HELD, Step};
use proto::core::seen::ControlState;

impl World {
    /// Chooses from which position, and for how long, a standby replays local WAL while it accepts connections.
    ///
    /// A server that was a primary has recovered to its end before it accepts connections. A cleanly stopped standby is
    /// consistent at its replay position, and a crashed one where its last page was written.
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
            0 => self.rng.u64(1..10) * SEC + self.begin_work(n),
            _ => self.rng.u64(10..500) * MS,
        };
        self.cover("replays-after-start");
        self.nodes[n].pg.replays_until = Some(self.now + took);
        self.pg_after(n, took.min(HELD), Step::Replayed);
    }

    /// Whether the standby becomes consistent. WAL that a rewind has not copied must come from the source.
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

    /// A standby does not reconnect to its source before it has replayed the WAL that it has received.
    pub(super) fn replays_first(&mut self, n: usize) -> bool {
        let disk = &self.nodes[n].disk;
        if disk.replay == disk.flush || self.nodes[n].pg.replays_until.is_some() {
            return self.nodes[n].pg.replays_until.is_some();
        }
        self.nodes[n].pg.replays_until = Some(self.now);
        self.pg_after(n, MS, Step::Replayed);
        true
    }

    /// A standby connects to its source shortly after it reaches the end of its WAL.
    pub(super) fn looks_for_source(&mut self, n: usize) {
        let wait = self.rng.u64(MS..20 * MS);
        self.pg_after(n, wait, Step::Reconnect);
    }

    /// Resumes replay after it was blocked.
    pub fn replays_again(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.replay_lag = 0;
        if node.pg.replays_until.is_none() {
            node.disk.replay = node.disk.flush;
        }
    }

    /// Advances replay by one step. At the end of its WAL, the standby connects to its source.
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
