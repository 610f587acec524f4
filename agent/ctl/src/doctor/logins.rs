//! Whether the members can log in to each other, as they have to after a failover.

use super::Patient;
use super::notes::{Concern, Notes};
use garden_report::diagnosis::Check;
use garden_report::rest::preflight::Topic;
use proto::core::reason::Cause;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const CHECK: Check = Check::Logins;

/// A refused login: the user, the purpose, PostgreSQL's error message, and the id of the [`Cause`].
type Problem<'p> = (&'p str, &'p str, &'p str, Option<&'p str>);

/// Pairs of the member that tried to log in and the member that refused the login.
type Pairs<'p> = BTreeSet<(&'p str, &'p str)>;

/// Reports the test logins of the members that have failed.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let trials = patient.trials();
    let tried = trials
        .members
        .iter()
        .filter_map(|(from, documents)| Some((from.as_str(), documents.logins.as_object()?)));
    let mut found: BTreeMap<Problem<'_>, Pairs<'_>> = BTreeMap::new();

    for (from, refused) in tried {
        // Ignore failed logins to a stopped server: they always fail, and other checks report the
        // server.
        let runs = |name: &str| {
            patient
                .cluster
                .member(name)
                .is_some_and(|(_, record)| record.is_running())
        };
        for (to, refusals) in refused {
            let problems = refusals
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(problem);
            // Keep a rejected login of an agent to its own PostgreSQL: the server may be running,
            // although that agent cannot report it as running.
            let locked_out = |cause: Option<&str>| from == to.as_str() && cause.is_some();
            for problem in problems.filter(|(.., cause)| runs(to) || locked_out(*cause)) {
                found
                    .entry(problem)
                    .or_default()
                    .insert((from, to.as_str()));
            }
        }
    }
    // If the rewind user is known to be missing, omit its failed logins. PostgreSQL reports a
    // missing user as a wrong password, which would lead to the wrong advice.
    found.retain(|(_, purpose, ..), _| *purpose != "pg_rewind" || !lacks_rewind_user(patient));
    for (problem, pairs) in found {
        // An agent that cannot log in to its own PostgreSQL can neither monitor nor promote it.
        let level = match pairs.iter().any(|(from, to)| from == to) {
            true => Concern::Fail,
            false => Concern::Warn,
        };
        notes.add(
            CHECK,
            level,
            sentence(&patient.cluster.scope, problem, &pairs),
        );
    }
    refused_leader(patient, notes);
    unreachable(patient, notes);
    notes.else_pass(
        CHECK,
        patient.reach().and(trials.evidence),
        "the members can log in to each other",
    );
}

fn lacks_rewind_user(patient: &Patient<'_>) -> bool {
    let trials = patient.trials().members.into_values();
    trials
        .flat_map(|documents| documents.problems.iter().flatten())
        .any(|problem| problem.topic == Topic::RewindUser)
}

/// Reports the members whose REST API rejects the leader's requests.
fn refused_leader(patient: &Patient<'_>, notes: &mut Notes) {
    for (leader, report) in patient.reports().members {
        for (member, why) in report.refusing_members.iter().flatten() {
            notes.warn(
                CHECK,
                format!(
                    "the REST API of {member} refuses the leader {leader}: {why}. So failsafe_mode cannot keep the \
                     primary running while etcd is unavailable. Check restapi.authentication, restapi.allowlist and the \
                     certificates of {member} and the section ctl of {leader}, then run `systemctl reload garden-agent` there"
                ),
            );
        }
    }
}

/// Reports the agents that respond to this program, but not to another member.
fn unreachable(patient: &Patient<'_>, notes: &mut Notes) {
    let responding = patient.statuses().members;
    for (from, documents) in &responding {
        for (to, why) in documents.unreachable.iter().flatten() {
            if responding.contains_key(to) {
                let text = format!(
                    "{from} cannot reach the agent of {to} {why}. Switchovers, elections and failsafe_mode need that: \
                     open the port between all members, or correct restapi.connect_address"
                );
                notes.warn(CHECK, text);
            }
        }
    }
}

fn problem(refusal: &Value) -> Option<Problem<'_>> {
    let text = |key: &str| refusal.get(key)?.as_str();
    Some((text("user")?, text("for")?, text("reason")?, text("cause")))
}

fn sentence(scope: &str, (user, purpose, reason, cause): Problem<'_>, pairs: &Pairs<'_>) -> String {
    let join = |names: BTreeSet<&str>| names.into_iter().collect::<Vec<_>>().join(", ");
    let (from, to) = pairs
        .iter()
        .copied()
        .unzip::<_, _, BTreeSet<_>, BTreeSet<_>>();
    let alone = pairs.iter().any(|(from, to)| from == to);
    let everybody = !alone && from == to && pairs.len() == from.len() * (from.len() - 1);
    let several = from.len() > 1;
    let (from, to) = (join(from), join(to));
    let whom = match (alone, everybody) {
        (true, _) if several => "their own PostgreSQL",
        (true, _) => "its own PostgreSQL",
        (_, true) => "each other",
        _ => to.as_str(),
    };
    let reload = format!("then run `gardenctl reload {scope}`");
    let advice = match Cause::ALL.iter().find(|known| Some(known.id()) == cause) {
        Some(Cause::WrongPassword) => format!(
            "Write the password that the database has into postgresql.authentication of {from}, {reload}"
        ),
        Some(Cause::LoginRejected) => format!(
            "Add a line for this login to postgresql.pg_hba of {to}, {reload}. If the rules are in the dynamic \
             configuration, use `gardenctl edit-config` instead. The user has to exist, too"
        ),
        Some(Cause::TooManyConnections) => {
            format!(
                "Close sessions on {to}, or raise max_connections and max_wal_senders with `gardenctl edit-config {scope}`"
            )
        }
        Some(Cause::NoDatabase) => {
            format!("postgresql.database of {from} has to name a database that exists")
        }
        Some(cause @ (Cause::Certificate | Cause::SessionsFail)) => String::from(cause.advice()),
        _ => format!("See the log of PostgreSQL on {to}"),
    };
    format!("{from} cannot log in to {whom} as {user} (for {purpose}): {reason}. {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_login_is_reported_with_the_members_and_advice() {
        let told = |(reason, cause): (_, Option<Cause>), pairs: &[(&'static str, &'static str)]| {
            let pairs = pairs.iter().copied().collect();
            let problem = ("rep", "replication", reason, cause.map(Cause::id));
            sentence("demo", problem, &pairs)
        };
        let password = (
            "password authentication failed (28P01)",
            Some(Cause::WrongPassword),
        );
        assert_eq!(
            told(password, &[("b", "a")]),
            "b cannot log in to a as rep (for replication): password authentication failed (28P01). Write the password that \
             the database has into postgresql.authentication of b, then run `gardenctl reload demo`"
        );
        let all = [
            ("a", "b"),
            ("a", "c"),
            ("b", "a"),
            ("b", "c"),
            ("c", "a"),
            ("c", "b"),
        ];
        assert!(told(password, &all).starts_with("a, b, c cannot log in to each other as rep"));
        assert!(told(password, &all[..5]).starts_with("a, b, c cannot log in to a, b, c as rep"));
        assert!(told(password, &[("a", "a")]).starts_with("a cannot log in to its own PostgreSQL"));
        let both = told(password, &[("a", "a"), ("b", "b")]);
        assert!(both.starts_with("a, b cannot log in to their own PostgreSQL"));
        let rule = told(
            ("no pg_hba.conf entry (28000)", Some(Cause::LoginRejected)),
            &[("b", "a"), ("c", "a")],
        );
        assert!(
            rule.contains("b, c cannot log in to a as rep") && rule.contains("pg_hba of a"),
            "{rule}"
        );
        assert!(
            told(("certificate", None), &[("b", "a")]).ends_with("See the log of PostgreSQL on a")
        );
    }
}
