//! Clients: unique commits on every node that accepts them, through HAProxy or directly, and their acknowledgements.

use super::clock::MS;
use super::network::{CLIENT, Plane};
use super::postgres::Commit;
use super::world::{Ev, World};

impl World {
    /// One round of all clients.
    pub fn clients(&mut self) {
        if !self.quiet {
            let mut writable = Vec::new();
            for n in 0..self.nodes.len() {
                let node = &self.nodes[n];
                let reached = self.net.both(Plane::Client, CLIENT, n) && node.powered;
                if node.pg.writable() && reached && node.frozen == 0 && !self.cannot_write(n) {
                    self.write(n);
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
