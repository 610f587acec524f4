//! Checks that the PgBouncers can be paused. Each agent checks them, because any member may have to resume a PgBouncer.

use super::Patient;
use super::notes::Notes;
use garden_report::diagnosis::Check;
use std::collections::{BTreeMap, BTreeSet};

const CHECK: Check = Check::Poolers;

/// Reports poolers that are still paused, and problems with those in `garden.poolers`.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let hold = patient.cluster.view.hold.as_ref();
    if let Some(entry) = hold.filter(|entry| !entry.record.is_over()) {
        let (by, since) = (&entry.record.by, &entry.record.started_at);
        for pooler in &entry.record.paused {
            let console = &pooler.console;
            let text = format!("{console} was paused by {by} at {since}, and is not resumed yet");
            notes.warn(CHECK, text);
        }
    }
    if patient.cluster.config.poolers.is_empty() {
        return;
    }
    let mut found: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut unprepared = BTreeSet::new();
    let statuses = patient.statuses();
    for (name, documents) in statuses.members {
        unprepared.extend(
            documents
                .without_prepared_statements
                .iter()
                .map(String::as_str),
        );
        let problems: Vec<&str> = match documents.poolers.as_array() {
            Some(problems) => problems.iter().filter_map(|text| text.as_str()).collect(),
            None => vec![UNCHECKED],
        };
        for problem in problems {
            found.entry(problem).or_default().push(name.as_str());
        }
    }
    for (problem, members) in found {
        notes.warn(CHECK, format!("{problem} ({})", members.join(", ")));
    }
    let mut text = String::from("every member can pause and resume the poolers");
    // No warning, because it could not be cleared with Debian 12's PgBouncer.
    if !unprepared.is_empty() {
        let consoles = Vec::from_iter(unprepared).join(", ");
        text += &format!(
            ". Drivers must not prepare statements through {consoles}, where max_prepared_statements is missing or 0"
        );
    }
    notes.else_pass(CHECK, statuses.evidence, text);
}

const UNCHECKED: &str =
    "the poolers were not checked; Patroni and older versions of the agent hold no clients";
