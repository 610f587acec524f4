//! Replication slots that fill a disk, or that a failover would lose.

use super::super::notes::Notes;
use super::super::{Agent, Patient};
use proto::config::Tags;
use proto::ids::MemberName;
use proto::wal::megabytes;
use serde::Deserialize;

const CHECK: &str = "replication slots";

/// An inactive slot is reported if it retains more WAL than this, the default of `max_wal_size`.
const SLOT_BYTES_MAX: u64 = 1 << 30;

/// A slot as `GET /garden` shows it. An older agent sends only the first four fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Slot {
    name: String,
    active: bool,
    lost: bool,
    kept_bytes: Option<u64>,
    logical: bool,
    failover: bool,
    temporary: bool,
    owner: Option<String>,
}

impl Slot {
    fn belongs_to(&self, owner: &str) -> bool {
        self.owner.as_deref() == Some(owner)
    }

    fn is_usable(&self) -> bool {
        !self.lost && !self.temporary
    }
}

/// The slots of a member; `None` if the member has not reported them.
fn slots_of(agent: &Agent) -> Option<Vec<Slot>> {
    let Agent::Answers(documents) = agent else {
        return None;
    };
    Vec::deserialize(documents.garden.get("slots")?).ok()
}

/// Checks the slots of all members.
pub fn slots(patient: &Patient<'_>, notes: &mut Notes) {
    for (member, agent) in &patient.agents {
        let leads = patient.cluster.leader() == Some(member);
        for slot in slots_of(agent).into_iter().flatten() {
            retained_wal(member, &slot, notes);
            if slot.belongs_to("unknown") {
                unknown(member, &slot, leads, notes);
            } else if leads && slot.logical && slot.is_usable() {
                copies(patient, &slot, notes);
            }
        }
    }
    without_effect(patient, notes);
    notes.else_ok(CHECK, "no inactive slot retains much WAL");
}

fn retained_wal(member: &MemberName, slot: &Slot, notes: &mut Notes) {
    let (name, kept) = (&slot.name, slot.kept_bytes.unwrap_or(0));
    if slot.lost {
        notes.warn(
            CHECK,
            format!("{name} on {member} has lost WAL that its consumer needs: drop it, and set up the consumer again"),
        );
    } else if !slot.active && kept > SLOT_BYTES_MAX {
        notes.warn(
            CHECK,
            format!(
                "{name} on {member} is not in use and keeps {} MB of WAL: start its consumer, or drop it \
                 before the disk is full",
                megabytes(kept)
            ),
        );
    }
}

fn unknown(member: &MemberName, slot: &Slot, leads: bool, notes: &mut Notes) {
    let dropped = match leads && slot.logical {
        true => "",
        false => ", and is dropped once it has been unused for member_slots_ttl",
    };
    notes.warn(
        CHECK,
        format!(
            "{} on {member} is in neither slots nor ignore_slots, so it does not survive a failover{dropped}: \
             add it to one of them with `gardenctl edit-config`",
            slot.name
        ),
    );
}

/// Warns if a logical slot that should survive a failover is missing on a standby that may be promoted.
fn copies(patient: &Patient<'_>, slot: &Slot, notes: &mut Notes) {
    let advice = match (slot.failover, slot.belongs_to("cluster")) {
        (true, _) => {
            "check sync_replication_slots and hot_standby_feedback, and see PostgreSQL's log there"
        }
        (false, true) => "see the agent's log there",
        (false, false) => return,
    };
    for (member, record) in patient.cluster.standbys() {
        let there = patient.agents.get(member).and_then(slots_of);
        let is_copy = |copy: &Slot| copy.name == slot.name && copy.is_usable();
        let lacks = there.is_some_and(|there| !there.iter().any(is_copy));
        if lacks && !Tags(record.tags.clone()).nofailover() {
            notes.warn(
                CHECK,
                format!(
                    "{} is not on {member} yet, so a failover to that member would lose it. If this lasts, {advice}",
                    slot.name
                ),
            );
        }
    }
}

/// Warns if `garden.manage_synchronized_standby_slots` is on but cannot work in this cluster.
fn without_effect(patient: &Patient<'_>, notes: &mut Notes) {
    let config = &patient.cluster.config;
    let is_old = |agent: &Agent| match agent {
        Agent::Answers(documents) => {
            let version = documents.status.get("server_version");
            version
                .and_then(|v| v.as_u64())
                .is_some_and(|v| v < 170_000)
        }
        Agent::Silent(..) => false,
    };
    let works = config.use_slots && !patient.agents.values().any(is_old);
    if config.native.manage_synchronized_standby_slots && !works {
        notes.warn(
            CHECK,
            "garden.manage_synchronized_standby_slots has no effect: it needs PostgreSQL 17 or later, and use_slots",
        );
    }
}
