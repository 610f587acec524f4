//! Checks of the agents themselves.

use super::notes::Notes;
use super::{Agent, Documents, Patient};
use garden_report::diagnosis::Check;
use garden_report::overview::problems;
use garden_report::rest::live::SILENT;
use garden_report::rest::member::{MemberReport, UNKNOWN_GUARDIAN};
use proto::ids::MemberName;
use serde_json::Value;
use std::collections::BTreeMap;

const CHECK: Check = Check::Agents;

/// The largest clock difference, in seconds, that is not reported. A larger difference confuses
/// operators and scheduled actions, but does not affect leases. The HTTP `Date` header has a
/// resolution of one second.
const CLOCK_SECONDS_MAX: i64 = 2;

/// Checks that the agents respond, and that their clocks and versions match.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let mut versions: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, agent) in &patient.agents {
        let documents = match agent {
            Agent::Silent(why) => {
                // A certificate error proves that the agent is running.
                let what = if why.tls {
                    "renew the certificate, or correct its restapi.cafile or section ctl of the configuration"
                } else if why.stranger {
                    "correct its restapi.connect_address, which the other machines must reach"
                } else {
                    "start it, or see its log"
                };
                notes
                    .fail(
                        CHECK,
                        format!(
                            "the agent of {name} does not answer ({}): {what}",
                            why.error
                        ),
                    )
                    .of(name);
                continue;
            }
            Agent::Answers(documents) => documents,
        };
        let record = patient.cluster.view.member(name);
        // The first request has a shorter timeout, and most checks need its response.
        if record.is_some_and(|record| record.state.as_deref() == Some(SILENT)) {
            notes.warn(
                CHECK,
                format!(
                    "the agent of {name} did not respond at first, so most checks left it out: run `gardenctl doctor` again, \
                     and check the load of its machine if this recurs"
                ),
            ).of(name);
        }
        clock_and_fencing(name, documents, notes);
        let scope = &patient.cluster.scope;
        let report = documents.report.as_ref();
        notes.extend(
            report.and_then(|report| Some(problems::not_reloaded(scope, name, report)?.of(name))),
        );
        old_guardian(name, documents, notes);
        let version = version(documents);
        versions.entry(version).or_default().push(name.as_str());
    }
    if versions.len() > 1 {
        let each =
            |(version, names): (&String, &Vec<&str>)| format!("{version} on {}", names.join(", "));
        let list: Vec<String> = versions.iter().map(each).collect();
        notes.pass(
            CHECK,
            patient.statuses().evidence,
            format!("different versions: {}", list.join("; ")),
        );
    }
    if patient.agents.is_empty() {
        notes.fail(
            CHECK,
            "the cluster has no members: check its name, and start the agents",
        );
    }
    notes.else_pass(
        CHECK,
        patient.statuses().evidence,
        format!("all {} agents respond", patient.agents.len()),
    );
}

fn old_guardian(name: &MemberName, documents: &Documents, notes: &mut Notes) {
    let report = documents.report.as_ref();
    if report.and_then(MemberReport::other_guardian) == Some(UNKNOWN_GUARDIAN) {
        let text = format!(
            "the guardian of {name} runs version {UNKNOWN_GUARDIAN}, and those before 0.5.0 can leave a second primary \
             running: restart the service garden-agent there while that member is a standby"
        );
        notes.warn(CHECK, text).of(name);
    }
}

fn clock_and_fencing(name: &MemberName, documents: &Documents, notes: &mut Notes) {
    let ahead = documents.clock_ahead.unwrap_or(0);
    if ahead.abs() > CLOCK_SECONDS_MAX {
        let how = if ahead > 0 { "ahead of" } else { "behind" };
        notes
            .warn(
                CHECK,
                format!(
                    "the clock of {name} is {} s {how} the local clock: check its time service",
                    ahead.abs()
                ),
            )
            .of(name);
    }
    if documents.status.get("guardian_unfit") == Some(&Value::Bool(true)) {
        let fact = "has failed the self-test, so that member cannot take over";
        notes
            .fail(CHECK, format!("the guardian of {name} {fact}: see its log"))
            .of(name);
    } else if documents.status.get("watchdog_failed") == Some(&Value::Bool(true)) {
        notes.fail(
            CHECK,
            format!(
                "{name} requires a watchdog and has none, so it cannot lead: see watchdog.device"
            ),
        ).of(name);
    }
}

fn version(documents: &Documents) -> String {
    let own = documents
        .report
        .as_ref()
        .and_then(|report| report.version.as_ref());
    let patroni = documents
        .status
        .pointer("/patroni/version")
        .and_then(Value::as_str);
    match (own, patroni) {
        (Some(own), _) => match documents
            .report
            .as_ref()
            .and_then(MemberReport::other_guardian)
        {
            Some(guardian) => format!("garden-agent {own} with guardian {guardian}"),
            None => format!("garden-agent {own}"),
        },
        (None, Some(patroni)) => format!("Patroni {patroni}"),
        (None, None) => String::from("an unknown agent"),
    }
}
