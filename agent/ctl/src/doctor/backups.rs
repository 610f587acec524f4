//! Whether the cluster can be restored, and whether that was proved.

use super::Patient;
use super::notes::{Concern, Notes};
use garden_backup::State;
use garden_report::diagnosis::Check;
use garden_report::findings::{self, Reply, Topic};
use garden_report::text::utc;

/// The leader's state of the backups.
pub fn of_leader<'p>(patient: &'p Patient<'_>) -> Option<&'p State> {
    let reply = patient.backups.get(patient.cluster.leader()?);
    reply.and_then(Reply::state)
}

/// Reports the findings, or else what can be restored.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Backups;
    let (facts, state) = (patient.facts(), of_leader(patient));
    for finding in facts.backup_findings() {
        let concern = match (finding.topic, finding.is_urgent) {
            (Topic::Unchecked, _) => Concern::Unchecked,
            (_, true) => Concern::Fail,
            (_, false) => Concern::Warn,
        };
        notes.add(CHECK, concern, finding.text());
    }
    if facts.leader().is_none() {
        let text = "not checked, because there is no leader";
        notes.add(CHECK, Concern::Unchecked, text);
        return;
    }
    let mut summary = state.map(findings::summary).unwrap_or_default();
    if let Some(running) = state.and_then(|state| state.running.as_ref()) {
        let (member, since, activity) = (&running.member, utc(running.since), &running.activity);
        summary.push_str(&format!("; running on {member} since {since}: {activity}"));
    }
    notes.else_pass(CHECK, patient.backup_states(), summary);
}
