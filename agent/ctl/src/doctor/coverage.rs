//! `OK` means checked: a check that has passed only because a member reported nothing becomes `SKIP`.

use super::{Agent, Finding, Level, Patient};
use proto::ids::MemberName;

/// What a check needs from each member.
#[derive(Clone, Copy)]
enum Source {
    /// This field of `GET /garden`.
    Field(&'static str),
    /// `GET /garden/logins`.
    Logins,
    /// `GET /garden/profile`.
    Profile,
}

const SOURCES: [(&str, Source); 13] = [
    ("machines", Source::Field("lost")),
    ("patience", Source::Field("lost")),
    ("lost commits", Source::Field("lost")),
    ("overridden settings", Source::Field("lost")),
    ("PostgreSQL version", Source::Field("lost")),
    ("replication slots", Source::Field("slots")),
    ("WAL archive", Source::Field("slots")),
    ("logins", Source::Logins),
    ("prerequisites", Source::Logins),
    ("archive", Source::Profile),
    ("next leader", Source::Profile),
    ("databases", Source::Profile),
    ("certificates", Source::Profile),
];

/// Without etcd, these checks only see what the members remember.
const NEED_ETCD: [&str; 4] = [
    "records in etcd",
    "dynamic configuration",
    "list of members",
    "schedule",
];

/// Why a member has not provided this source.
fn lack(
    patient: &Patient<'_>,
    name: &MemberName,
    agent: &Agent,
    source: Source,
) -> Option<&'static str> {
    let Agent::Answers(documents) = agent else {
        return Some("no response");
    };
    let is_there = match source {
        Source::Field(key) => documents.garden.get(key).is_some(),
        Source::Logins => documents.problems.is_some(),
        Source::Profile => patient.cluster.profiles.contains_key(name),
    };
    let record = patient.cluster.view.member(name).filter(|_| !is_there)?;
    Some(match source {
        _ if record.capabilities.is_none() => "Patroni",
        _ if !record.is_running() => "PostgreSQL is not running",
        Source::Profile if patient.cluster.etcd_away.is_some() => "etcd is unavailable",
        Source::Field(_) => "an older agent",
        Source::Logins | Source::Profile => {
            "an older agent, no credentials in section ctl, or no response from PostgreSQL"
        }
    })
}

/// Changes the findings that claim more than was checked.
pub fn correct(patient: &Patient<'_>, findings: &mut [Finding]) {
    for finding in findings
        .iter_mut()
        .filter(|finding| finding.level == Level::Ok)
    {
        if patient.cluster.etcd_away.is_some() && NEED_ETCD.contains(&finding.check) {
            (finding.level, finding.text) = (
                Level::Unchecked,
                String::from("not checked, because etcd does not answer"),
            );
        }
        let Some((_, source)) = SOURCES
            .into_iter()
            .find(|(check, _)| *check == finding.check)
        else {
            continue;
        };
        let mut reasons = std::collections::BTreeMap::<&str, Vec<&str>>::new();
        for (name, agent) in &patient.agents {
            if let Some(why) = lack(patient, name, agent, source) {
                reasons.entry(why).or_default().push(name.as_str());
            }
        }
        let parts: Vec<String> = reasons
            .iter()
            .map(|(why, names)| format!("{} ({why})", names.join(", ")))
            .collect();
        if !parts.is_empty() {
            (finding.level, finding.text) = (
                Level::Unchecked,
                format!("not checked on {}", parts.join("; ")),
            );
        }
    }
}
