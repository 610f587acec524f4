//! Replication while DNS is down. The agent writes the upstream's last known address into `primary_conninfo`
//! (`agent/src/postgres/conf/pinned.rs`). Any change of that setting ends a stream.

use super::super::clock::{MS, T};
use super::super::mutation::Mutation;
use super::super::world::World;
use super::{Run, Step};

impl World {
    /// Called whenever the agent looks at its server or configures it. A standby that streams keeps its connection.
    pub fn pin_address(&mut self, n: usize) {
        let pg = &self.nodes[n].pg;
        let keeps = pg.conn.is_some() && !self.has(Mutation::PinDisconnects);
        let is_due = self.conditions.lasting.lookup.is_some() && !pg.is_pinned;
        if !is_due || keeps || !pg.lives() || self.nodes[n].broken_files > 0 {
            return;
        }
        self.nodes[n].pg.is_pinned = true;
        if self.nodes[n].pg.run == Run::Running && self.nodes[n].pg.in_recovery {
            self.close_receiver(n);
            self.pg_after(n, 10 * MS, Step::Reconnect);
        }
    }

    /// Whether a new WAL receiver looks up its upstream in vain.
    pub(super) fn lookup_fails(&mut self, n: usize) -> bool {
        let pg = &mut self.nodes[n].pg;
        let Some(takes) = self.conditions.lasting.lookup.filter(|_| !pg.is_pinned) else {
            return false;
        };
        pg.looks_up_until = self.now + takes;
        self.cover("lookup-fails");
        self.pg_after(n, takes, Step::Reconnect);
        true
    }

    /// A WAL receiver does not exit during its lookup, not even for a promotion or a shutdown.
    pub(super) fn rest_of_lookup(&self, n: usize) -> T {
        self.nodes[n].pg.looks_up_until.saturating_sub(self.now)
    }
}
