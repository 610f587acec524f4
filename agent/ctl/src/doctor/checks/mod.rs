//! The list of checks. A check that passes also adds a finding, which `--all` shows.

use super::notes::Notes;
use super::{
    Finding, Patient, certificates, exposure, logins, machines, members, moving, preflight,
    records, replication, sites, store, successors,
};
use garden_report::diagnosis::Sight;

/// A check examines the collected facts and adds findings.
type Check = fn(&Patient<'_>, &mut Notes);

/// The checks, in the order in which an operator would investigate.
const CHECKS: &[Check] = &[
    records::configuration,
    store::etcd,
    records::records,
    records::identifier,
    records::dynamic,
    records::procedure,
    members::leader,
    members::lease,
    super::client_path::check,
    super::agents::check,
    machines::health,
    machines::stalls,
    super::damage::check,
    records::member_list,
    members::servers,
    members::candidates,
    super::recovery::check,
    members::restarts,
    members::schedules,
    replication::streams,
    replication::synchronous,
    sites::loss,
    successors::preferred,
    successors::differences,
    successors::databases,
    successors::lost,
    super::free_slot::check,
    replication::slots,
    replication::archive,
    replication::timeline_in_archive,
    super::backups::check,
    logins::check,
    preflight::check,
    exposure::etcd,
    exposure::overrides,
    exposure::unread_rules,
    exposure::shared_credentials,
    certificates::check,
    super::poolers::check,
    super::notifications::check,
];

/// The findings of all checks.
pub fn all(patient: &Patient<'_>) -> Vec<Finding> {
    let mut notes = Notes::default();
    let checks: &[Check] = match patient.sight() {
        Sight::LockedOut => {
            certificates::explain_lockout(&patient.certificates, &mut notes);
            return notes.into_findings();
        }
        Sight::Parked => &[store::etcd, records::procedure],
        Sight::Whole | Sight::WithoutEtcd => CHECKS,
    };
    for check in checks {
        check(patient, &mut notes);
    }
    moving::check(patient, &mut notes);
    super::versions::installed(patient, &mut notes);
    notes.into_findings()
}

#[cfg(test)]
mod tests;
