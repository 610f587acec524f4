//! Kills every process of the local PostgreSQL instance.
//!
//! Killing only the postmaster is not enough: busy backends outlive it and can still commit. Each pass suspends the
//! postmaster with SIGSTOP so that it cannot fork, lists the processes, and kills them. Passes repeat until no process
//! is found.

use super::proc::{self, Process};
use rustix::process::Signal;
use std::time::Duration;

/// Pause between two passes of listing and killing processes: long enough for a killed process to
/// exit, and short compared with the time allowed for killing PostgreSQL.
pub const PASS_INTERVAL: Duration = Duration::from_millis(2);

/// Entries reserved in the process list at startup, so that killing PostgreSQL allocates no memory
/// unless there are more processes.
const ROOM: usize = 8192;

/// Selects the processes that belong to the local PostgreSQL instance.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope<'a> {
    /// Includes server processes with this working directory; `None` disables this criterion.
    pub data_dir: Option<&'a [u8]>,
    /// The postmaster, and whatever descends from it.
    pub postmaster: Option<Process>,
    /// Includes all descendants of this process, but not the process itself. Used with the
    /// guardian's own pid: the guardian process is the parent of the postmaster and, as subreaper,
    /// of orphaned backends.
    pub under: Option<i32>,
    /// Excludes these processes and their descendants.
    pub spared: &'a [i32],
}

/// The result of one pass over the process list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pass {
    /// The number of PostgreSQL processes that were alive when the pass began.
    pub alive: u32,
    /// The processes could not be listed; `alive` means nothing.
    pub blind: bool,
}

/// Finds and kills PostgreSQL processes. Its lists are reused, so that killing need not allocate
/// memory.
#[derive(Debug)]
pub struct Sweeper {
    list: Vec<Process>,
    member: Vec<bool>,
}

impl Default for Sweeper {
    fn default() -> Self {
        Self {
            list: Vec::with_capacity(ROOM),
            member: Vec::with_capacity(ROOM),
        }
    }
}

impl Sweeper {
    /// Counts the running PostgreSQL processes in `scope`.
    pub fn count(&mut self, scope: &Scope<'_>) -> Pass {
        if proc::all(&mut self.list).is_err() {
            return Pass {
                alive: 0,
                blind: true,
            };
        }
        self.mark(scope);
        let alive = self.members().filter(|p| p.is_alive()).count();
        Pass {
            alive: u32::try_from(alive).unwrap_or(u32::MAX),
            blind: false,
        }
    }

    /// Returns the postmaster in this data directory, and whether any child of a postmaster runs
    /// there. A process whose parent is also a PostgreSQL process of that directory never counts as
    /// the postmaster.
    pub fn servers(&mut self, data_dir: &[u8]) -> (Option<Process>, bool) {
        let mut found = (None, false);
        if proc::all(&mut self.list).is_err() {
            return found;
        }
        for process in self.list.iter().filter(|p| p.is_alive()) {
            if !proc::is_server_in(process.pid, data_dir) {
                continue;
            }
            match proc::Server::of(process.pid) {
                Some(proc::Server::Postmaster) if !proc::is_server_in(process.parent, data_dir) => {
                    found.0 = Some(*process);
                }
                Some(proc::Server::Postmaster | proc::Server::Child) => found.1 = true,
                Some(proc::Server::Tool) | None => {}
            }
        }
        found
    }

    /// Kills all processes in `scope` once. Repeat until a pass finds none: a process that was forked between listing
    /// and killing is found by the next pass.
    pub fn kill(&mut self, scope: &Scope<'_>) -> Pass {
        if let Some(postmaster) = scope.postmaster {
            postmaster.signal(Signal::STOP);
        }
        let pass = self.count(scope);
        let postmaster = scope.postmaster.map_or(0, |p| p.pid);
        for process in self
            .members()
            .filter(|p| p.is_alive() && p.pid != postmaster)
        {
            process.signal(Signal::KILL);
        }
        // Kill the postmaster last, so that its children are not reparented before they are listed.
        if let Some(postmaster) = scope.postmaster {
            postmaster.signal(Signal::KILL);
        }
        pass
    }

    fn members(&self) -> impl Iterator<Item = &Process> {
        self.list
            .iter()
            .zip(&self.member)
            .filter(|(_, member)| **member)
            .map(|(p, _)| p)
    }

    /// Marks the processes in `scope`. The directory is checked last and only for the remaining processes, because
    /// that check can wait for a network file system.
    fn mark(&mut self, scope: &Scope<'_>) {
        self.list.sort_unstable_by_key(|p| p.pid);
        self.member.clear();
        let is_postmaster = |p: &Process| {
            scope
                .postmaster
                .is_some_and(|m| m.pid == p.pid && m.start == p.start)
        };
        self.member.extend(self.list.iter().map(is_postmaster));
        self.mark_descendants(scope);
        let Some(dir) = scope.data_dir else { return };
        for (process, member) in self.list.iter().zip(&mut self.member) {
            if !*member && process.is_alive() && !scope.spared.contains(&process.pid) {
                *member = proc::is_server_in(process.pid, dir);
            }
        }
        self.mark_descendants(scope);
    }

    fn mark_descendants(&mut self, scope: &Scope<'_>) {
        let Self { list, member } = self;
        let mut changed = true;
        while changed {
            changed = false;
            for i in 0..list.len() {
                let Some(p) = list.get(i) else { break };
                if member.get(i) == Some(&true) || scope.spared.contains(&p.pid) {
                    continue;
                }
                let parent = list.binary_search_by_key(&p.parent, |q| q.pid).ok();
                let of_member = parent.and_then(|at| member.get(at)) == Some(&true);
                if (scope.under == Some(p.parent) || of_member)
                    && let Some(slot) = member.get_mut(i)
                {
                    *slot = true;
                    changed = true;
                }
            }
        }
    }
}

/// Kills the processes in `scope` repeatedly, until none is left or `limit` has passed. Returns how
/// many processes the first pass found, or `None` if some remain. This function blocks, so the
/// guardian's main loop does not use it to kill PostgreSQL.
pub fn sweep(scope: &Scope<'_>, limit: Duration) -> Option<u32> {
    let mut sweeper = Sweeper::default();
    let begin = crate::clock::now();
    let mut first = None;
    loop {
        let pass = sweeper.kill(scope);
        let found = *first.get_or_insert(pass.alive);
        if pass.alive == 0 && !pass.blind {
            return Some(found);
        }
        if crate::clock::now().since(begin) >= limit {
            return None;
        }
        std::thread::sleep(PASS_INTERVAL);
    }
}
