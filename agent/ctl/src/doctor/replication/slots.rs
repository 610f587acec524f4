//! Replication slots that fill a disk, or that a failover would lose.

use super::super::Patient;
use super::super::notes::Notes;
use crate::access::cluster::Cluster;
use garden_report::diagnosis::Check;
use garden_report::overview::slots::{release, suspects};
use garden_report::rest::member::Slot;
use proto::core::judge::slots::Owner;
use proto::ids::MemberName;
use proto::time::WallTime;
use proto::wal::megabytes;

const CHECK: Check = Check::Slots;

/// An inactive slot is reported if it retains more WAL than this, the default of `max_wal_size`.
const SLOT_BYTES_MAX: u64 = 1 << 30;

/// For how long a consumer that was ahead is a failure, and until when a warning, in milliseconds. The agents cannot see
/// that its data has been repaired.
const AHEAD_MS: (i64, i64) = (86_400_000, 7 * 86_400_000);

/// Checks the slots of all members.
pub fn slots(patient: &Patient<'_>, notes: &mut Notes) {
    let received = patient.slots();
    let listed = patient.cluster.view.status.logical_slots.as_ref();
    for (name, record) in listed.into_iter().flatten() {
        if let Some(gap) = record.gap(name) {
            notes.fail(CHECK, gap);
        }
    }
    let is_lost = |name: &str| {
        listed
            .and_then(|all| all.get(name))
            .is_some_and(|record| record.is_lost())
    };
    for (member, slots) in received.members {
        let leads = patient.cluster.leader() == Some(member);
        for slot in slots {
            retained_wal(patient.cluster, member, slot, notes);
            if slot.logical && !slot.failover && !leads && slot.is_usable() && is_lost(&slot.name) {
                last_copy(member, slot, notes);
            } else if slot.belongs_to(Owner::Unknown) && !is_lost(&slot.name) {
                unknown(member, slot, leads, notes);
            }
        }
    }
    consumers(patient, notes);
    without_effect(patient, notes);
    notes.else_pass(
        CHECK,
        received.evidence,
        "no inactive slot retains much WAL",
    );
}

/// Reports the consumers that have, or may have, changes that a failover has lost.
fn consumers(patient: &Patient<'_>, notes: &mut Notes) {
    let view = &patient.cluster.view;
    let now = WallTime(jiff::Timestamp::now().as_millisecond());
    for (name, record) in view.status.logical_slots.iter().flatten() {
        let Some(ahead) = record.ahead else { continue };
        match ahead.found.map_or(0, |at| at.millis_until(now)) {
            age if age < AHEAD_MS.0 => {
                notes.fail(CHECK, ahead.text(name));
            }
            age if age < AHEAD_MS.1 => {
                notes.warn(CHECK, ahead.text(name));
            }
            _ => {}
        }
    }
    let reports = patient.reports().members.into_values();
    let tails = Vec::from_iter(reports.flat_map(|report| report.lost.iter().flatten()));
    for suspect in suspects(view, &tails) {
        notes.warn(CHECK, suspect.text());
    }
}

fn retained_wal(cluster: &Cluster, member: &MemberName, slot: &Slot, notes: &mut Notes) {
    let (name, kept) = (&slot.name, slot.kept_bytes.unwrap_or(0));
    let of_member = cluster
        .members()
        .find(|(other, _)| other.slot_name() == *name);
    if let Some((owner, _)) = of_member.filter(|_| slot.lost) {
        notes.warn(CHECK, format!("{name} on {member} has lost WAL that the member {owner} needs: see `gardenctl explain {owner}`"));
    } else if slot.lost {
        notes.warn(
            CHECK,
            format!("{name} on {member} has lost WAL that its consumer needs: drop it, and set up the consumer again"),
        );
    } else if !slot.active && kept > SLOT_BYTES_MAX {
        notes.warn(
            CHECK,
            format!(
                "{name} on {member} is not in use and keeps {} MB of WAL, which can fill the disk: {}",
                megabytes(kept),
                release(&cluster.scope, &cluster.view, &cluster.config, name)
            ),
        );
    }
}

fn last_copy(member: &MemberName, slot: &Slot, notes: &mut Notes) {
    notes.warn(
        CHECK,
        format!(
            "{member} still has a copy of the lost slot {}, until it has been unused for member_slots_ttl: \
             after a switchover to {member}, the consumer can continue",
            slot.name
        ),
    );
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

/// Warns if `garden.manage_synchronized_standby_slots` is on but cannot work in this cluster.
fn without_effect(patient: &Patient<'_>, notes: &mut Notes) {
    let config = &patient.cluster.config;
    let statuses = patient.statuses().members.into_values();
    let mut versions =
        statuses.filter_map(|documents| documents.status.get("server_version")?.as_u64());
    let works = config.use_slots && versions.all(|version| version >= 170_000);
    if config.native.manage_synchronized_standby_slots && !works {
        notes.warn(
            CHECK,
            "garden.manage_synchronized_standby_slots has no effect: it needs PostgreSQL 17 or later, and use_slots",
        );
    }
}
