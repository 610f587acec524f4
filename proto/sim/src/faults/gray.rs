//! Failures that leave PostgreSQL running: a disk that hangs or is full, and a postmaster that is suspended.

use super::super::postgres::Run;
use super::super::world::World;
use super::{Fault, Kind};
use proto::core::seen::Health;

impl World {
    pub(super) fn sicken(&mut self, fault: &Fault, n: usize, begins: bool) {
        if !matches!(
            fault.kind,
            Kind::DiskHangs | Kind::DiskFull | Kind::PostmasterStopped
        ) {
            return;
        }
        self.nodes[n].sick = begins.then_some((fault.kind, self.now));
        if !begins {
            // Standbys receive what they could not write meanwhile.
            (0..self.nodes.len()).for_each(|source| self.flushed(source));
        }
    }

    pub fn suffers(&self, n: usize, kind: Kind) -> bool {
        self.nodes[n].sick.is_some_and(|(sick, _)| sick == kind)
    }

    pub fn cannot_write(&self, n: usize) -> bool {
        self.suffers(n, Kind::DiskHangs) || self.suffers(n, Kind::DiskFull)
    }

    /// Whether PostgreSQL hangs, so that it can neither start nor stop by itself.
    pub fn hangs(&self, n: usize) -> bool {
        self.suffers(n, Kind::DiskHangs) || self.suffers(n, Kind::PostmasterStopped)
    }

    /// The result of the agent's health checks.
    pub fn health(&self, n: usize) -> Health {
        let node = &self.nodes[n];
        let sick = node.sick.filter(|_| node.pg.lives());
        let since = |of| {
            sick.filter(|(kind, _)| *kind == of)
                .map(|(_, at)| node.clock.local(at))
        };
        Health {
            cannot_write_since: since(Kind::DiskHangs),
            no_session_since: since(Kind::PostmasterStopped),
            full_since: since(Kind::DiskFull),
            nearly_full_since: since(Kind::DiskFull),
        }
    }

    /// Killed processes that wait for the disk remain, and never run again. Returns whether there are any.
    pub fn stays_in_the_kernel(&mut self, n: usize) -> bool {
        let stays = self.suffers(n, Kind::DiskHangs) && self.nodes[n].pg.lives();
        if stays && !std::mem::replace(&mut self.nodes[n].pg.killed, true) {
            self.cover("killed-processes-remain");
            let pg = &mut self.nodes[n].pg;
            (pg.run, pg.life) = (Run::Stopping, pg.life + 1);
            pg.waiters.clear();
            self.no_longer_writable(n);
            self.close_connections(n);
        }
        stays
    }
}
