//! Replication slots that are in neither `slots` nor `ignore_slots` (guarantee S15). A consumer may
//! disconnect at any time, so a slot that is unused at one moment may still be needed.

use super::{Owner, SlotInput, lasting, owner};
use crate::core::seen::{SlotHistory, SlotRow, SlotUse};
use crate::time::MonoTime;
use std::time::Duration;

/// The log warns of a slot that has been unused for this long.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// A slot must have been unused for `member_slots_ttl` before it is dropped, and for at least this long.
const SHORTEST_GRACE: Duration = Duration::from_secs(300);

/// What to do about unknown slots now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Review {
    /// Slots to drop.
    pub drop: Vec<String>,
    /// Sentences for the log, each returned once.
    pub warnings: Vec<String>,
}

impl SlotHistory {
    /// Records the present state of all slots. Call [`Self::interrupt`] whenever this cannot be called.
    pub fn review(&mut self, input: &SlotInput<'_>, now: MonoTime) -> Review {
        let mut review = Review::default();
        let mut before = std::mem::take(&mut self.0);
        for row in &input.sample.slots {
            let mut state = before.remove(&row.name).unwrap_or_default();
            match owner(input, row) {
                Owner::Operator | Owner::Postgresql => continue,
                Owner::Cluster => {
                    let declared = input.config.slots.iter().any(|(name, _)| *name == row.name);
                    state = SlotUse {
                        // An undeclared logical slot must outlive a `/status` that etcd has lost.
                        managed: !row.logical || declared,
                        ..SlotUse::default()
                    };
                }
                // The slot's member key has expired, or the operator has removed the slot from `slots`.
                Owner::Unknown
                    if state.managed && !row.active && !lasting::is_orphaned(input, &row.name) =>
                {
                    review.drop.push(row.name.clone());
                }
                Owner::Unknown => watch(input, row, &mut state, now, &mut review),
            }
            self.0.insert(row.name.clone(), state);
        }
        review
    }

    /// Resets the idle timers while the slots cannot be monitored. A consumer may use them meanwhile, or be unable to.
    pub fn interrupt(&mut self) {
        for state in self.0.values_mut() {
            state.unused = None;
        }
    }
}

fn watch(
    input: &SlotInput<'_>,
    row: &SlotRow,
    state: &mut SlotUse,
    now: MonoTime,
    review: &mut Review,
) {
    state.managed = false;
    let name = &row.name;
    // A consumer that polls by SQL is hardly ever seen active, but it moves the slot.
    let position = row.restart_lsn.max(row.confirmed_flush_lsn);
    let moved = state.unused.is_some_and(|(_, was)| was != position);
    if row.active || moved {
        (state.unused, state.warned_unused) = (None, false);
        if !std::mem::replace(&mut state.warned_unknown, true) {
            review.warnings.push(format!(
                "replication slot {name} is in neither slots nor ignore_slots, so it does not survive a failover"
            ));
        }
        return;
    }
    let (since, _) = *state.unused.get_or_insert((now, position));
    let grace = grace(input, row, state.warned_unknown);
    if now.since(since) >= WARN_AFTER && !std::mem::replace(&mut state.warned_unused, true) {
        let fate = match grace {
            Some(grace) => format!(
                "it will be dropped when it has been unused for {} min, unless it is added to slots or ignore_slots",
                grace.as_secs() / 60
            ),
            None => String::from("it retains WAL until its consumer returns or you drop it"),
        };
        review
            .warnings
            .push(format!("replication slot {name} is not in use: {fate}"));
    } else if grace.is_some_and(|grace| now.since(since) >= grace) {
        review.drop.push(name.clone());
    }
}

/// How long the slot may stay unused before it is dropped; `None` means forever. Dropping a logical slot on the leader
/// would lose its changes. On a standby, such a slot is usually an abandoned one from its time as the leader.
/// On a standby leader, one that was never `used` has come with a copy of the data directory.
fn grace(input: &SlotInput<'_>, row: &SlotRow, used: bool) -> Option<Duration> {
    let follows = input.view.leader.is_some() && !input.leads();
    let copied = input.config.standby_cluster.is_some() && input.sample.in_recovery && !used;
    (follows || copied || !row.logical).then(|| input.config.member_slots_ttl.max(SHORTEST_GRACE))
}
