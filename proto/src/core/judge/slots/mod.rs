//! Replication slots: which should exist on this member, at which positions, and the operations
//! that achieve this.
//!
//! Every member keeps a slot for every other member, so that any promoted member still has the WAL
//! that the others need. Slots that are unused on this member are advanced to the positions that
//! the leader publishes.

mod ahead;
mod lasting;
mod owner;
mod plan;
mod restart;
mod status;
mod synchronized;
mod unknown;

pub use ahead::{advance_past, clean_end, complete_records, fork_after};
pub use lasting::{adopted, copies, lost_with, status_records};
pub use owner::{Owner, owner};
pub use plan::{SlotPlan, plan, to_copy};
pub use restart::{Absence, absence};
pub use status::{failsafe_slots, has_unpublished, status_slots};
pub use synchronized::{synchronized_standby_slots, synchronizes};
pub use unknown::Review;

use super::cascade;
use crate::config::{ClusterConfig, PermanentSlot, Tags};
use crate::core::seen::SqlSample;
use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::MemberName;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The input for slot maintenance.
#[derive(Clone, Copy, Debug)]
pub struct SlotInput<'a> {
    /// The local member.
    pub me: &'a MemberName,
    /// The local member's tags.
    pub tags: &'a Tags,
    /// The current view of etcd.
    pub view: &'a ClusterView,
    /// The latest sample of the local PostgreSQL.
    pub sample: &'a SqlSample,
    /// The dynamic configuration.
    pub config: &'a ClusterConfig,
}

/// What a slot is for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotKind {
    /// For a standby.
    Physical,
    /// For a consumer of decoded changes.
    Logical {
        /// The database of the slot.
        database: String,
        /// Output plugin.
        plugin: String,
    },
}

/// Whether the slot is expected to be in use on this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Use {
    /// A standby streams through the slot, or will, so PostgreSQL advances it.
    Active,
    /// Kept in case this member is promoted; the agent must advance it.
    Idle,
    /// Kept for a member whose key has disappeared. The slot must not be advanced.
    Retained,
}

/// A slot that should exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedSlot {
    /// Whether the slot is physical or logical.
    pub kind: SlotKind,
    /// Whether the slot is expected to be in use on this member.
    pub usage: Use,
    /// The position to which the slot should be advanced.
    pub target: Option<Lsn>,
}

/// The slots that should exist here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedSlots {
    /// The slots by name.
    pub slots: BTreeMap<String, WantedSlot>,
}

impl SlotInput<'_> {
    /// Whether this member serves the others: it holds the lock, or runs as a primary.
    fn leads(&self) -> bool {
        self.view.leader_name() == Some(self.me) || !self.sample.in_recovery
    }

    fn tags_of(&self, name: &MemberName) -> Option<Tags> {
        if name == self.me {
            return Some(self.tags.clone());
        }
        self.view.member(name).map(|m| Tags(m.tags.clone()))
    }

    /// The members from `name` up to the leader, `name` first; `None` for a loop.
    fn chain(&self, name: &MemberName) -> Option<Vec<MemberName>> {
        let mut chain = vec![name.clone()];
        let mut at = name.clone();
        while let Some(source) = self
            .tags_of(&at)
            .and_then(|t| cascade::source(self.view, &at, &t))
        {
            // A member whose `replicatefrom` names an unknown member streams from the leader.
            if self.tags_of(&source).is_none() {
                break;
            }
            if chain.contains(&source) {
                return None;
            }
            chain.push(source.clone());
            at = source;
        }
        Some(chain)
    }

    /// Whether the member can have logical slots. It must be eligible for promotion, and must
    /// stream from the leader, directly or in a cascade, so that its feedback protects the slots'
    /// catalog rows from vacuum.
    fn can_decode(&self, name: &MemberName) -> bool {
        if name == self.me && self.leads() {
            return self.config.standby_cluster.is_none();
        }
        let barred = self.tags_of(name).is_none_or(|t| t.never_leads());
        let streams = self.chain(name).is_some_and(|chain| {
            chain
                .iter()
                .all(|n| self.tags_of(n).is_none_or(|t| !t.nostream()))
        });
        !barred && streams && self.config.standby_cluster.is_none()
    }
}

/// The slots that should exist on this member.
pub fn wanted(input: &SlotInput<'_>) -> WantedSlots {
    let mut wanted = WantedSlots::default();
    member_slots(input, &mut wanted);
    let own = input.me.slot_name();
    if !input.tags.never_leads() || input.leads() {
        permanent_slots(input, &own, &mut wanted);
        lasting::want(input, &mut wanted);
        let keeps = !input.config.member_slots_ttl.is_zero();
        for name in input
            .view
            .status
            .retain_slots
            .iter()
            .filter(|n| keeps && **n != own)
        {
            wanted.slots.entry(name.clone()).or_insert(WantedSlot {
                kind: SlotKind::Physical,
                usage: Use::Retained,
                target: None,
            });
        }
    }
    wanted
}

fn member_slots(input: &SlotInput<'_>, wanted: &mut WantedSlots) {
    let SlotInput {
        me, view, config, ..
    } = *input;
    let leads = input.leads();
    let everywhere = !config.member_slots_ttl.is_zero() && (leads || !input.tags.never_leads());
    for (name, entry) in &view.members {
        let tags = Tags(entry.record.tags.clone());
        if name == me || tags.nostream() {
            continue;
        }
        let source = cascade::source(view, name, &tags);
        let from_here = source.as_ref() == Some(me);
        let active = if leads {
            from_here
                || source
                    .as_ref()
                    .is_none_or(|s| !view.members.contains_key(s))
        } else {
            from_here && view.leader_name() != Some(name)
        };
        if !active && !everywhere {
            continue;
        }
        let slot = name.slot_name();
        let usage = if active { Use::Active } else { Use::Idle };
        let target = member_target(view, &slot, &entry.record, source.is_some());
        wanted.slots.insert(
            slot,
            WantedSlot {
                kind: SlotKind::Physical,
                usage,
                target,
            },
        );
    }
}

/// The position to which a member's slot may be advanced: normally the one that the leader publishes. The position in
/// the member's key is used for a cascading standby, which has no active slot on the leader, and under a leader that
/// does not publish it (Patroni before 4.0).
fn member_target(
    view: &ClusterView,
    slot: &str,
    member: &MemberRecord,
    cascades: bool,
) -> Option<Lsn> {
    let published = view
        .status
        .slots
        .get(slot)
        .copied()
        .map(Lsn)
        .and_then(Lsn::some);
    let leader = view.leader_name().and_then(|l| view.member(l));
    let old_leader = leader
        .and_then(|l| l.version.as_deref()?.split('.').next()?.parse::<u32>().ok())
        .is_some_and(|major| major < 4);
    let own = member.xlog_location.filter(|_| cascades || old_leader);
    published.max(own)
}

fn permanent_slots(input: &SlotInput<'_>, own: &str, wanted: &mut WantedSlots) {
    let SlotInput { view, config, .. } = *input;
    let cluster = if config.standby_cluster.is_some() {
        "standby"
    } else {
        "primary"
    };
    let can_decode = input.can_decode(input.me);
    for (name, slot) in &config.slots {
        let target = view
            .status
            .slots
            .get(name)
            .copied()
            .map(Lsn)
            .and_then(Lsn::some);
        let (kind, usage) = match slot {
            PermanentSlot::Physical { cluster_type } => {
                let elsewhere = cluster_type.as_deref().is_some_and(|c| c != cluster);
                if elsewhere || name == own || wanted.slots.contains_key(name) {
                    continue;
                }
                let usage = if input.leads() {
                    Use::Active
                } else {
                    Use::Idle
                };
                (SlotKind::Physical, usage)
            }
            PermanentSlot::Logical { database, plugin } => {
                // If the names collide, a member's slot takes precedence over a permanent slot: see `names::clashes`.
                if wanted.slots.contains_key(name)
                    || !can_decode
                    || lasting::is_orphaned(input, name)
                {
                    continue;
                }
                let (database, plugin) = (database.clone(), plugin.clone());
                (SlotKind::Logical { database, plugin }, Use::Idle)
            }
        };
        wanted.slots.insert(
            name.clone(),
            WantedSlot {
                kind,
                usage,
                target,
            },
        );
    }
}

#[cfg(test)]
mod tests;
