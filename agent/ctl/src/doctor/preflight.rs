//! Reports the prerequisites of a failover that the members have found missing.

use super::notes::Notes;
use super::{Agent, Level, Patient};
use garden_report::rest::preflight::Topic;
use std::collections::BTreeMap;

/// One finding for each problem, with all members that have it.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: &str = "prerequisites";
    let mut found: BTreeMap<&str, (Topic, Vec<&str>)> = BTreeMap::new();

    for (name, agent) in &patient.agents {
        let problems = match agent {
            Agent::Answers(documents) => documents.problems.as_ref(),
            Agent::Silent(..) => None,
        };

        for problem in problems.into_iter().flatten() {
            let entry = found.entry(&problem.text);
            let (_, members) = entry.or_insert((problem.topic, Vec::new()));
            members.push(name.as_str());
        }
    }
    for (text, (topic, members)) in found {
        let (check, level) = match topic {
            Topic::Password => ("passwords", patient.exposure()),
            Topic::Unchecked => (CHECK, Level::Unchecked),
            // The check of the local configuration has shown it.
            Topic::Setting
                if patient.notes.iter().any(|note| note == text) && members.len() == 1 =>
            {
                continue;
            }
            Topic::Setting => ("settings", Level::Warn),
            Topic::Journal | Topic::Socket | Topic::Other => (CHECK, Level::Warn),
            Topic::Directory | Topic::Program | Topic::Library => (CHECK, Level::Fail),
            Topic::RewindUser | Topic::Rewind => (CHECK, Level::Fail),
        };
        notes.add(check, level, format!("{}: {text}", members.join(", ")));
    }
    notes.else_ok(
        CHECK,
        format!(
            "directories, programs and permissions are correct on {}",
            patient.cluster.names()
        ),
    );
}
