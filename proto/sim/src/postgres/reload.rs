//! A configuration reload: one process after another applies the new synchronous standbys and upstream.

use super::super::clock::MS;
use super::super::mutation::Mutation;
use super::super::world::{Ev, World};
use super::{Run, Step};
use proto::core::judge::standby_names::parse_names;
use proto::core::seen::{CommitWait, Upstream};
use std::rc::Rc;

impl World {
    /// Reloads the configuration, and returns whether it was applied. With an error in any file PostgreSQL applies
    /// nothing; the operator who fixes the file reloads again.
    pub fn reload(&mut self, n: usize, names: &str, upstream: &Upstream) -> bool {
        if self.nodes[n].broken_files > 0 {
            self.cover("reload-refused");
            self.nodes[n].unread = Some((names.into(), upstream.clone()));
            // The agent writes the settings again until PostgreSQL has loaded them.
            if let Some(agent) = self.nodes[n].agent.as_mut() {
                agent.applied.generation = 0;
            }
            return false;
        }
        self.nodes[n].unread = None;
        self.load_names(n, names);
        self.load_upstream(n, upstream);
        true
    }

    pub fn files_mended(&mut self, n: usize) {
        let unread = self.nodes[n].unread.take();
        if let Some((names, upstream)) = unread.filter(|_| self.nodes[n].pg.run == Run::Running) {
            self.reload(n, &names, &upstream);
        }
    }

    /// SIGHUP has been seen by the postmaster; its children follow one by one.
    pub fn load_names(&mut self, n: usize, names: &str) {
        if *self.nodes[n].pg.shown == *names || !self.nodes[n].pg.lives() {
            return;
        }
        let names: Rc<str> = names.into();
        let pg = &mut self.nodes[n].pg;
        pg.parsed = parse_names(&names).map(Rc::new);
        pg.is_newly_promoted &= names.is_empty();
        pg.shown = names;
        pg.names_gen += 1;
        let (life, names_gen) = (pg.life, pg.names_gen);
        let slow = self.nodes[n].slow_reload_until > self.now;
        let limit = if slow { 1_500 * MS } else { 25 * MS };
        for id in self.streaming_from(n) {
            let wait = self.rng.u64(0..limit);
            self.after(wait, Ev::NamesSeen { id, names_gen });
        }
        let wait = self.rng.u64(0..limit);
        self.after(wait, Ev::Defined { n, life, names_gen });
    }

    pub fn names_seen(&mut self, id: u32, names_gen: u32) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        // A process that reloads late reads the current contents of the file.
        let pg = &self.nodes[conn.primary].pg;
        if pg.names_gen == names_gen {
            conn.names = pg.parsed.clone();
            self.release(id);
        }
    }

    /// Whether the checkpointer is in a checkpoint without pauses. It reloads only afterwards, however long that takes.
    fn checkpointer_busy(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        node.slow_reload_until.max(node.pg.checkpoint_until) > self.now
    }

    /// What the agent finds out about the checkpointer.
    pub(super) fn commit_wait(&self, n: usize) -> CommitWait {
        let pg = &self.nodes[n].pg;
        let assumed = self.has(Mutation::NamesUnproved);
        match (pg.defined || assumed) && !pg.shown.is_empty() {
            true => CommitWait::Proved,
            false if pg.defined => CommitWait::Lingering,
            false => CommitWait::Pending,
        }
    }

    pub fn names_defined(&mut self, n: usize, life: u32, names_gen: u32) {
        let busy = self.checkpointer_busy(n);
        let pg = &mut self.nodes[n].pg;
        if pg.life != life || pg.names_gen != names_gen {
            return;
        }
        if busy {
            return self.after(200 * MS, Ev::Defined { n, life, names_gen });
        }
        pg.defined = !pg.shown.is_empty();
        if !pg.defined {
            self.wake_waiters(n, u64::MAX);
        }
    }

    pub fn load_upstream(&mut self, n: usize, upstream: &Upstream) {
        if self.nodes[n].pg.upstream == *upstream {
            return;
        }
        self.nodes[n].pg.upstream = upstream.clone();
        self.close_receiver(n);
        self.pg_after(n, 10 * MS, Step::Reconnect);
    }
}
