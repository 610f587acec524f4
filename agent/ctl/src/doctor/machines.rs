//! Checks of the members' machines: failing disks, unresponsive postmasters, and stalls that are almost long enough to
//! cause a failover (`garden.patience`).

use super::Patient;
use super::notes::{Concern, Notes};
use garden_report::diagnosis::{Check, Origin};
use garden_report::overview::problems;
use garden_report::rest::progress::size;
use proto::dcs::Trouble;
use std::time::Duration;

/// A disk is reported below this share of free space, and below this many bytes, which last long on a large one.
const LITTLE: (u64, u64) = (10, 20 << 30);

/// A disk with fewer bytes than this has no room for a few WAL segments.
const NONE_LEFT: u64 = 32 << 20;

/// Reports members whose disks are filling or cannot be written, or whose postmaster does not accept connections.
pub fn health(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Machines;
    let (facts, hosts) = (patient.facts(), patient.hosts());
    for (name, record) in facts.members() {
        notes.extend(problems::machine(&facts, name, record).map(|problem| problem.of(name)));
    }
    for (name, host) in hosts
        .members
        .into_iter()
        .filter(|(name, _)| !facts.has_full_disk(name))
    {
        let Some(disks) = &host.disks else {
            notes
                .add(
                    CHECK,
                    Concern::Unchecked,
                    format!("{name}: the free space of a disk could not be read"),
                )
                .of(name);
            continue;
        };
        // Some network file systems report a size of zero.
        for disk in disks
            .iter()
            .filter(|disk| disk.free < (disk.total / LITTLE.0).min(LITTLE.1))
        {
            let trouble = match disk.free < NONE_LEFT {
                true => Trouble::DiskFull,
                false => Trouble::DiskNearlyFull,
            };
            let (free, total, advice) = (size(disk.free), size(disk.total), trouble.advice());
            let text = format!(
                "{name}: the disk of {} has only {free} of {total} left. {advice}",
                disk.path
            );
            match trouble.is_outage() {
                true => notes.fail(CHECK, text).from(Origin::Cause).of(name),
                false => notes.warn(CHECK, text).of(name),
            };
        }
    }
    notes.else_pass(
        CHECK,
        patient
            .reports()
            .evidence
            .and(hosts.evidence.of_current_agents()),
        "no member is short of space, or reports a problem with its disks or its postmaster",
    );
}

/// Checks that `garden.patience` (how long the leader may stall without causing a failover) is well
/// above the longest measured stall.
pub fn stalls(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Patience;
    let (scope, native) = (&patient.cluster.scope, &patient.cluster.config.native);
    let reports = patient.reports();
    let stalls = reports
        .members
        .iter()
        .filter_map(|(name, report)| Some((report.longest_stall_ms?, name)));
    let advice = |(ms, name)| Some((ms, name, recommended(ms, native.patience.0)?));
    if let Some((ms, name, seconds)) = stalls.max().and_then(advice) {
        let (stalled, patience) = (ms as f64 / 1e3, native.patience);
        notes.warn(
            CHECK,
            format!(
                "{name} has stalled for {stalled:.1} s, and garden.patience is {patience}. If that may happen again, run \
                 `gardenctl edit-config {scope} --set garden.patience={seconds}s`; a failover may then take longer"
            ),
        );
    }
    let lease = Duration::from_millis(native.lease_ms);
    let is_exposed = patient.store.servers.len() > 1;
    if let Some(election) = patient
        .store
        .election
        .filter(|time| is_exposed && *time > lease)
    {
        let seconds = election.as_millis().div_ceil(1000);
        notes.warn(
            CHECK,
            format!(
                "etcd may need {seconds} s to elect a leader. If a standby is lost together with etcd's leader, the primary \
                 stops before that. Lower etcd's --election-timeout, or run `gardenctl edit-config {scope} --set \
                 garden.patience={seconds}s`"
            ),
        );
    }
    notes.else_pass(
        CHECK,
        reports.evidence,
        "no stall so far requires a higher garden.patience",
    );
}

/// The recommended `garden.patience` (the stall tolerated without a failover) in seconds: 1.5 times
/// the stall, if the result exceeds `patience_ms`. Stalls above 20 s are ignored, because a
/// failover is better than waiting that long.
fn recommended(stall_ms: u64, patience_ms: u64) -> Option<u64> {
    let wanted_ms = stall_ms.saturating_add(stall_ms / 2);
    (wanted_ms > patience_ms && stall_ms <= 20_000).then(|| wanted_ms.div_ceil(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_patience_is_recommended_after_a_stall_near_the_limit() {
        let found = [2_000, 3_500, 8_000, 600_000].map(|stall| recommended(stall, 4_000));
        assert_eq!(found, [None, Some(6), Some(12), None]);
    }
}
