//! Checks for PostgreSQL binaries that are newer than the running server, and for settings that would prevent a start.

use super::notes::Notes;
use super::{Finding, Level, Patient};
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::keys::show::newer_postgres;
use crate::roll::survey::Report;
use garden_report::diagnosis::{Check, Origin};
use std::time::Duration;

/// Timeout of `GET /garden/restart`. The agent waits up to 3 s for PostgreSQL, and then runs a few programs.
const TRIAL_LIMIT: Duration = Duration::from_secs(7);

/// Reports the members that have not been restarted since a newer PostgreSQL was installed.
pub fn installed(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Version;
    let reports = patient.reports();
    for (name, report) in reports.members {
        if let Some(text) = newer_postgres(report) {
            notes
                .warn(CHECK, format!("{name}: {text}"))
                .of(name)
                .from(Origin::Work);
        }
    }
    notes.else_pass(
        CHECK,
        reports.evidence,
        "no member has newer PostgreSQL binaries installed than it runs",
    );
}

/// Reports the members whose PostgreSQL would not start again. A start after
/// a crash or a reboot would fail too.
pub async fn next_start(session: &Session, cluster: &Cluster) -> Vec<Finding> {
    let mut urls = cluster.contacts();
    urls.retain(|name, _| {
        let record = cluster.view.member(name);
        record.is_some_and(|record| record.is_running() && record.capabilities.is_some())
    });
    let endpoint = Some("garden/restart");
    let responses = session.ask_all(&cluster.scope, &urls, endpoint, TRIAL_LIMIT);
    let findings = responses.await.into_iter().filter_map(|(name, response)| {
        let document = response.ok().and_then(|response| response.json().ok());
        let Some(report) = document.as_ref().and_then(Report::parse) else {
            let text = format!("not checked on {name}, whose agent has not tried it");
            return Some(Finding::new(Check::NextStart, Level::Unchecked, text).of(&name));
        };
        let text = format!(
            "PostgreSQL on {name} would not start again: {}. Correct that file or install what is missing, or change the \
             setting with `gardenctl edit-config` or ALTER SYSTEM RESET",
            report.obstacle?
        );
        Some(Finding::new(Check::NextStart, Level::Fail, text).of(&name))
    });
    findings.collect()
}
