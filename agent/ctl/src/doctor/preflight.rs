//! Reports the prerequisites of a failover that the members have found missing.

use super::Patient;
use super::notes::{Concern, Notes};
use garden_report::diagnosis::Check;
use garden_report::rest::preflight::Topic;
use std::collections::BTreeMap;

const WRAPAROUND: Check = Check::Wraparound;

/// One finding for each problem, with all members that have it.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Prerequisites;
    let mut found: BTreeMap<&str, (Topic, Vec<&str>)> = BTreeMap::new();
    let trials = patient.trials();
    for (name, documents) in trials.members {
        for problem in documents.problems.iter().flatten() {
            // The check of the logins quotes the same error.
            if problem.topic == Topic::Refused && documents.logins.get(name.as_str()).is_some() {
                continue;
            }
            let entry = found.entry(&problem.text);
            let (_, members) = entry.or_insert((problem.topic, Vec::new()));
            members.push(name.as_str());
        }
    }
    for (text, (topic, members)) in found {
        let (check, level) = match topic {
            Topic::Password => (Check::Passwords, patient.exposure()),
            Topic::RestAccess => (Check::RestAccess, patient.exposure()),
            Topic::Trust => (Check::PostgresAccess, patient.exposure()),
            Topic::RemoteTrust => (Check::PostgresAccess, Concern::Warn),
            Topic::OldRows => (WRAPAROUND, Concern::Warn),
            Topic::Wraparound => (WRAPAROUND, Concern::Fail),
            Topic::Refused => (CHECK, Concern::Fail),
            Topic::Unchecked => (CHECK, Concern::Unchecked),
            // `replication::timeline_in_archive` reports it.
            Topic::Archive => continue,
            // `damage::check` reports these.
            Topic::Damage | Topic::Scan => continue,
            // The check of the local configuration has shown it.
            Topic::Setting
                if patient.notes.iter().any(|note| note == text) && members.len() == 1 =>
            {
                continue;
            }
            Topic::Setting => (Check::Settings, Concern::Warn),
            Topic::Journal | Topic::Socket | Topic::Other => (CHECK, Concern::Warn),
            Topic::Directory | Topic::Program | Topic::Library => (CHECK, Concern::Fail),
            Topic::RewindUser | Topic::Rewind => (CHECK, Concern::Fail),
        };
        let added = notes.add(check, level, format!("{}: {text}", members.join(", ")));
        if let [name] = members.as_slice() {
            added.of(&(*name).into());
        }
    }
    notes.else_pass(
        WRAPAROUND,
        patient.counters(),
        "enough transaction IDs and multixacts are left",
    );
    notes.else_pass(
        CHECK,
        trials.evidence,
        format!(
            "directories, programs and permissions are correct on {}",
            patient.cluster.names()
        ),
    );
}
