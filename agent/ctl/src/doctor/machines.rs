//! Checks of the members' machines: failing disks, unresponsive postmasters, and stalls that are almost long enough to
//! cause a failover (`garden.patience`).

use super::Patient;
use super::notes::Notes;
use garden_report::overview::{Severity, problems};
use std::time::Duration;

/// Reports members whose disks cannot be written, or whose postmaster does not accept connections.
pub fn health(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: &str = "machines";
    let facts = patient.facts();
    for (name, record) in facts.members() {
        let Some(problem) = problems::machine(&facts, name, record) else {
            continue;
        };
        match problem.severity {
            Severity::Critical => notes.fail(CHECK, format!("{name}: {problem}")),
            Severity::Warning | Severity::Ok => notes.warn(CHECK, format!("{name}: {problem}")),
        }
    }
    notes.else_pass(
        CHECK,
        patient.reports().evidence,
        "no member reports a problem with its disks or its postmaster",
    );
}

/// Checks that `garden.patience` (how long the leader may stall without causing a failover) is well
/// above the longest measured stall.
pub fn stalls(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: &str = "patience";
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
