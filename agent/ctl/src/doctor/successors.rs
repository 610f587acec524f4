//! What a change of leader would break, and what the last ones have lost.

use super::Patient;
use super::notes::{Concern, Notes};
use garden_report::diagnosis::Check;
use garden_report::overview::differences::{self, Kind};
use garden_report::overview::{Facts, problems};

/// Compares each standby with the leader.
pub fn differences(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::NextLeader;
    let facts = patient.facts();
    for difference in differences::all(&facts) {
        match difference.kind {
            Kind::Defect => notes.fail(CHECK, difference.text),
            Kind::Setting => notes.warn(CHECK, difference.text),
            Kind::Unchecked => notes.add(CHECK, Concern::Unchecked, difference.text),
            Kind::MissingCopy => notes.warn(Check::Slots, difference.text),
            // The check of the slots reports it once, unless `ignore_slots` names it.
            Kind::LocalSlot => continue,
        };
    }
    if facts.leader().is_none() {
        notes.add(
            CHECK,
            Concern::Unchecked,
            "not checked, because there is no leader to compare with",
        );
    }
    notes.else_pass(
        CHECK,
        patient.comparable(),
        "every standby would lead with the same settings, access rules, libraries and archiving",
    );
}

/// Notes that a member with a higher `failover_priority` does not lead. That is no fault.
pub fn preferred(patient: &Patient<'_>, notes: &mut Notes) {
    if let Some((name, _)) = crate::actions::preferred::members(patient.cluster).first() {
        let text = format!(
            "{name} has a higher failover_priority than the leader. `gardenctl switchover --preferred` hands over to it"
        );
        notes.pass(Check::PreferredLeader, patient.keys(), text);
    }
}

/// Reports missing libraries and changed collations.
pub fn databases(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Databases;
    notes.extend(problems::defects(&patient.facts()));
    let profiles = patient.profiles();
    for (name, profile) in profiles.members {
        for (database, error) in &profile.refusals {
            notes.warn(
                CHECK,
                format!("{name}: database {database} refuses the agent's checks: {error}"),
            );
        }
        let count = profile.unchecked_databases;
        if count > 0 {
            notes.add(CHECK, Concern::Unchecked, format!("{name}: {count} of the databases were not checked, because a login or a query failed or took too long, or a name is not UTF-8"));
        }
    }
    // Unlogged tables are chosen on purpose, so they are no warning.
    let costs = differences::of_any_change(&patient.facts());
    notes.else_pass(
        CHECK,
        profiles.evidence,
        [
            &[String::from(
                "the leader has the libraries and collations that the databases need",
            )],
            &costs[..],
        ]
        .concat()
        .join("; "),
    );
}

/// Reports commits that were lost lately.
pub fn lost(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::LostCommits;
    let facts = Facts {
        receipts: patient.receipts.clone(),
        ..patient.facts()
    };
    // Only the journal of the promoted member shows that discarded commits were never acknowledged.
    let doubt = patient
        .statuses()
        .evidence
        .shortfall()
        .map_or_else(String::new, |missing| {
            format!(". Those commits may never have been acknowledged: that was {missing}")
        });
    for problem in problems::lost_commits(&facts) {
        notes.warn(CHECK, problem.text() + &doubt);
    }
    notes.else_pass(
        CHECK,
        patient.reports().evidence,
        "no member has discarded an acknowledged commit in the last day",
    );
}
