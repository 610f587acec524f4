//! Turns the wanted slots into operations that create, advance and drop slots.

use super::owner::is_ignored;
use super::{Owner, SlotInput, SlotKind, Use, WantedSlot, lasting, owner, wanted};
use crate::core::seen::SlotRow;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The slots to create, advance and drop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotPlan {
    /// Create these physical slots, reserving WAL at once.
    pub create_physical: Vec<String>,
    /// Create these logical slots: name, database, plugin.
    pub create_logical: Vec<(String, String, String)>,
    /// Advance these physical slots.
    pub advance: Vec<(String, Lsn)>,
    /// Advance these logical slots: name, database, position.
    pub advance_logical: Vec<(String, String, Lsn)>,
    /// Drop these slots. Slots that are in use or configured to be kept are never listed (guarantee
    /// S15).
    pub drop: Vec<String>,
}

impl SlotPlan {
    /// Nothing to do.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Compares the existing slots with the wanted ones. A slot that must be recreated is dropped by this plan and created
/// by the next.
pub fn plan(input: &SlotInput<'_>) -> SlotPlan {
    let mut plan = SlotPlan::default();
    let wanted = match input.config.use_slots {
        true => wanted(input).slots,
        false => BTreeMap::new(),
    };
    let mut present: BTreeSet<&str> = BTreeSet::new();
    for row in &input.sample.slots {
        present.insert(&row.name);
        // Skip slots that PostgreSQL's own slot synchronization maintains.
        if row.synced {
            continue;
        }
        let obsolete = match wanted.get(&row.name) {
            None => may_go(input, row) && !input.config.pause,
            Some(want) if !matches(row, &want.kind) => true,
            Some(_) if row.failover && blocks_synchronisation(input, row) => true,
            Some(want) => keep(input, row, want, &mut plan),
        };
        if obsolete && !row.active {
            plan.drop.push(row.name.clone());
        }
    }
    for (name, want) in wanted
        .iter()
        .filter(|(name, _)| !present.contains(name.as_str()))
    {
        create(input, name, want, &mut plan);
    }
    plan
}

/// Whether a slot that is not wanted may be dropped at once (guarantee S15). Unknown ones are left
/// to [`SlotHistory::review`](crate::core::seen::SlotHistory::review).
fn may_go(input: &SlotInput<'_>, row: &SlotRow) -> bool {
    owner(input, row) == Owner::Cluster
        || lasting::is_dropped_copy(input, row)
        || (row.lost
            && owner(input, row) == Owner::Unknown
            && lasting::is_orphaned(input, &row.name))
        || (input.config.use_slots
            && !is_ignored(input.config, row)
            && blocks_synchronisation(input, row))
}

/// Whether this is a failover slot left from this member's time as the primary. It keeps PostgreSQL from synchronizing
/// the leader's slot of the same name.
fn blocks_synchronisation(input: &SlotInput<'_>, row: &SlotRow) -> bool {
    let other_leads = input.view.leader_name().is_some_and(|l| l != input.me);
    row.failover && !row.synced && input.sample.in_recovery && other_leads
}

fn matches(row: &SlotRow, kind: &SlotKind) -> bool {
    match kind {
        SlotKind::Physical => !row.logical,
        SlotKind::Logical { database, plugin } => {
            row.logical
                && row.database.as_deref() == Some(database)
                && row.plugin.as_deref() == Some(plugin)
        }
    }
}

/// Plans the maintenance of a wanted slot that exists. Returns whether it must be dropped and recreated.
fn keep(input: &SlotInput<'_>, row: &SlotRow, want: &WantedSlot, plan: &mut SlotPlan) -> bool {
    if let SlotKind::Logical { database, .. } = &want.kind {
        // On the primary an invalidated slot is left to its consumer. A standby drops it and copies it again.
        if !input.leads() && row.lost {
            return true;
        }
        let reachable = want.target.map(|t| t.min(input.sample.replay_lsn));
        if !input.leads()
            && !row.active
            && let Some(target) = reachable.filter(|t| *t > row.confirmed_flush_lsn)
        {
            plan.advance_logical
                .push((row.name.clone(), database.clone(), target));
        }
        return false;
    }
    if row.lost {
        return true;
    }
    let other_leads = input.view.leader_name().is_some_and(|l| l != input.me);
    let is_primary = !input.sample.in_recovery && input.view.leader.is_some();
    // Recreate the slot: its `xmin` is left from earlier use. It is no longer updated and holds
    // back vacuum.
    if want.usage == Use::Idle && row.has_xmin && (other_leads || is_primary) {
        return true;
    }
    if want.usage == Use::Active || row.has_xmin {
        return false;
    }
    let Some(restart) = row.restart_lsn.some() else {
        return true;
    };
    if want.usage == Use::Idle
        && !row.active
        && let Some(target) = want.target.filter(|t| *t > restart)
    {
        plan.advance.push((row.name.clone(), target));
    }
    false
}

fn create(input: &SlotInput<'_>, name: &str, want: &WantedSlot, plan: &mut SlotPlan) {
    match &want.kind {
        SlotKind::Physical => plan.create_physical.push(name.to_owned()),
        SlotKind::Logical { database, plugin }
            if !input.sample.in_recovery
                && !lasting::has_existed(input.view, name, database, plugin) =>
        {
            plan.create_logical
                .push((name.to_owned(), database.clone(), plugin.clone()));
        }
        // A standby copies logical slots from the leader instead of creating them: see [`to_copy`]. A lost
        // slot is left to the operator.
        SlotKind::Logical { .. } => {}
    }
}

/// The logical slots that this standby lacks and the leader lists in `/status`.
pub fn to_copy(input: &SlotInput<'_>) -> Vec<String> {
    let other_leads = input.view.leader_name().is_some_and(|l| l != input.me);
    if !input.config.use_slots || !input.sample.in_recovery || !other_leads {
        return Vec::new();
    }
    let lacks = |name: &str| input.sample.slots.iter().all(|row| row.name != name);
    let wanted = wanted(input).slots.into_iter();
    wanted
        .filter(|(_, want)| matches!(want.kind, SlotKind::Logical { .. }))
        .map(|(name, _)| name)
        .filter(|name| lacks(name) && lasting::is_on_the_leader(input.view, name))
        .collect()
}
