//! What the leader publishes about slots in `/status`.

use super::{SlotInput, SlotKind, lasting, wanted};
use crate::config::{ClusterConfig, Tags};
use crate::core::judge::{lag, protocol};
use crate::core::seen::SlotMemory;
use crate::dcs::{ClusterView, SlotFate};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::collections::BTreeMap;

impl SlotMemory {
    /// `retain_slots` for the next `/status`, sorted: the slots of all members, our own among them,
    /// and of members that vanished less than `member_slots_ttl` ago. Permanent slots need no
    /// retaining, and members that do not stream have no slot.
    pub fn retain(
        &mut self,
        view: &ClusterView,
        me: &MemberName,
        config: &ClusterConfig,
        now: MonoTime,
    ) -> Vec<String> {
        if config.member_slots_ttl.is_zero() {
            self.seen.clear();
            return Vec::new();
        }
        let tenure = view
            .leader
            .as_ref()
            .filter(|l| l.name == *me)
            .map(|l| l.created);
        if tenure != self.tenure {
            self.tenure = tenure;
            self.seen = view
                .status
                .retain_slots
                .iter()
                .map(|n| (n.clone(), now))
                .collect();
        }
        // Forget the slots that an operator has removed from `retain_slots` in `/status`.
        let published = &view.status.retain_slots;
        self.seen.retain(|name, _| published.contains(name));
        for (name, entry) in &view.members {
            if !Tags(entry.record.tags.clone()).nostream() {
                self.seen.insert(name.slot_name(), now);
            }
        }
        self.seen.retain(|name, at| {
            let permanent = config.slots.iter().any(|(slot, _)| slot == name);
            !permanent && now.since(*at) < config.member_slots_ttl
        });
        self.seen.keys().cloned().collect()
    }
}

/// `slots` for the next `/status`: the position of each managed slot, and our own WAL position under our slot name, so
/// that the other members can advance the slots they keep for us. With `member_slots_ttl: 0`, only permanent slots.
pub fn status_slots(input: &SlotInput<'_>) -> BTreeMap<String, u64> {
    let ours = wanted(input).slots;
    let keeps = !input.config.member_slots_ttl.is_zero();
    let permanent = |name: &str| input.config.slots.iter().any(|(slot, _)| slot == name);
    let mut slots: BTreeMap<String, u64> = input
        .sample
        .slots
        .iter()
        .filter(|row| keeps || permanent(&row.name))
        // Omit invalidated slots. They may still show a position, and each standby would restart to
        // copy a useless slot.
        .filter(|row| !row.lost)
        .filter_map(|row| {
            let lsn = match ours.get(&row.name)?.kind {
                SlotKind::Physical => row.restart_lsn,
                // Patroni and version 0.5.0 would drop an undeclared slot that is listed here.
                SlotKind::Logical { .. } if !permanent(&row.name) => return None,
                SlotKind::Logical { .. } => row.confirmed_flush_lsn,
            };
            Some((row.name.clone(), lsn.some()?.0))
        })
        .collect();
    if keeps && let Some(own) = lag::position(input.sample).some() {
        slots.insert(input.me.slot_name(), own.0);
    }
    slots
}

/// The positions for a failsafe request, with which the standbys advance their slots while etcd is down.
pub fn failsafe_slots(input: &SlotInput<'_>) -> BTreeMap<String, u64> {
    let mut slots = status_slots(input);
    let logical = lasting::status_records(input).filter(|_| protocol::all_ours(input.view));
    let kept = logical
        .into_iter()
        .flatten()
        .filter(|(_, record)| record.fate == SlotFate::Kept);
    slots.extend(kept.map(|(name, record)| (name, record.confirmed.0)));
    slots
}

/// Whether a logical slot has appeared, been dropped or been lost, and `/status` does not say so yet.
pub fn has_unpublished(input: &SlotInput<'_>) -> bool {
    let published = &input.view.status.slots;
    let mut rows = input.sample.slots.iter();
    lasting::has_news(input)
        || rows.any(|row| {
            row.logical
                && !published.contains_key(&row.name)
                && input.config.slots.iter().any(|(slot, _)| *slot == row.name)
                && status_slots(input).contains_key(&row.name)
        })
}
