//! Streaming replication: connections whose two ends detect a failure independently, acknowledgements, and
//! `synchronous_standby_names` as WAL senders and the checkpointer apply it.

use super::super::clock::{MS, T};
use super::super::network::Plane;
use super::super::world::{Ev, World};
use super::{HELD, Run, Step};
use proto::core::judge::standby_names::{Form, ParsedNames};
use proto::core::seen::Upstream;
use std::rc::Rc;

/// A walsender and its walreceiver; each end notices by itself that the other is gone.
#[derive(Clone, Debug)]
pub struct Conn {
    pub id: u32,
    pub standby: usize,
    pub primary: usize,
    pub standby_open: bool,
    pub primary_open: bool,
    /// `synchronous_standby_names` as this WAL sender has loaded it; `None` if it is empty.
    pub names: Option<Rc<ParsedNames>>,
    pub acked: u64,
    pub broken_since: Option<T>,
    /// WAL has arrived on this connection, so later messages cannot move the position back.
    pub heard: bool,
    /// The WAL sender has more to send than the standby can take at once.
    pub behind: bool,
}

/// One in this many connection attempts to an unreachable source hangs: only its first packet gets through, or it never
/// learns that the source is gone.
const HANGS: u8 = 16;

/// The size of a WAL segment in bytes. It is small, like all WAL in the simulator.
pub(super) const SEGMENT: u64 = 0x1_0000;

/// The bytes of WAL that a standby can receive in the time `HELD`.
const CHUNK: u64 = 1 << 20;

/// `wal_retrieve_retry_interval`: how often a standby without an upstream tries the archive.
const RETRIEVE_RETRY: T = 5_000 * MS;

impl World {
    pub fn upstream_node(upstream: &Upstream) -> Option<usize> {
        match upstream {
            Upstream::Member { name, .. } | Upstream::Voter { name, .. } => {
                name.as_str().get(1..)?.parse().ok()
            }
            Upstream::Remote { host, .. } => host.as_ref()?.get(1..)?.parse().ok(),
            Upstream::None => None,
        }
    }

    /// Packets pass, and both ends run.
    fn link_ok(&self, a: usize, b: usize) -> bool {
        let up = |n: usize| self.nodes[n].powered && self.nodes[n].frozen == 0;
        up(a) && up(b) && self.net.both(Plane::Pg, a, b)
    }

    pub(super) fn reconnect(&mut self, n: usize) {
        let pg = &self.nodes[n].pg;
        let connects = pg.conn.is_some() || pg.hanging.is_some() || self.rest_of_lookup(n) > 0;
        if pg.run != Run::Running || !pg.in_recovery || connects || pg.promoting {
            return;
        }
        let node = &self.nodes[n];
        if node.disk.replay == node.disk.flush {
            // `restore_command` runs before the standby connects.
            if self.waits_for_archive(n, Step::Reconnect) {
                return;
            }
            self.restore_wal(n);
        }
        let alone = Self::upstream_node(&self.nodes[n].pg.upstream).is_none();
        if alone && self.archives {
            self.pg_after(n, RETRIEVE_RETRY, Step::Reconnect);
        }
        if alone || self.replays_first(n) {
            return;
        }
        let node = &mut self.nodes[n];
        if node.pg.received == 0 {
            node.pg.received = node.disk.flush - node.disk.flush % SEGMENT;
        }
        if self.lookup_fails(n) {
            return;
        }
        self.nodes[n].pg.hanging = Some(self.now);
        let wait = self.rng.u64(MS..8 * MS);
        self.pg_after(n, wait, Step::Connected);
    }

    /// A frozen machine resumes, and responds to the WAL receivers that waited for it.
    pub fn answers_again(&mut self, source: usize) {
        for n in 0..self.nodes.len() {
            if self.nodes[n].pg.hangs_on == Some(source) {
                self.nodes[n].pg.hangs_on = None;
                self.pg_after(n, MS, Step::Connected);
            }
        }
    }

    /// Completes a connection attempt, with or without a response from the source.
    pub(super) fn connected(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        let gone = pg.run != Run::Running || !pg.in_recovery || pg.conn.is_some();
        let source = Self::upstream_node(&pg.upstream);
        let (Some(_), Some(source), false) = (pg.hanging, source, gone) else {
            return;
        };
        if source < self.nodes.len() && source != n && self.link_ok(n, source) {
            self.nodes[n].pg.hanging = None;
            self.connect(n, source);
        } else if self.rng.u8(0..HANGS) == 0 {
            self.cover("receiver-hangs");
            let stands = self.nodes.get(source).is_some_and(|node| node.frozen > 0);
            self.nodes[n].pg.hangs_on = stands.then_some(source);
            return;
        }
        self.nodes[n].pg.hanging = None;
        if self.nodes[n].pg.conn.is_none() {
            let wait = self.rng.u64(150..350) * MS;
            self.pg_after(n, wait, Step::Reconnect);
        }
    }

    fn connect(&mut self, n: usize, source: usize) {
        if !self.nodes[source].pg.is_open()
            || self.nodes[source].logins_refused > 0
            || self.lacks_slot(n, source)
            || self.nodes[source].disk.system != self.nodes[n].disk.system
        {
            return;
        }
        let theirs = (
            self.nodes[source].disk.branch,
            self.nodes[source].disk.flush,
        );
        let mine = &self.nodes[n].disk;
        let (branch, replay) = (mine.branch, mine.replay);
        let newest = self.branches[theirs.0].tli;
        if self.nodes[n]
            .pg
            .target
            .is_some_and(|target| target < newest)
        {
            return;
        }
        let same_number = self.branches[branch].tli == newest;
        if !self.holds(theirs.0, theirs.1, (branch, replay)) {
            if same_number && branch != theirs.0 && replay <= theirs.1 {
                self.cover("same-number-refused");
            }
            // Two timelines with the same number and the same switch point cannot be distinguished.
            let twin = self.of_number(theirs.0, self.branches[branch].tli);
            let alike =
                twin.is_some_and(|t| t != branch && self.history(branch) == self.history(t));
            self.checks.twins |= alike
                && match self.was_reverted(source) {
                    true => replay <= theirs.1 && self.announced(source),
                    false => {
                        !self.checks.by_hand.is_empty() || self.checks.wiped || self.checks.restored
                    }
                };
            // After an archived segment the standby requests the next one, which the source refuses before any report.
            if self.nodes[n].disk.restored_to != replay {
                self.says_more_than_is_there(n, source);
            }
            return;
        }
        // WAL that was received beyond the timeline's switch point is overwritten.
        let id = self.walsender(n, source, 0);
        self.nodes[n].pg.conn = Some(id);
        self.acquire_slot(n, source, id);
        self.send_wal(id);
    }

    /// Starts a WAL sender for this standby, with the position that the standby has reported.
    fn walsender(&mut self, standby: usize, primary: usize, acked: u64) -> u32 {
        self.conn_ids += 1;
        let id = self.conn_ids;
        let names = self.nodes[primary].pg.parsed.clone();
        self.conns.insert(
            id,
            Conn {
                id,
                standby,
                primary,
                standby_open: true,
                primary_open: true,
                names,
                acked,
                broken_since: None,
                heard: false,
                behind: false,
            },
        );
        id
    }

    /// The branch with this timeline number among `branch` and its ancestors.
    fn of_number(&self, branch: usize, tli: u32) -> Option<usize> {
        let mut at = branch;
        while self.branches[at].tli != tli {
            (at, _) = self.branches[at].parent?;
        }
        Some(at)
    }

    /// A WAL receiver first reports its replay position, even from another timeline. The source treats that as the
    /// flush position until it finds that there is nothing to stream (`agent/tests/drivers/real_postgres/jobs.rs`).
    fn says_more_than_is_there(&mut self, n: usize, source: usize) {
        let Some(names) = &self.nodes[source].pg.parsed else {
            return;
        };
        let name = &self.names[n];
        let listed = |listed: &String| name.same_standby(listed) || listed == "*";
        if !self.nodes[source].pg.writable() || !names.names.iter().any(listed) {
            return;
        }
        let id = self.walsender(n, source, self.nodes[n].disk.replay);
        let before = self.checks.strict_acks;
        self.release(id);
        self.conns.remove(&id);
        if self.checks.strict_acks > before && !self.checks.twins {
            let (standby, primary) = (&self.names[n], &self.names[source]);
            self.fail(format!(
                "S3: {standby}, which has diverged, let a commit of {primary} return"
            ));
        }
    }

    fn send_wal(&mut self, id: u32) {
        let Some(conn) = self.conns.get(&id) else {
            return;
        };
        let (from, to) = (conn.primary, conn.standby);
        if !conn.primary_open || !self.link_ok(from, to) {
            return;
        }
        let disk = &self.nodes[from].disk;
        // Cascading: a standby forwards the WAL that it has received.
        let (branch, lsn) = (disk.branch, disk.flush);
        let theirs = &self.nodes[to].disk;
        let behind = theirs.branch == branch && lsn > theirs.flush + CHUNK;
        let (lsn, transfer) = if behind {
            (theirs.flush + CHUNK, HELD)
        } else {
            (lsn, 0)
        };
        let wait = transfer + self.latency(Plane::Pg, from, to);
        self.conns.get_mut(&id).unwrap().behind = behind;
        if behind {
            let busy = &mut self.nodes[to].pg.busy_until;
            *busy = (self.now + wait).max(*busy);
        }
        self.after(wait, Ev::Wal { id, branch, lsn });
    }

    pub(super) fn streaming_from(&self, n: usize) -> Vec<u32> {
        let from = self.conns.values().filter(|c| c.primary == n);
        from.map(|c| c.id).collect()
    }

    /// Sends newly flushed WAL to the standbys that stream from this node.
    pub fn flushed(&mut self, n: usize) {
        for id in self.streaming_from(n) {
            self.send_wal(id);
        }
    }

    pub fn wal_arrived(&mut self, id: u32, branch: usize, lsn: u64) {
        let Some(conn) = self.conns.get(&id).filter(|c| c.standby_open) else {
            return;
        };
        let n = conn.standby;
        if self.cannot_write(n) {
            return;
        }
        let first = !conn.heard;
        let source = conn.primary;
        let continues = conn.behind && lsn > self.nodes[n].disk.flush;
        let overflowed = self.nodes[source].disk.overflowed;
        let lag = self.nodes[n].replay_lag;
        let tli = self.branches[branch].tli;
        if self.nodes[n].pg.target.is_some_and(|target| target < tli) {
            return self.close_receiver(n);
        }
        let disk = &mut self.nodes[n].disk;
        if (disk.branch, disk.flush) != (branch, lsn) {
            if branch == disk.branch && lsn < disk.flush && disk.replay <= lsn {
                // The position moves back only at the start of streaming, when WAL beyond it is overwritten.
                if first {
                    disk.flush = lsn;
                }
            } else if branch > disk.branch || branch == disk.branch && lsn > disk.flush {
                // The standby never returns to an earlier branch: messages of one connection do not overtake each
                // other.
                (disk.branch, disk.flush) = (branch, lsn);
            }
            disk.max_tli = disk.max_tli.max(tli);
            disk.overflowed = overflowed;
            if lag == 0 {
                disk.replay = disk.flush;
            }
            self.nodes[n].pg.received = self.nodes[n].disk.flush;
            self.nodes[n].pg.closed &= overflowed;
            self.nodes[n].pg.wal_changed = self.now;
        }
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.heard = true;
        }
        let wait = self.rng.u64(MS / 5..3 * MS) + self.latency(Plane::Pg, n, source);
        let lsn = self.nodes[n].disk.flush;
        self.after(wait, Ev::Ack { id, lsn });
        if continues {
            self.send_wal(id);
        }
        self.flushed(n);
    }

    pub fn acked(&mut self, id: u32, lsn: u64) {
        let Some(conn) = self.conns.get_mut(&id).filter(|c| c.primary_open) else {
            return;
        };
        let (a, b) = (conn.primary, conn.standby);
        if !self.link_ok(a, b) {
            return;
        }
        let conn = self.conns.get_mut(&id).unwrap();
        // A WAL sender handles a pending reload before it reads a reply.
        conn.names = self.nodes[a].pg.parsed.clone();
        conn.acked = conn.acked.max(lsn);
        self.slot_confirmed(a, id, lsn);
        self.release(id);
    }

    /// The position that the synchronous standbys have confirmed; `None` if there are too few. A standby that
    /// reconnects before its old walsender has noticed counts twice, unless its slot admits only one walsender.
    pub(super) fn released_to(&self, primary: usize, names: &ParsedNames) -> Option<u64> {
        let count = usize::try_from(names.count).unwrap_or(0);
        // The standby, its place in `synchronous_standby_names`, and its WAL position.
        let mut found: Vec<(usize, usize, u64)> = Vec::new();
        let foreign = self.foreign_ack(primary, names);
        found.extend(foreign.map(|(at, acked)| (usize::MAX, at, acked)));
        let open = |c: &&Conn| c.primary == primary && c.primary_open;
        for conn in self.conns.values().filter(open) {
            let name = &self.names[conn.standby];
            let listed = |listed: &String| name.same_standby(listed) || listed == "*";
            let Some(at) = names.names.iter().position(listed) else {
                continue;
            };
            match found
                .iter_mut()
                .find(|(of, ..)| *of == conn.standby && self.config.use_slots)
            {
                Some((.., acked)) => *acked = conn.acked.max(*acked),
                None => found.push((conn.standby, at, conn.acked)),
            }
        }
        if count == 0 || found.len() < count {
            return None;
        }
        match names.form {
            Form::First => {
                found.sort_by_key(|(_, at, _)| *at);
                found.iter().take(count).map(|(.., lsn)| *lsn).min()
            }
            Form::Any => {
                found.sort_by_key(|(.., lsn)| std::cmp::Reverse(*lsn));
                found.get(count - 1).map(|(.., lsn)| *lsn)
            }
        }
    }

    /// A WAL sender releases waiting commits by the `synchronous_standby_names` that it has loaded, if its standby is
    /// listed.
    pub(super) fn release(&mut self, id: u32) {
        let conn = &self.conns[&id];
        let (primary, standby) = (conn.primary, conn.standby);
        if self.nodes[primary].pg.waiters.is_empty() {
            return;
        }
        let Some(names) = conn.names.clone() else {
            return;
        };
        let listed = |n: &String| self.names[standby].same_standby(n) || n == "*";
        if !names.names.iter().any(listed) {
            return;
        }
        if let Some(upto) = self.released_to(primary, &names) {
            self.wake_waiters(primary, upto);
        }
    }

    pub(super) fn wake_waiters(&mut self, n: usize, upto: u64) {
        let waiters = std::mem::take(&mut self.nodes[n].pg.waiters);
        let (done, left): (Vec<_>, Vec<_>) = waiters.into_iter().partition(|(lsn, _)| *lsn <= upto);
        self.nodes[n].pg.waiters = left;
        for (_, commit) in done {
            self.acknowledge(n, commit);
        }
    }

    // --- broken connections -----------------------------------------------------------------------

    /// Terminates a WAL receiver that has been connecting for `limit`. PostgreSQL starts a new one.
    pub fn end_receiver(&mut self, n: usize, limit: T) {
        let pg = &mut self.nodes[n].pg;
        if pg.hanging.is_some_and(|since| self.now - since >= limit) {
            pg.hanging = None;
            self.cover("receiver-ended");
            self.pg_after(n, 10 * MS, Step::Reconnect);
        }
    }

    pub fn close_receiver(&mut self, n: usize) {
        self.nodes[n].pg.hanging = None;
        if let Some(id) = self.nodes[n].pg.conn.take() {
            self.close_end(id, n);
        }
    }

    /// The process at one end is gone; the other end learns of it when packets pass.
    pub(super) fn close_end(&mut self, id: u32, n: usize) {
        let Some(conn) = self.conns.get(&id) else {
            return;
        };
        let (standby, primary) = (conn.standby, conn.primary);
        let told = self.link_ok(standby, primary);
        if n == standby || told {
            self.standby_end_closed(id);
        }
        if n == primary || told {
            self.conns
                .get_mut(&id)
                .into_iter()
                .for_each(|c| c.primary_open = false);
        }
        let over = self
            .conns
            .get(&id)
            .is_some_and(|c| !c.primary_open && !c.standby_open);
        if over {
            self.conns.remove(&id);
        }
    }

    pub fn close_connections(&mut self, n: usize) {
        let ids: Vec<u32> = self.conns.keys().copied().collect();
        for id in ids {
            self.close_from(id, n);
        }
    }

    fn close_from(&mut self, id: u32, n: usize) {
        let Some(conn) = self.conns.get(&id) else {
            return;
        };
        if conn.standby == n {
            self.nodes[n].pg.conn = None;
        }
        if conn.standby == n || conn.primary == n {
            self.close_end(id, n);
        }
    }

    fn standby_end_closed(&mut self, id: u32) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let n = conn.standby;
        conn.standby_open = false;
        if self.nodes[n].pg.conn == Some(id) {
            self.nodes[n].pg.conn = None;
            let wait = self.rng.u64(20..150) * MS;
            self.pg_after(n, wait, Step::Reconnect);
        }
    }

    /// After any change of the network or of a node: connections that work again continue, and the others time out.
    pub fn relink(&mut self) {
        let ids: Vec<u32> = self.conns.keys().copied().collect();
        for id in ids {
            let Some(conn) = self.conns.get(&id).cloned() else {
                continue;
            };
            let ok = self.link_ok(conn.standby, conn.primary);
            match (ok, conn.broken_since) {
                (true, Some(_)) => {
                    self.conns.get_mut(&id).unwrap().broken_since = None;
                    if conn.primary_open && conn.standby_open {
                        self.send_wal(id);
                    } else if conn.primary_open && !self.config.use_slots {
                        // The old WAL sender learns of the reset only at its next retransmission.
                        self.conns.get_mut(&id).unwrap().broken_since = conn.broken_since;
                        let since = conn.broken_since.unwrap_or_default();
                        self.after(
                            1_000 * MS,
                            Ev::ConnTimeout {
                                id,
                                since,
                                standby: false,
                            },
                        );
                    } else {
                        let closed = if conn.primary_open {
                            conn.standby
                        } else {
                            conn.primary
                        };
                        self.close_end(id, closed);
                    }
                }
                (false, None) => {
                    self.conns.get_mut(&id).unwrap().broken_since = Some(self.now);
                    // The next packet, PostgreSQL's timeouts, or shorter ones that the operator has set.
                    let ms = if self.net.rejects(conn.standby, conn.primary) {
                        1..300
                    } else if self.rng.u8(0..4) > 0 {
                        30_000..60_000
                    } else {
                        1_500..5_000
                    };
                    let (a, b) = (self.rng.u64(ms.clone()) * MS, self.rng.u64(ms) * MS);
                    let since = self.now;
                    self.after(
                        a,
                        Ev::ConnTimeout {
                            id,
                            since,
                            standby: true,
                        },
                    );
                    self.after(
                        b,
                        Ev::ConnTimeout {
                            id,
                            since,
                            standby: false,
                        },
                    );
                }
                (true, None) | (false, Some(_)) => {}
            }
        }
    }

    pub fn conn_timeout(&mut self, id: u32, since: T, standby: bool) {
        let Some(conn) = self.conns.get(&id) else {
            return;
        };
        if conn.broken_since != Some(since) {
            return;
        }
        let n = if standby { conn.standby } else { conn.primary };
        self.close_end(id, n);
    }
}
