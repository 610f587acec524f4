//! Who is responsible for a slot that exists.

use super::{SlotInput, lasting};
use crate::config::{ClusterConfig, SlotMatcher};
use crate::core::seen::SlotRow;
use serde::{Deserialize, Serialize};

/// Who is responsible for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Owner {
    /// The agents: the slot belongs to a member, is declared in `slots`, or is a logical slot of the leader.
    Cluster,
    /// The operator: the slot matches `ignore_slots`, or `use_slots` is off.
    Operator,
    /// PostgreSQL, which creates, synchronizes or drops it by itself.
    Postgresql,
    /// Nothing in the configuration mentions the slot, so it exists on this member only.
    Unknown,
}

/// Who is responsible for this slot.
pub fn owner(input: &SlotInput<'_>, row: &SlotRow) -> Owner {
    let SlotInput { view, config, .. } = *input;
    let name = row.name.as_str();
    if is_postgresqls(row) {
        return Owner::Postgresql;
    }
    if is_ignored(config, row) {
        return Owner::Operator;
    }
    if config.use_slots && row.logical && lasting::is_orphaned(input, name) {
        return Owner::Unknown;
    }
    if lasting::is_managed(input, row) {
        return Owner::Cluster;
    }
    let declared = config.slots.iter().any(|(slot, _)| slot == name);
    let published = view.members.keys().any(|known| known.slot_name() == name)
        || view.status.retain_slots.iter().any(|slot| slot == name)
        || view.status.slots.contains_key(name);
    match (config.use_slots, declared, published) {
        (true, false, false) => Owner::Unknown,
        // Without `use_slots`, the slots that the agents created earlier would retain WAL until the disk is full.
        (true, _, _) | (false, false, true) => Owner::Cluster,
        (false, _, _) => Owner::Operator,
    }
}

/// Whether PostgreSQL creates, synchronizes or drops this slot by itself.
pub(super) fn is_postgresqls(row: &SlotRow) -> bool {
    row.failover || row.synced || row.temporary || is_internal(&row.name)
}

/// Whether the slot matches `ignore_slots`.
pub(super) fn is_ignored(config: &ClusterConfig, row: &SlotRow) -> bool {
    config
        .ignore_slots
        .iter()
        .any(|matcher| matches(matcher, row))
}

/// Whether PostgreSQL has generated this name. The prefix is not enough: the member `pg-1` has the slot `pg_1`.
fn is_internal(name: &str) -> bool {
    let number = |part: &&str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    match name.split('_').collect::<Vec<_>>().as_slice() {
        ["pg", "conflict", "detection"] => true,
        ["pg", "basebackup", pid] => number(pid),
        ["pg", "createsubscriber", database, _] => number(database),
        ["pg", subscription, "sync", table, system] => {
            [subscription, table, system].into_iter().all(number)
        }
        _ => false,
    }
}

fn matches(matcher: &SlotMatcher, row: &SlotRow) -> bool {
    let kind = if row.logical { "logical" } else { "physical" };
    let fits = |wanted: &Option<String>, actual: Option<&str>| {
        wanted.as_deref().is_none_or(|w| Some(w) == actual)
    };
    fits(&matcher.name, Some(&row.name))
        && fits(&matcher.kind, Some(kind))
        && fits(&matcher.database, row.database.as_deref())
        && fits(&matcher.plugin, row.plugin.as_deref())
}
