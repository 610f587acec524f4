//! When keys, slots and checkpoints were last maintained.

use super::{SlotHistory, SlotMemory};
use crate::ids::{MemberName, Revision};
use crate::time::MonoTime;
use crate::wal::Timeline;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What was written, ordered and logged last, so that it is not done again at once. It is kept
/// until the agent exits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Housekeeping {
    /// When our member key was last written.
    pub member_written: Option<MonoTime>,
    /// When `/status` was last written.
    pub status_written: Option<MonoTime>,
    /// When slots were last maintained.
    pub slots_done: Option<MonoTime>,
    /// When each member slot was last needed.
    pub retained: SlotMemory,
    /// How the slots on this member have been used.
    pub slot_history: SlotHistory,
    /// The revision of each unparsable etcd value that was already logged.
    pub logged_garbled: BTreeMap<String, Revision>,
    /// The member list of `/failsafe` as last read, to restore the key if etcd loses it.
    pub failsafe_members: Arc<BTreeMap<MemberName, String>>,
    /// When the expiry of all failsafe grants was last written to disk.
    pub time_forgotten: Option<MonoTime>,
}

/// The checkpoint after a promotion, which `pg_rewind` needs on its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkpoint {
    /// The timeline on which a checkpoint is known to exist.
    #[serde(rename = "checkpointed")]
    done: Option<Timeline>,
    /// The timeline for which a checkpoint was ordered.
    #[serde(rename = "checkpoint_for")]
    ordered_for: Option<Timeline>,
    /// When the checkpoint was ordered.
    #[serde(rename = "checkpoint_at")]
    ordered_at: Option<MonoTime>,
    /// Since when this timeline has been waiting for its checkpoint.
    #[serde(rename = "checkpoint_needed")]
    needed: Option<(Option<Timeline>, MonoTime)>,
}

impl Checkpoint {
    /// Whether a checkpoint is known to exist on this timeline.
    pub fn is_done(&self, timeline: Option<Timeline>) -> bool {
        self.done == timeline
    }

    /// Notes that a checkpoint exists on this timeline.
    pub fn note_done(&mut self, timeline: Option<Timeline>) {
        self.done = timeline;
    }

    /// When a checkpoint was last ordered on this timeline.
    pub fn ordered_at(&self, timeline: Option<Timeline>) -> Option<MonoTime> {
        self.ordered_at.filter(|_| self.ordered_for == timeline)
    }

    /// Notes that a checkpoint is ordered on this timeline.
    pub fn note_order(&mut self, timeline: Option<Timeline>, now: MonoTime) {
        (self.ordered_for, self.ordered_at) = (timeline, Some(now));
    }

    /// Notes that this timeline has no checkpoint yet, and returns since when.
    pub fn needed_since(&mut self, timeline: Option<Timeline>, now: MonoTime) -> MonoTime {
        let before = self.needed.filter(|(of, _)| *of == timeline);
        self.needed.insert(before.unwrap_or((timeline, now))).1
    }
}
