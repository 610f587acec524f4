//! A replication client that uses a member's name and is no member: the leader of a second site, or a copy of a standby.
//! It confirms each commit before any member does, and no election can use its WAL.

use super::super::clock::MS;
use super::super::world::World;
use super::Step;
use proto::core::judge::standby_names::ParsedNames;
use proto::core::seen::WalSender;
use proto::wal::Lsn;

#[derive(Clone, Debug)]
pub struct Foreigner {
    /// The member whose name it uses.
    name: usize,
    /// The server that it connects to.
    source: usize,
    /// It has the member's settings, including the slot.
    is_copy: bool,
    /// It runs on the member's machine.
    is_beside: bool,
    /// The pid of its WAL sender, and the incarnation of the server.
    conn: Option<(u32, u32)>,
    acked: u64,
}

impl World {
    /// A copy gets the slot because the member's connection breaks.
    pub fn foreigner_comes(&mut self, n: usize, dice: u32) {
        let Some(source) = self.primary() else { return };
        let name = match n == source {
            true => (n + 1) % self.nodes.len(),
            false => n,
        };
        let is_copy = dice % 2 == 1;
        self.foreigner = Some(Foreigner {
            name,
            source,
            is_copy,
            is_beside: dice % 8 >= 6,
            conn: None,
            acked: 0,
        });
        if is_copy {
            self.close_receiver(name);
            self.pg_after(name, 250 * MS, Step::Reconnect);
        }
        self.foreigner_streams();
    }

    /// Whether the client uses this member's name, so that no leader may count the member's confirmations.
    pub fn name_is_taken(&self, n: usize) -> bool {
        self.foreigner.as_ref().is_some_and(|f| f.name == n)
    }

    /// The client, if it is connected to this server.
    fn foreigner_at(&self, n: usize) -> Option<(&Foreigner, u32)> {
        let foreigner = self.foreigner.as_ref().filter(|f| f.source == n)?;
        let (pid, life) = foreigner.conn?;
        let pg = &self.nodes[n].pg;
        (pg.life == life && pg.writable()).then_some((foreigner, pid))
    }

    fn slot_of(&self, foreigner: &Foreigner) -> Option<String> {
        (foreigner.is_copy && self.config.use_slots).then(|| self.names[foreigner.name].slot_name())
    }

    pub(super) fn foreigner_holds(&self, n: usize, slot: &str) -> bool {
        let held = self.foreigner_at(n).and_then(|(f, _)| self.slot_of(f));
        held.is_some_and(|held| held == slot)
    }

    /// Reconnects if necessary, and confirms all WAL. It draws no random number, so other faults stay as they are.
    pub fn foreigner_streams(&mut self) {
        let Some(mut foreigner) = self.foreigner.clone() else {
            return;
        };
        let source = foreigner.source;
        let node = &self.nodes[source];
        if !node.pg.writable() || !node.powered || node.frozen > 0 {
            return;
        }
        (foreigner.acked, foreigner.conn) = match self.foreigner_at(source) {
            Some(_) => (node.disk.flush, foreigner.conn),
            None if self.slot_of(&foreigner).is_some()
                && self.lacks_slot(foreigner.name, source) =>
            {
                // The member has its slot back. A later break would be a new fault.
                self.foreigner = None;
                return;
            }
            None => {
                self.conn_ids += 1;
                (node.disk.flush, Some((self.conn_ids, node.pg.life)))
            }
        };
        self.foreigner = Some(foreigner);
        let names = self.nodes[source].pg.parsed.clone();
        let names = names.filter(|names| self.foreign_ack(source, names).is_some());
        if let Some(upto) = names.and_then(|names| self.released_to(source, &names)) {
            self.trace.reach("foreigner-confirms");
            self.wake_waiters(source, upto);
        }
    }

    /// The client's place in `names` and its position, if PostgreSQL counts it.
    pub(super) fn foreign_ack(&self, n: usize, names: &ParsedNames) -> Option<(usize, u64)> {
        let (foreigner, _) = self.foreigner_at(n)?;
        let name = &self.names[foreigner.name];
        let at = names.names.iter().position(|l| name.same_standby(l))?;
        Some((at, foreigner.acked))
    }

    /// The client's place in `names`, and its row of `pg_stat_replication`.
    pub(super) fn foreign_row(&self, n: usize, names: &ParsedNames) -> Option<(usize, WalSender)> {
        let (foreigner, pid) = self.foreigner_at(n)?;
        let (name, position) = (self.names[foreigner.name].to_string(), Lsn(foreigner.acked));
        let row = WalSender {
            pid: i32::try_from(pid).unwrap_or(0),
            client_addr: (!foreigner.is_beside).then(|| "elsewhere".to_owned()),
            slot: Some(self.slot_of(foreigner).unwrap_or_default()),
            application_name: name,
            state: "streaming".into(),
            sync_state: "async".into(),
            write_lsn: position,
            flush_lsn: position,
            replay_lsn: position,
            ..WalSender::default()
        };
        let at = self.foreign_ack(n, names).map_or(usize::MAX, |(at, _)| at);
        Some((at, row))
    }

    /// `pg_terminate_backend`. A member's working connection must never be among these.
    pub fn end_senders(&mut self, n: usize, pids: &[i32]) {
        if self.nodes[n].logins_refused > 0 {
            return;
        }
        for id in pids.iter().filter_map(|pid| u32::try_from(*pid).ok()) {
            if self.foreigner_at(n).is_some_and(|(_, pid)| pid == id) {
                self.trace.reach("foreigner-terminated");
                self.foreigner.iter_mut().for_each(|f| f.conn = None);
            }
            let conn = self.conns.get(&id).filter(|c| c.primary_open);
            if conn.is_some_and(|c| c.standby_open && c.broken_since.is_none()) {
                self.fail(format!("S3: n{n} terminates a member's own WAL sender"));
            }
            self.close_end(id, n);
        }
    }
}
