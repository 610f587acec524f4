//! PostgreSQL: WAL as a tree of branches, processes, promotion, crashes, orphans.

mod archive;
mod fetch;
mod foreign;
mod load;
mod lookups;
mod recovery;
mod reload;
mod sample;
mod slots;
mod streaming;
mod wal;

use super::clock::{MS, SEC, T};
use super::world::{Ev, World};
use crate::trace::Tag;
pub use foreign::Foreigner;
use proto::core::judge::standby_names::{ParsedNames, parse_names};
use proto::core::seen::{ControlState, DataDir, Led, StoredGrant, Upstream};
use proto::ids::Epoch;
use std::rc::Rc;
pub use streaming::Conn;
pub use wal::Branch;

#[derive(Clone, Debug)]
pub struct Commit {
    pub branch: usize,
    pub lsn: u64,
    pub node: usize,
    /// The commit must not be lost: it was acknowledged in synchronous mode, or was visible to clients that may read
    /// only replicated commits.
    pub strict: bool,
    pub acked_at: Option<T>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Run {
    Gone,
    Orphans,
    Starting,
    Running,
    Stopping,
}

/// The state of a server's processes.
#[derive(Clone, Debug)]
pub struct Pg {
    pub life: u32,
    pub run: Run,
    pub in_recovery: bool,
    pub shown: Rc<str>,
    /// The parsed form of `synchronous_standby_names`.
    pub parsed: Option<Rc<ParsedNames>>,
    /// `sync_standbys_defined`, which only the checkpointer sets: without it no commit waits.
    pub defined: bool,
    pub names_gen: u32,
    pub upstream: Upstream,
    /// The numeric `recovery_target_timeline`. The standby follows no source to another timeline.
    pub target: Option<u32>,
    /// The loaded configuration lacks `restore_command`.
    pub archive_off: bool,
    pub fetch: Option<fetch::Fetch>,
    /// The step that is being repeated, because its calls of `restore_command` have ended.
    pub fetched_for: Option<Step>,
    pub unfetched: fetch::Unfetched,
    /// `primary_conninfo` has the upstream's address, and not only its name.
    pub is_pinned: bool,
    pub looks_up_until: T,
    /// Since when the shutdown has waited for an `archive_command` that never returns.
    pub archiver_hangs_since: Option<T>,
    pub conn: Option<u32>,
    /// Since when the WAL receiver has been connecting. It waits for ever if the source never responds.
    pub hanging: Option<T>,
    /// The frozen machine that the WAL receiver waits for, and that responds when it resumes.
    pub hangs_on: Option<usize>,
    /// Until this time the standby replays the WAL that it had at its start.
    pub replays_until: Option<T>,
    /// The reported receive position: none until a WAL receiver was requested since the start, and then the beginning
    /// of a segment until WAL arrives.
    pub received: u64,
    pub waiters: Vec<(u64, usize)>,
    pub silent_until: T,
    /// End of WAL after a crash recovery: visible to readers, acknowledged or not.
    pub recovered: Option<u64>,
    pub promoting: bool,
    /// Every process was killed, and some wait for the disk.
    pub killed: bool,
    /// The promotion was started by an operator, not by the agent.
    pub by_hand: bool,
    /// Since when the server has been writable.
    pub writable_since: Option<T>,
    /// When the last immediate checkpoint began, and when it ends.
    pub checkpoint_began: Option<T>,
    pub checkpoint_until: T,
    /// When that checkpoint began, commits were expected to keep waiting: for a standby that streamed, or strictly.
    pub waits_were_wanted: bool,
    /// The server was promoted, and has not been given synchronous standbys since.
    pub is_newly_promoted: bool,
    /// The end of work that grows with the database: see [`World::is_busy`].
    pub busy_until: T,
    /// How often the postmaster has recovered from a killed backend.
    pub resets: u32,
    /// The standby is consistent and streams, but accepts no connections. After an overflowed snapshot of the running
    /// transactions it needs a complete one, which only a primary writes.
    pub closed: bool,
    /// When the standby last got WAL, or became consistent.
    pub wal_changed: T,
    /// The guardian has refused to supervise this server.
    pub unguarded: bool,
    /// A session loads data in bulk.
    pub loads: bool,
    /// The member that held the lock when this standby last got WAL from the archive.
    pub restored_under: Option<usize>,
    /// This is the remote primary of a standby cluster, which the checks of writable servers ignore.
    pub remote: bool,
}

impl Default for Pg {
    fn default() -> Self {
        Self::new()
    }
}

impl Pg {
    pub fn new() -> Self {
        Self {
            life: 0,
            run: Run::Gone,
            in_recovery: true,
            shown: "".into(),
            parsed: None,
            defined: false,
            names_gen: 0,
            upstream: Upstream::None,
            target: None,
            archive_off: false,
            fetch: None,
            fetched_for: None,
            unfetched: Default::default(),
            is_pinned: false,
            looks_up_until: 0,
            archiver_hangs_since: None,
            conn: None,
            hanging: None,
            hangs_on: None,
            replays_until: None,
            received: 0,
            waiters: Vec::new(),
            silent_until: 0,
            recovered: None,
            promoting: false,
            killed: false,
            by_hand: false,
            writable_since: None,
            checkpoint_began: None,
            checkpoint_until: 0,
            waits_were_wanted: false,
            is_newly_promoted: false,
            busy_until: 0,
            resets: 0,
            unguarded: false,
            loads: false,
            closed: false,
            wal_changed: 0,
            restored_under: None,
            remote: false,
        }
    }

    /// A postmaster or a child of one exists.
    pub fn lives(&self) -> bool {
        self.run != Run::Gone
    }

    /// Whether this is a stopping primary that has written its shutdown checkpoint.
    pub fn has_ended(&self, disk: &Disk) -> bool {
        self.run == Run::Stopping && !self.in_recovery && disk.state == ControlState::ShutDown
    }

    pub fn is_open(&self) -> bool {
        self.run == Run::Running && !self.closed
    }

    pub fn writable(&self) -> bool {
        matches!(self.run, Run::Running | Run::Orphans) && !self.in_recovery && !self.remote
    }
}

/// What survives a crash.
#[derive(Clone, Debug)]
pub struct Disk {
    pub dir: DataDir,
    pub system: u64,
    pub branch: usize,
    pub flush: u64,
    pub replay: u64,
    pub state: ControlState,
    /// The minimum recovery point: the WAL position at which a standby is consistent after a crash.
    pub consistent: u64,
    /// The data directory was rewound while its source wrote, and is consistent only when it has streamed.
    pub lacks_wal: bool,
    /// Every snapshot of running transactions since the last checkpoint has overflowed.
    pub overflowed: bool,
    /// Where the last segment from the archive ended.
    pub restored_to: u64,
    /// The last checkpoint is that of a backup that an operator has tried as a primary.
    pub was_tried: bool,
    pub ckpt: u64,
    pub ckpt_tli: u32,
    pub signal: bool,
    pub max_tli: u32,
    pub cut_off_epoch: Option<Epoch>,
    pub wal_epoch: Epoch,
    pub led: Option<Led>,
    pub remembered: Option<Box<proto::core::seen::Remembered>>,
    pub stored_grant: StoredGrant,
    pub slots: Vec<slots::Slot>,
    pub pages: crate::damage::Pages,
}

impl Disk {
    pub fn empty() -> Self {
        Self {
            dir: DataDir::Empty,
            system: 0,
            branch: 0,
            flush: 0,
            replay: 0,
            state: ControlState::Unknown,
            consistent: 0,
            lacks_wal: false,
            restored_to: 0,
            overflowed: false,
            was_tried: false,
            ckpt: 0,
            ckpt_tli: 0,
            signal: false,
            max_tli: 0,
            cut_off_epoch: None,
            wal_epoch: Epoch(0),
            led: None,
            remembered: None,
            stored_grant: StoredGrant::Unknown,
            pages: Default::default(),
            slots: Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Up,
    Promoted,
    ShutdownRecord,
    Exit,
    OrphansGone,
    Reconnect,
    Connected,
    EndReceiver,
    Checkpoint,
    Replayed,
    Fetch,
}

const RECORD: u64 = 120;

/// How often a blocked server checks whether it can continue.
const HELD: T = 100 * MS;

impl World {
    // --- processes --------------------------------------------------------------------------------

    pub fn pg_after(&mut self, n: usize, wait: T, step: Step) {
        let life = self.nodes[n].pg.life;
        self.after(wait, Ev::Pg { n, life, step });
    }

    /// Launches the postmaster. `Err` says why the guardian refuses.
    pub fn start_postgres(
        &mut self,
        n: usize,
        standby: bool,
        names: String,
        upstream: Upstream,
    ) -> Result<(), String> {
        let node = &mut self.nodes[n];
        let ready = node
            .guard
            .as_ref()
            .is_some_and(|g| g.alive && !g.clock.is_fencing() && !g.killing);
        if !ready || node.pg.lives() {
            return Err("the guardian refuses".into());
        }
        if node.disk.dir != DataDir::Initialised || node.hidden > 0 {
            return Err(format!("cannot be started: {:?}", node.disk.dir));
        }
        node.disk.signal = standby;
        let pg = &mut node.pg;
        *pg = Pg {
            life: pg.life + 1,
            run: Run::Starting,
            in_recovery: true,
            defined: !names.is_empty(),
            parsed: parse_names(&names).map(Rc::new),
            shown: names.into(),
            upstream,
            ..Pg::new()
        };
        let slow = node.slow_until > self.now;
        let took = self.rng.u64(30..400) * MS + if slow { 6 * SEC } else { 0 };
        // A server does not start with an invalid configuration file.
        let refused = self.nodes[n].broken_files > 0;
        let step = if refused { Step::OrphansGone } else { Step::Up };
        let took = took + if refused { 0 } else { self.begin_recovery(n) };
        self.pg_after(n, took, step);
        Ok(())
    }

    pub fn pg_step(&mut self, n: usize, life: u32, step: Step) {
        if self.nodes[n].pg.life != life {
            return;
        }
        match step {
            Step::Up | Step::Promoted | Step::ShutdownRecord | Step::Exit if self.hangs(n) => {
                self.pg_after(n, HELD, step);
            }
            Step::Up => self.up(n),
            Step::Promoted => self.promoted(n),
            Step::ShutdownRecord => self.shutdown_record(n),
            Step::Exit => self.exit_when_sent(n),
            Step::OrphansGone => self.gone(n),
            Step::Reconnect => self.reconnect(n),
            Step::Connected => self.connected(n),
            Step::EndReceiver => self.close_receiver(n),
            Step::Checkpoint => self.checkpointed(n),
            Step::Replayed => self.replayed(n),
            Step::Fetch => self.fetch_continues(n),
        }
    }

    fn up(&mut self, n: usize) {
        if self.nodes[n].pg.run != Run::Starting {
            return;
        }
        let standby = self.nodes[n].disk.signal;
        // The server runs `restore_command` before it is consistent.
        if standby && self.waits_for_archive(n, Step::Up) {
            return;
        }
        if standby && !self.finds_its_way(n) {
            self.cover("lost-its-way");
            return self.gone(n);
        }
        if standby && !self.becomes_consistent(n) {
            return self.pg_after(n, HELD, Step::Up);
        }
        let unclean = self.nodes[n].disk.state != ControlState::ShutDown;
        self.nodes[n].pg.run = Run::Running;
        self.tell(n, Tag::Pg, || {
            format!("up as a {}", if standby { "standby" } else { "primary" })
        });
        if standby {
            let node = &mut self.nodes[n];
            (node.pg.closed, node.pg.wal_changed) = (node.disk.overflowed, self.now);
            if node.pg.closed {
                self.cover("consistent-and-closed");
            }
            self.replay_what_is_there(n);
            self.nodes[n].disk.state = ControlState::InArchiveRecovery;
            self.looks_for_source(n);
        } else {
            self.own_branch(n);
            let end = self.append(n, RECORD);
            let tli = self.branches[self.nodes[n].disk.branch].tli;
            let node = &mut self.nodes[n];
            node.pg.in_recovery = false;
            node.pg.recovered = unclean.then_some(end);
            node.disk.overflowed = false;
            node.disk.state = ControlState::InProduction;
            (node.disk.ckpt, node.disk.ckpt_tli) = (end - RECORD, tli);
            self.became_writable(n, "started as a primary");
            self.flushed(n);
        }
        self.probe_now(n);
    }

    pub fn promote_postgres(&mut self, n: usize, above: u32) {
        let node = &mut self.nodes[n];
        if node.pg.run != Run::Running || !node.pg.in_recovery || node.pg.promoting {
            return;
        }
        node.pg.promoting = true;
        // History files mark these timeline numbers as taken.
        node.disk.max_tli = node.disk.max_tli.max(above);
        let behind = node.disk.replay < node.disk.flush;
        // All local WAL is replayed first.
        let replays = node
            .pg
            .replays_until
            .map_or(0, |until| until.saturating_sub(self.now));
        let backlog = if behind && replays == 0 {
            self.begin_work(n)
        } else {
            0
        };
        let replays = replays.max(if behind { SEC + backlog } else { 0 });
        let took = self.rng.u64(20..120) * MS + replays + self.conditions.promotion;
        if !behind {
            let wait = self.rng.u64(0..15 * MS);
            self.pg_after(n, wait, Step::EndReceiver);
        } else {
            self.pg_after(n, took - 15 * MS, Step::EndReceiver);
        }
        self.pg_after(n, took, Step::Promoted);
    }

    fn promoted(&mut self, n: usize) {
        if self.nodes[n].pg.run != Run::Running {
            return;
        }
        if self.rest_of_lookup(n) > 0 {
            return self.pg_after(n, HELD, Step::Promoted);
        }
        if self.waits_for_archive(n, Step::Promoted) {
            return;
        }
        self.close_receiver(n);
        self.restore_wal(n);
        self.archive_spares_the_standbys(n);
        let disk = &mut self.nodes[n].disk;
        let known = disk.max_tli.max(self.branches[disk.branch].tli);
        let tli = known.max(self.highest_fetched(n)) + 1;
        let disk = &mut self.nodes[n].disk;
        self.branches.push(Branch {
            tli,
            parent: Some((disk.branch, disk.flush)),
            end: disk.flush,
            writer: n,
        });
        let branch = self.branches.len() - 1;
        disk.branch = branch;
        disk.max_tli = tli;
        disk.signal = false;
        disk.overflowed = false;
        disk.state = ControlState::InProduction;
        disk.replay = disk.flush;
        self.nodes[n].pg.in_recovery = false;
        self.nodes[n].pg.promoting = false;
        self.nodes[n].pg.closed = false;
        self.nodes[n].pg.replays_until = None;
        if std::mem::take(&mut self.nodes[n].pg.by_hand) {
            self.checks.hand_made.insert(self.branches.len() - 1);
            self.checks.by_hand.insert(n, self.now);
        }
        self.archive_history(branch);
        self.append(n, RECORD);
        self.number_is_new(n);
        self.promotions += 1;
        self.became_writable(n, "promoted");
        self.tell(n, Tag::Pg, || format!("promoted, timeline {tli}"));
        self.flushed(n);
        self.pg_after(n, 6 * SEC + self.conditions.checkpoint, Step::Checkpoint);
        self.probe_now(n);
    }

    pub fn checkpointed(&mut self, n: usize) {
        if self.nodes[n].pg.run != Run::Running || self.nodes[n].pg.in_recovery {
            return;
        }
        let end = self.append(n, RECORD);
        let tli = self.branches[self.nodes[n].disk.branch].tli;
        let disk = &mut self.nodes[n].disk;
        (disk.ckpt, disk.ckpt_tli) = (end - RECORD, tli);
        self.flushed(n);
    }

    /// SIGINT: sessions end without a response, then the shutdown checkpoint.
    pub fn stop_fast(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        match node.pg.run {
            Run::Running | Run::Starting => {}
            Run::Gone | Run::Orphans | Run::Stopping => return,
        }
        let was_up = node.pg.run == Run::Running;
        node.pg.run = Run::Stopping;
        node.pg.waiters.clear();
        self.no_longer_writable(n);
        let slow = self.nodes[n].slow_until > self.now;
        let took = self.rng.u64(20..200) * MS + if slow { 8 * SEC } else { 0 };
        let writes = if was_up { self.begin_checkpoint(n) } else { 0 };
        self.nodes[n].pg.busy_until = self.now + writes;
        let step = if was_up {
            Step::ShutdownRecord
        } else {
            Step::OrphansGone
        };
        self.close_receiver(n);
        self.pg_after(n, took + writes + self.rest_of_lookup(n), step);
    }

    fn shutdown_record(&mut self, n: usize) {
        if self.nodes[n].pg.run != Run::Stopping {
            return;
        }
        if self.nodes[n].pg.in_recovery {
            let disk = &mut self.nodes[n].disk;
            disk.state = ControlState::ShutDownInRecovery;
            disk.consistent = disk.replay;
            self.gone(n);
            return;
        }
        let end = self.append(n, RECORD);
        let tli = self.branches[self.nodes[n].disk.branch].tli;
        let disk = &mut self.nodes[n].disk;
        disk.state = ControlState::ShutDown;
        disk.overflowed = false;
        (disk.ckpt, disk.ckpt_tli) = (end - RECORD, tli);
        self.flushed(n);
        // Then the archiver continues until everything is archived.
        let behind = self.nodes[n].slow_until > self.now;
        let archives = if behind { 6 * SEC } else { 0 };
        match self.conditions.lasting.archive.delays_shutdown() {
            Some(delay) => self.pg_after(n, 5 * MS + archives + delay, Step::Exit),
            None => self.nodes[n].pg.archiver_hangs_since = Some(self.now),
        }
    }

    /// A primary exits when every connected walsender has sent everything.
    fn exit_when_sent(&mut self, n: usize) {
        if self.nodes[n].pg.run != Run::Stopping {
            return;
        }
        let end = self.nodes[n].disk.flush;
        // The agent terminates the WAL sender of a standby that has been silent for a while.
        let silent = |c: &Conn| {
            let sick = self.nodes[c.standby].sick.map(|(_, since)| since);
            c.broken_since
                .or(sick)
                .is_some_and(|since| self.now > since + 10 * SEC)
        };
        let waits = (self.conns.values())
            .any(|c| c.primary == n && c.primary_open && c.acked < end && !silent(c));
        if waits {
            self.pg_after(n, 20 * MS, Step::Exit);
        } else {
            self.gone(n);
        }
    }

    /// SIGQUIT or SIGKILL. `orphans`: how long backends outlive their postmaster.
    pub fn kill_postgres(&mut self, n: usize, orphans: T) {
        if !self.nodes[n].pg.lives() {
            return;
        }
        // The shutdown checkpoint is written when the last backend has ended, so none can outlive the postmaster then.
        if orphans == 0
            || self.nodes[n].pg.killed
            || self.nodes[n].pg.has_ended(&self.nodes[n].disk)
        {
            self.gone(n);
        } else {
            self.nodes[n].pg.run = Run::Orphans;
            self.tell(n, Tag::Pg, || "the postmaster was killed".to_owned());
            self.pg_after(n, orphans, Step::OrphansGone);
            self.probe_now(n);
        }
    }

    fn gone(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        pg.run = Run::Gone;
        (pg.busy_until, pg.checkpoint_until, pg.checkpoint_began) = (0, 0, None);
        pg.life += 1;
        pg.waiters.clear();
        pg.promoting = false;
        self.no_longer_writable(n);
        self.tell(n, Tag::Pg, || "no process is left".to_owned());
        self.close_connections(n);
        self.probe_now(n);
    }
}
