//! A large and busy database: work that takes minutes, bulk loads, and batch jobs with many subtransactions.

use super::super::clock::{MS, SEC, T};
use super::super::world::World;
use super::{Pg, RECORD, Run, Step};
use proto::core::seen::ControlState;

/// A checkpoint writes buffers this many times faster than clients dirty them.
const WRITE_SPEED: u64 = 4;

/// The bytes of WAL that a bulk load writes in one round of the clients: about twice what standbys can receive.
const BULK: u64 = 3 << 20;

impl World {
    /// Begins an immediate checkpoint after the current one, and returns the time until it ends.
    pub fn begin_checkpoint(&mut self, n: usize) -> T {
        let streams = self.conns.values().any(|conn| conn.primary == n);
        let (full, pg) = (self.conditions.checkpoint, &mut self.nodes[n].pg);
        if full == 0 {
            return 0;
        }
        pg.waits_were_wanted =
            (streams || self.config.synchronous_mode_strict) && !pg.shown.is_empty();
        let begins = pg.checkpoint_until.max(self.now);
        // Clients dirty no buffer once the shutdown has begun.
        let dirtied_until = if pg.run == Run::Stopping {
            self.now
        } else {
            begins
        };
        let speed = if self.conditions.saturated {
            1
        } else {
            WRITE_SPEED
        };
        let last = pg.checkpoint_began.replace(begins);
        pg.checkpoint_until = begins
            + last.map_or(full, |last| {
                full.min(dirtied_until.saturating_sub(last) / speed)
            });
        self.trace.reach("long-checkpoint");
        pg.checkpoint_until - self.now
    }

    /// Begins a recovery, replay or copy, and returns how much longer it takes than in a small database.
    pub fn begin_work(&mut self, n: usize) -> T {
        let full = self.conditions.checkpoint;
        if full == 0 {
            return 0;
        }
        let took = self.rng.u64(full / 4..=full);
        self.nodes[n].pg.busy_until = self.now + took;
        took
    }

    /// The time until a starting server is consistent. Only a primary that was shut down has nothing to replay.
    pub(super) fn begin_recovery(&mut self, n: usize) -> T {
        match self.nodes[n].disk.state {
            ControlState::ShutDown => 0,
            _ => self.begin_work(n),
        }
    }

    /// Whether a server recovers, replays, copies, shuts down or catches up, which takes as long as the data demands.
    pub fn is_busy(&self) -> bool {
        self.nodes.iter().any(|node| node.pg.busy_until > self.now)
    }

    /// Whether a checkpoint or the trial backup before a reinitialization runs. Commits continue during both.
    pub fn works_in_background(&self) -> bool {
        self.nodes.iter().any(|node| {
            let job = node.agent.as_ref().and_then(|agent| agent.o.job.as_ref());
            node.pg.checkpoint_until > self.now || job.is_some_and(|job| job.only_checks())
        })
    }

    /// The postmaster survives a killed backend: it terminates the other processes, and recovers in its current role.
    pub fn kill_backend(&mut self, n: usize) {
        if !self.nodes[n].pg.is_open() || self.nodes[n].pg.promoting || self.hangs(n) {
            return;
        }
        self.no_longer_writable(n);
        self.close_connections(n);
        let old = std::mem::take(&mut self.nodes[n].pg);
        self.nodes[n].pg = Pg {
            life: old.life + 1,
            resets: old.resets + 1,
            run: Run::Starting,
            defined: !old.shown.is_empty(),
            shown: old.shown,
            parsed: old.parsed,
            upstream: old.upstream,
            target: old.target,
            archive_off: old.archive_off,
            is_pinned: old.is_pinned,
            ..Pg::new()
        };
        let took = self.rng.u64(100..400) * MS + self.begin_recovery(n);
        self.pg_after(n, took, Step::Up);
        self.probe_now(n);
    }

    /// Writes WAL that no commit waits for.
    pub fn load_in_bulk(&mut self, n: usize) {
        self.append(n, BULK);
        self.flushed(n);
    }

    /// Begins or ends a transaction with more than 64 subtransactions, during which a checkpoint passes.
    pub fn batch(&mut self, n: usize, begins: bool) {
        if self.nodes[n].pg.writable() {
            self.nodes[n].disk.overflowed = begins;
            self.append(n, RECORD);
            self.flushed(n);
        }
    }

    /// Whether a closed standby still replays or receives WAL, so that its agent cannot read the end from the disk.
    pub(super) fn is_closed_and_moving(&self, n: usize) -> bool {
        let (pg, disk) = (&self.nodes[n].pg, &self.nodes[n].disk);
        pg.closed && (disk.replay < disk.flush || self.now < pg.wal_changed + SEC)
    }
}
