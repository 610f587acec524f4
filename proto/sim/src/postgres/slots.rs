//! Replication slots. A standby streams only through an existing slot that no other WAL sender holds. WAL is never
//! removed, so no slot is invalidated.

use super::super::world::World;
use super::Run;
use proto::config::PermanentSlot;
use proto::core::judge::slots::SlotPlan;
use proto::core::seen::{SlotRow, TaskResult, Upstream};
use proto::wal::Lsn;

#[derive(Clone, Debug)]
pub struct Slot {
    row: SlotRow,
    /// The connection that has used the slot last.
    conn: Option<u32>,
}

impl World {
    fn is_active(&self, slot: &Slot) -> bool {
        let conn = slot.conn.and_then(|id| self.conns.get(&id));
        conn.is_some_and(|conn| conn.primary_open)
    }

    fn slot(&self, n: usize, name: &str) -> Option<&Slot> {
        self.nodes[n].disk.slots.iter().find(|s| s.row.name == name)
    }

    fn slot_mut(&mut self, n: usize, name: &str) -> Option<&mut Slot> {
        self.nodes[n]
            .disk
            .slots
            .iter_mut()
            .find(|s| s.row.name == name)
    }

    /// `pg_replication_slots`.
    pub(super) fn slot_rows(&self, n: usize) -> Vec<SlotRow> {
        let row = |slot: &Slot| SlotRow {
            active: self.is_active(slot),
            ..slot.row.clone()
        };
        self.nodes[n].disk.slots.iter().map(row).collect()
    }

    /// `primary_slot_name` of this standby.
    pub(super) fn slot_name(&self, n: usize) -> Option<String> {
        let member = matches!(self.nodes[n].pg.upstream, Upstream::Member { .. });
        (self.config.use_slots && member).then(|| self.names[n].slot_name())
    }

    /// Whether the source refuses the standby, because its slot is missing or in use.
    pub(super) fn lacks_slot(&self, n: usize, source: usize) -> bool {
        self.slot_name(n).is_some_and(|name| {
            self.foreigner_holds(source, &name)
                || self
                    .slot(source, &name)
                    .is_none_or(|slot| self.is_active(slot))
        })
    }

    /// The slot that this connection holds; empty if none.
    pub(super) fn slot_held(&self, source: usize, conn: u32) -> String {
        let mut slots = self.nodes[source].disk.slots.iter();
        let held = slots.find(|slot| slot.conn == Some(conn));
        held.map(|slot| slot.row.name.clone()).unwrap_or_default()
    }

    pub(super) fn acquire_slot(&mut self, n: usize, source: usize, conn: u32) {
        if let Some(slot) = self
            .slot_name(n)
            .and_then(|name| self.slot_mut(source, &name))
        {
            slot.conn = Some(conn);
        }
    }

    pub(super) fn slot_confirmed(&mut self, source: usize, conn: u32, lsn: u64) {
        let mut slots = self.nodes[source].disk.slots.iter_mut();
        if let Some(slot) = slots.find(|slot| slot.conn == Some(conn)) {
            slot.row.restart_lsn = Lsn(lsn);
        }
    }

    fn create_slot(&mut self, n: usize, row: SlotRow) {
        if self.slot(n, &row.name).is_none() {
            self.nodes[n].disk.slots.push(Slot { row, conn: None });
        }
    }

    /// Executes the plan. Like PostgreSQL, it drops no slot that is in use.
    pub fn change_slots(&mut self, n: usize, plan: SlotPlan) -> TaskResult {
        let node = &self.nodes[n];
        if node.pg.run != Run::Running || node.logins_refused > 0 || self.cannot_write(n) {
            return TaskResult::Failed("PostgreSQL does not answer".into());
        }
        let (restart_lsn, end) = (Lsn(node.disk.ckpt), Lsn(node.disk.replay));
        let mut slots = std::mem::take(&mut self.nodes[n].disk.slots);
        slots.retain(|slot| !plan.drop.contains(&slot.row.name) || self.is_active(slot));
        self.nodes[n].disk.slots = slots;
        let physical = |name| SlotRow {
            name,
            restart_lsn,
            ..SlotRow::default()
        };
        for name in plan.create_physical {
            self.create_slot(n, physical(name));
        }
        for (name, database, plugin) in plan.create_logical {
            let row = SlotRow {
                logical: true,
                database: Some(database),
                plugin: Some(plugin),
                confirmed_flush_lsn: end,
                ..physical(name)
            };
            self.create_slot(n, row);
        }
        for (name, to) in plan.advance {
            if let Some(Slot { row, .. }) = self.slot_mut(n, &name) {
                row.restart_lsn = row.restart_lsn.max(to.min(end));
            }
        }
        for (name, _, to) in plan.advance_logical {
            if let Some(Slot { row, .. }) = self.slot_mut(n, &name) {
                row.confirmed_flush_lsn = row.confirmed_flush_lsn.max(to.min(end));
            }
        }
        self.probe_now(n);
        TaskResult::Done
    }

    /// Copies logical slots to a stopped standby, if the leader responds.
    pub fn copy_slots(&mut self, n: usize, names: &[String], leader: &Upstream) {
        for name in names {
            let source = self.source(n, leader);
            if let Some(slot) = source.and_then(|source| self.slot(source, name)) {
                self.create_slot(n, slot.row.clone());
            }
        }
    }

    /// Names a configured logical slot that a member does not have yet. The only standby of a synchronous cluster
    /// is not restarted for a copy.
    pub fn missing_logical_slot(&self) -> Option<String> {
        let needed = usize::from(self.config.is_synchronous() && self.nodes.len() == 2);
        let (name, _) = self.config.slots.iter().find(|(name, slot)| {
            matches!(slot, PermanentSlot::Logical { .. })
                && (0..self.nodes.len())
                    .filter(|n| self.slot(*n, name).is_none())
                    .count()
                    > needed
        })?;
        Some(format!("a member lacks the slot {name}"))
    }
}
