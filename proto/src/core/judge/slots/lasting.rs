//! Logical slots that outlast a change of leader: the declared ones, and all others on the leader that neither
//! `ignore_slots` nor PostgreSQL claims. The leader lists them in `/status`, where an entry outlives a lost slot. It also
//! lists the failover slots, which PostgreSQL copies.
//!
//! The worst cases: a forgotten slot retains WAL and catalog rows on every member instead of one, and the consumer of a
//! lost slot waits for an administrator. A slot that is lost within a second of its creation is not reported.

use super::owner::{is_ignored, is_postgresqls};
use super::{SlotInput, SlotKind, Use, WantedSlot, WantedSlots, ahead};
use crate::config::{ClusterConfig, PermanentSlot, Tags};
use crate::core::judge::cascade;
use crate::core::seen::{SlotRow, SqlSample};
use crate::dcs::{
    ClusterView, LogicalSlotRecord, LogicalSlotRecords, MemberEntry, MemberRecord, SlotFate,
};
use crate::ids::MemberName;
use crate::wal::Lsn;

/// No more dropped slots than this stay in `/status`. A copy of another one is dropped like any unknown slot.
const DROPPED_MAX: usize = 64;

pub(super) fn records(view: &ClusterView) -> impl Iterator<Item = (&String, &LogicalSlotRecord)> {
    view.status.logical_slots.iter().flatten()
}

pub(super) fn record<'a>(view: &'a ClusterView, name: &str) -> Option<&'a LogicalSlotRecord> {
    view.status.logical_slots.as_ref()?.get(name)
}

fn is_declared(config: &ClusterConfig, name: &str) -> bool {
    config.slots.iter().any(|(slot, _)| slot == name)
}

/// The declared logical slots, as rows without a position.
fn declared(config: &ClusterConfig) -> impl Iterator<Item = SlotRow> {
    config.slots.iter().filter_map(|(name, slot)| match slot {
        PermanentSlot::Logical { database, plugin } => Some(row_of(name, database, plugin)),
        PermanentSlot::Physical { .. } => None,
    })
}

fn row_of(name: &str, database: &str, plugin: &str) -> SlotRow {
    SlotRow {
        name: name.to_owned(),
        logical: true,
        database: Some(database.to_owned()),
        plugin: Some(plugin.to_owned()),
        ..SlotRow::default()
    }
}

fn row_of_record(name: &str, record: &LogicalSlotRecord) -> SlotRow {
    SlotRow {
        failover: record.failover,
        ..row_of(name, &record.database, &record.plugin)
    }
}

fn is_same(one: &SlotRow, other: &SlotRow) -> bool {
    (&one.name, &one.database, &one.plugin) == (&other.name, &other.database, &other.plugin)
}

/// Whether a consumer could continue with this slot. One that is still being created has no position.
pub(super) fn is_usable(row: &SlotRow) -> bool {
    row.logical && !row.temporary && !row.lost && row.confirmed_flush_lsn.some().is_some()
}

/// Whether the agents keep this slot although it is not declared.
pub(super) fn is_adoptable(view: &ClusterView, config: &ClusterConfig, row: &SlotRow) -> bool {
    // A copy is advanced in its database, to which the agent cannot connect if the name is not UTF-8.
    let is_reachable = |name: &String| !name.contains(char::REPLACEMENT_CHARACTER);
    row.logical
        && row.database.as_ref().is_some_and(is_reachable)
        && config.use_slots
        && config.standby_cluster.is_none()
        && !is_postgresqls(row)
        && !is_ignored(config, row)
        && !is_declared(config, &row.name)
        && !view.members.keys().any(|name| name.slot_name() == row.name)
}

/// Whether this is a failover slot that the standbys are to have.
fn is_for_failover(config: &ClusterConfig, row: &SlotRow) -> bool {
    row.failover && config.use_slots && config.standby_cluster.is_none() && !is_ignored(config, row)
}

/// Whether the operator has removed this slot from `slots`, which drops it unless its consumer is connected.
fn is_given_up(view: &ClusterView, row: &SlotRow) -> bool {
    let was_declared = record(view, &row.name).is_some_and(|record| {
        record.declared && matches!(record.fate, SlotFate::Kept | SlotFate::Invalidated)
    });
    !row.active && (was_declared || view.status.slots.contains_key(&row.name))
}

/// The undeclared slots that `/status` lists, as if they were declared. Lost ones count, because a standby may still
/// have a copy. There are none for a member that is never promoted and feeds no standby: its `hot_standby_feedback` would hold
/// back vacuum for nothing.
pub fn adopted(
    view: &ClusterView,
    config: &ClusterConfig,
    (me, tags): (&MemberName, &Tags),
) -> Vec<(String, PermanentSlot)> {
    let follows_us = |(name, entry): (&MemberName, &MemberEntry)| {
        cascade::source(view, name, &Tags(entry.record.tags.clone())).as_ref() == Some(me)
    };
    if tags.never_leads() && !view.members.iter().any(follows_us) {
        return Vec::new();
    }
    let listed = records(view).filter(|(name, record)| {
        let row = row_of_record(name, record);
        record.fate != SlotFate::Dropped && is_adoptable(view, config, &row)
    });
    let as_declared = |(name, record): (&String, &LogicalSlotRecord)| {
        let (database, plugin) = (record.database.clone(), record.plugin.clone());
        (name.clone(), PermanentSlot::Logical { database, plugin })
    };
    listed.map(as_declared).collect()
}

/// Adds the undeclared slots. The leader goes by its own slots, so that an outdated `/status` cannot cost it one.
pub(super) fn want(input: &SlotInput<'_>, wanted: &mut WantedSlots) {
    let SlotInput { view, config, .. } = *input;
    let rows: Vec<SlotRow> = if input.leads() {
        let own = input.sample.slots.iter();
        own.filter(|row| row.logical && !is_given_up(view, row))
            .cloned()
            .collect()
    } else {
        records(view)
            .filter(|(_, record)| record.fate == SlotFate::Kept && input.can_decode(input.me))
            .map(|(name, record)| SlotRow {
                confirmed_flush_lsn: record.confirmed,
                ..row_of_record(name, record)
            })
            .collect()
    };
    for row in rows {
        if !is_adoptable(view, config, &row) {
            continue;
        }
        // In failsafe mode, the positions come with the leader's request.
        let sent = view.status.slots.get(&row.name).copied().map(Lsn);
        let target = row.confirmed_flush_lsn.some().max(sent);
        let kind = SlotKind::Logical {
            database: row.database.unwrap_or_default(),
            plugin: row.plugin.unwrap_or_default(),
        };
        wanted.slots.entry(row.name).or_insert(WantedSlot {
            kind,
            usage: Use::Idle,
            target,
        });
    }
}

/// Whether `/status` says that the leader has this slot.
pub(super) fn is_on_the_leader(view: &ClusterView, name: &str) -> bool {
    view.status.slots.contains_key(name)
        || record(view, name).is_some_and(|record| record.fate == SlotFate::Kept)
}

/// Whether this is a standby, and the leader has lost the slot. A copy here is the last one, so it is not dropped at once.
pub(super) fn is_orphaned(input: &SlotInput<'_>, name: &str) -> bool {
    !input.leads() && record(input.view, name).is_some_and(LogicalSlotRecord::is_lost)
}

/// Whether the agents are responsible for this undeclared slot.
pub(super) fn is_managed(input: &SlotInput<'_>, row: &SlotRow) -> bool {
    let is_copy = || is_on_the_leader(input.view, &row.name) && input.can_decode(input.me);
    is_adoptable(input.view, input.config, row) && (input.leads() || is_copy())
}

/// Whether this is a standby's copy of a slot that the leader has dropped, or that is ignored now. The copy of
/// what has become a failover slot would keep PostgreSQL from synchronizing it.
pub(super) fn is_dropped_copy(input: &SlotInput<'_>, row: &SlotRow) -> bool {
    let is_copy = |record: &LogicalSlotRecord| {
        let was_ours = record.holder.as_ref().is_some_and(|(m, _)| m == input.me);
        let is_replaced = record.failover && record.fate == SlotFate::Kept;
        (is_replaced || (record.fate == SlotFate::Dropped && !was_ours))
            && is_same(row, &row_of_record(&row.name, record))
    };
    let follows = input.view.leader.is_some() && !input.leads();
    follows && !is_postgresqls(row) && record(input.view, &row.name).is_some_and(is_copy)
}

/// Whether this declared slot has existed. A new one of that name would hide from the consumer that changes are missing.
pub(super) fn has_existed(view: &ClusterView, name: &str, database: &str, plugin: &str) -> bool {
    match &view.status.logical_slots {
        Some(records) => records.get(name).is_some_and(|record| {
            record.fate != SlotFate::Dropped
                && (record.database.as_str(), record.plugin.as_str()) == (database, plugin)
        }),
        // The last leader ran Patroni or version 0.5.0.
        None => view.status.slots.contains_key(name),
    }
}

/// The logical slots for the next `/status`. `None` for a cluster that has never had any, or a declared slot.
pub fn status_records(input: &SlotInput<'_>) -> Option<LogicalSlotRecords> {
    let SlotInput {
        view,
        config,
        sample,
        ..
    } = *input;
    let before = &view.status.logical_slots;
    let is_used =
        before.is_some() || !config.slots.is_empty() || sample.slots.iter().any(is_usable);
    if !config.use_slots || !is_used {
        return None;
    }
    if sample.in_recovery || sample.closed {
        return before.clone();
    }
    let own = sample.slots.iter();
    let mut next: LogicalSlotRecords = own
        .filter_map(|row| Some((row.name.clone(), of_own_slot(input, row)?)))
        .collect();
    let mut dropped = 0;
    for (name, record) in records(view) {
        if next.contains_key(name) {
            continue;
        }
        let record = without_slot(input, name, record);
        if record.fate == SlotFate::Dropped {
            if dropped >= DROPPED_MAX || !may_have_copies(input, name) {
                continue;
            }
            dropped += 1;
        }
        next.insert(name.clone(), record);
    }
    // The last leader ran Patroni or version 0.5.0, which list only the position of a declared slot.
    for row in declared(config).filter(|_| before.is_none()) {
        let is_here = sample.slots.iter().any(|own| own.name == row.name);
        if let Some(position) = view.status.slots.get(&row.name).filter(|_| !is_here) {
            let record = LogicalSlotRecord {
                database: row.database.unwrap_or_default(),
                plugin: row.plugin.unwrap_or_default(),
                fate: SlotFate::Missing,
                confirmed: Lsn(*position),
                declared: true,
                holder: None,
                failover: false,
                unchecked: None,
                ahead: None,
            };
            next.insert(row.name, record);
        }
    }
    Some(next)
}

/// The entry of a slot that the leader has, if the agents keep that slot.
fn of_own_slot(input: &SlotInput<'_>, row: &SlotRow) -> Option<LogicalSlotRecord> {
    let SlotInput { view, config, .. } = *input;
    if !row.logical || row.temporary || !(row.lost || is_usable(row)) {
        return None;
    }
    let is_declared = declared(config).any(|slot| is_same(&slot, row));
    if !is_declared && !is_adoptable(view, config, row) && !is_for_failover(config, row) {
        return None;
    }
    let (unchecked, ahead) = ahead::check(input, row);
    Some(LogicalSlotRecord {
        database: row.database.clone()?,
        plugin: row.plugin.clone()?,
        fate: match row.lost {
            true => SlotFate::Invalidated,
            false => SlotFate::Kept,
        },
        confirmed: row.confirmed_flush_lsn,
        declared: is_declared || is_given_up(view, row),
        holder: input.sample.timeline.map(|on| (input.me.clone(), on)),
        failover: row.failover,
        unchecked,
        ahead,
    })
}

/// The next entry of a listed slot that the leader lacks, or no longer keeps.
fn without_slot(
    input: &SlotInput<'_>,
    name: &str,
    record: &LogicalSlotRecord,
) -> LogicalSlotRecord {
    let SlotInput { view, config, .. } = *input;
    let row = row_of_record(name, record);
    let is_declared = declared(config).any(|slot| is_same(&slot, &row));
    let was_here = (record.holder.as_ref())
        .is_some_and(|(member, on)| member == input.me && Some(*on) == input.sample.timeline);
    let is_synchronized = input
        .sample
        .slots
        .iter()
        .any(|own| own.failover && is_same(own, &row));
    // The configuration still asks for a declared slot, so its consumer may return even after a drop by hand.
    let is_kept = is_adoptable(view, config, &row) || is_for_failover(config, &row);
    let is_needed = is_declared || (!record.declared && !was_here && is_kept);
    LogicalSlotRecord {
        fate: match is_needed && !is_synchronized && record.fate != SlotFate::Dropped {
            true => SlotFate::Missing,
            false => SlotFate::Dropped,
        },
        declared: is_declared,
        unchecked: None,
        ahead: None,
        ..record.clone()
    }
}

/// Whether another member has a copy of this slot, or cannot say.
fn may_have_copies(input: &SlotInput<'_>, name: &str) -> bool {
    let view = input.view;
    let is_absent = |slot: &String| !view.members.keys().any(|name| name.slot_name() == *slot);
    let mut others = view.members.iter().filter(|(other, _)| *other != input.me);
    view.status.retain_slots.iter().any(is_absent)
        || others.any(|(_, entry)| {
            let mut copies = entry.record.logical_slots.iter().flatten();
            !entry.record.is_running() || copies.any(|copy| copy == name)
        })
}

/// Whether the next `/status` says more about logical slots than that they have advanced.
pub(super) fn has_news(input: &SlotInput<'_>) -> bool {
    let essence = |mut records: Option<LogicalSlotRecords>| {
        for record in records.iter_mut().flat_map(|all| all.values_mut()) {
            record.confirmed = Lsn::NONE;
        }
        records.unwrap_or_default()
    };
    essence(status_records(input)) != essence(input.view.status.logical_slots.clone())
}

/// The usable logical slots of a standby, for its member key. `None` in a cluster without such slots.
pub fn copies(
    view: &ClusterView,
    config: &ClusterConfig,
    sample: &SqlSample,
) -> Option<Vec<String>> {
    let is_asked = view.status.logical_slots.is_some() || declared(config).next().is_some();
    let usable = sample.slots.iter().filter(|row| is_usable(row));
    let mut names: Vec<String> = usable.map(|row| row.name.clone()).collect();
    names.sort();
    (is_asked && sample.in_recovery && !sample.closed).then_some(names)
}

/// The leader's logical slots that would be lost if `candidate` led. Without a `sample`, `/status` says which there are.
pub fn lost_with(
    view: &ClusterView,
    config: &ClusterConfig,
    sample: Option<&SqlSample>,
    candidate: &MemberRecord,
) -> Vec<String> {
    if !config.use_slots || config.standby_cluster.is_some() {
        return Vec::new();
    }
    let rows: Vec<SlotRow> = match sample {
        Some(sample) => (sample.slots.iter().filter(|row| is_usable(row)))
            .cloned()
            .collect(),
        None => records(view)
            .filter(|(_, record)| record.fate == SlotFate::Kept)
            .map(|(name, record)| row_of_record(name, record))
            .collect(),
    };
    let is_lost = |row: &SlotRow| {
        let is_copied_by_all =
            declared(config).any(|slot| is_same(&slot, row)) || is_for_failover(config, row);
        let is_adopted = is_adoptable(view, config, row);
        match &candidate.logical_slots {
            Some(copies) => (is_adopted || is_copied_by_all) && !copies.contains(&row.name),
            // Patroni and version 0.5.0 do not publish their copies, and make none of an undeclared slot.
            None => is_adopted,
        }
    };
    (rows.into_iter().filter(is_lost))
        .map(|row| row.name)
        .collect()
}
