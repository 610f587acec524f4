//! Clients: unique commits on every node that accepts them, through HAProxy or directly, and their acknowledgements.

use super::clock::{MS, T, nanos};
use super::mutation::Mutation;
use super::network::{CLIENT, Plane};
use super::postgres::Commit;
use super::run::Crowd;
use super::world::{Ev, World};

/// `max_connections`. Commits that wait reach it in about four seconds.
const CONNECTIONS: usize = 25;

impl World {
    /// One round of all clients.
    pub fn clients(&mut self) {
        if !self.quiet {
            let mut writable = Vec::new();
            for n in 0..self.nodes.len() {
                let node = &self.nodes[n];
                let reached = self.net.both(Plane::Client, CLIENT, n) && node.powered;
                if node.pg.writable() && reached && node.frozen == 0 && !self.cannot_write(n) {
                    if !self.is_full(n) {
                        self.write(n);
                    }
                    self.write_in_the_background(n);
                    writable.push(n);
                }
            }
            self.commit_locally(&writable);
        }
        for n in 0..self.nodes.len() {
            self.read_recovered(n);
        }
        if let Some(n) = self.remote_primary().filter(|n| self.nodes[*n].pg.lives()) {
            self.append(n, 200);
            self.flushed(n);
        }
        self.foreigner_streams();
        self.check_poolers();
        let wait = self.rng.u64(40..260) * MS;
        self.after(wait, Ev::Client);
    }

    fn is_full(&self, n: usize) -> bool {
        self.conditions.lasting.crowd.is_some() && self.nodes[n].pg.waiters.len() >= CONNECTIONS
    }

    /// Whether another member cannot run SQL here. On a full server, the agent uses a WAL sender for that
    /// (`agent/src/postgres/connect/remote_sql.rs`).
    pub fn turns_members_away(&self, n: usize) -> bool {
        self.is_full(n) && self.has(Mutation::RejoinNeedsConnection)
    }

    /// Gets a connection for `pg_rewind`, and returns how long that takes (`agent/src/postgres/jobs/rewind_login.rs`).
    pub fn make_room(&mut self, n: usize) -> T {
        if !self.is_full(n) || self.conditions.lasting.crowd != Some(Crowd::Superusers) {
            return 0;
        }
        self.cover("room-made");
        self.nodes[n].pg.waiters.pop();
        nanos(self.config.native.patience.duration())
    }

    fn write_in_the_background(&mut self, n: usize) {
        if self.nodes[n].pg.loads {
            self.load_in_bulk(n);
        }
        if self.archives && self.rng.u32(0..12) == 0 {
            self.archive_wal(n);
        }
    }

    /// One commit: flushed here, then acknowledged by whatever rule PostgreSQL has loaded.
    pub fn write(&mut self, n: usize) {
        let bytes = self.rng.u64(80..400);
        let disk = &mut self.nodes[n].disk;
        disk.flush += bytes;
        disk.replay = disk.flush;
        let (branch, lsn) = (disk.branch, disk.flush);
        self.branches[branch].end = lsn;
        self.commits.push(Commit {
            branch,
            lsn,
            node: n,
            strict: false,
            acked_at: None,
        });
        let commit = self.commits.len() - 1;
        self.commit_is_guarded(n);
        if self.nodes[n].pg.defined {
            self.nodes[n].pg.waiters.push((lsn, commit));
        } else {
            self.cover("commit-without-standby");
            self.acknowledge(n, commit);
        }
        self.flushed(n);
    }
}
