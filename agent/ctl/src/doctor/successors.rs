//! What a change of leader would break, and what the last ones have lost.

use super::notes::Notes;
use super::{Agent, Level, Patient};
use garden_report::overview::differences::{self, Kind};
use garden_report::overview::{Facts, problems};

/// Compares each standby with the leader.
pub fn differences(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: &str = "next leader";
    let mut facts = patient.cluster.facts();
    // These responses had more time than those in the facts.
    for (name, agent) in &patient.agents {
        if let Agent::Answers(documents) = agent
            && documents.garden.is_object()
        {
            facts
                .reports
                .insert(name.clone(), Ok(documents.garden.clone()));
        }
    }
    for difference in differences::all(&facts) {
        match difference.kind {
            Kind::Defect => notes.fail(CHECK, difference.text),
            Kind::Setting => notes.warn(CHECK, difference.text),
            Kind::MissingCopy => notes.warn("replication slots", difference.text),
            // The check of the slots reports it once, unless `ignore_slots` names it.
            Kind::LocalSlot => {}
        }
    }
    if facts.leader().is_none() {
        notes.add(
            CHECK,
            Level::Unchecked,
            "not checked, because there is no leader to compare with",
        );
    }
    notes.else_ok(
        CHECK,
        "every standby would lead with the same settings, access rules, libraries and archiving",
    );
}

/// Reports missing libraries and changed collations.
pub fn databases(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: &str = "databases";
    for problem in problems::defects(&patient.cluster.facts()) {
        notes.fail(CHECK, problem.to_string());
    }
    for (name, profile) in &patient.cluster.profiles {
        let count = profile.unchecked_databases;
        if count > 0 {
            notes.add(CHECK, Level::Unchecked, format!("{name}: {count} of the databases were not checked, for lack of time or because the login failed"));
        }
    }
    // Unlogged tables are chosen on purpose, so they are no warning.
    let costs = differences::of_any_change(&patient.cluster.facts());
    notes.else_ok(
        CHECK,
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
    const CHECK: &str = "lost commits";
    let facts = Facts {
        receipts: patient.receipts.clone(),
        ..patient.cluster.facts()
    };
    for problem in problems::lost_commits(&facts) {
        notes.warn(CHECK, problem.text);
    }
    notes.else_ok(
        CHECK,
        "no member has discarded an acknowledged commit in the last day",
    );
}
