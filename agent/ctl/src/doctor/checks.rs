//! The list of checks, and the collector of their findings. A check that passes reports that, too, for `--all`.

use super::{
    Finding, Level, Patient, certificates, exposure, logins, machines, members, moving, preflight,
    records, replication, store,
};

/// A check examines the collected facts and adds findings.
type Check = fn(&Patient<'_>, &mut Notes);

/// The checks, in the order in which an operator would investigate.
const CHECKS: &[Check] = &[
    records::configuration,
    store::etcd,
    records::records,
    records::identifier,
    records::dynamic,
    members::leader,
    members::lease,
    members::agents,
    machines::health,
    machines::stalls,
    records::member_list,
    members::servers,
    members::candidates,
    members::restarts,
    members::schedules,
    replication::streams,
    replication::synchronous,
    replication::slots,
    replication::archive,
    replication::timeline_in_archive,
    logins::check,
    preflight::check,
    exposure::etcd,
    exposure::overrides,
    exposure::unread_rules,
    exposure::shared_credentials,
    certificates::check,
];

/// The findings of all checks.
pub fn all(patient: &Patient<'_>) -> Vec<Finding> {
    let mut notes = Notes::default();
    for check in CHECKS {
        check(patient, &mut notes);
    }
    super::poolers::check(patient, &mut notes);
    moving::check(patient, &mut notes);
    super::versions::installed(patient, &mut notes);
    notes.0
}

/// Collects findings.
#[derive(Default)]
pub struct Notes(Vec<Finding>);

impl Notes {
    /// Adds a finding.
    pub fn add(&mut self, check: &'static str, level: Level, text: impl Into<String>) {
        let text = text.into();
        self.0.push(Finding { check, level, text });
    }

    /// Adds a warning.
    pub fn warn(&mut self, check: &'static str, text: impl Into<String>) {
        self.add(check, Level::Warn, text);
    }

    /// Adds a failure, which needs immediate attention.
    pub fn fail(&mut self, check: &'static str, text: impl Into<String>) {
        self.add(check, Level::Fail, text);
    }

    /// Adds an OK finding, unless this check has already reported a finding.
    pub fn else_ok(&mut self, check: &'static str, text: impl Into<String>) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.add(check, Level::Ok, text);
        }
    }

    #[cfg(test)]
    pub fn levels(&self) -> Vec<Level> {
        self.0.iter().map(|finding| finding.level).collect()
    }
}
