//! Whether clients reach the primary. Each agent logs in through the proxies of its own host.

use super::Patient;
use super::notes::{Concern, Notes};
use garden_report::diagnosis::{Check, Finding, Level};
use garden_report::overview::{problems, way_out};
use garden_report::rest::host::{Login, Proxy};
use proto::ids::MemberName;
use std::collections::BTreeMap;

const CHECK: Check = Check::ClientPath;

/// Fails if no HAProxy, or no PgBouncer, leads to the primary, and warns if only some do not.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let hosts = patient.hosts();
    let mut tried = BTreeMap::<(Proxy, &str), Vec<(&MemberName, &Login)>>::new();
    for (name, host) in &hosts.members {
        for login in &host.logins {
            tried
                .entry((login.proxy, &login.address))
                .or_default()
                .push((name, login));
        }
    }
    if tried.is_empty() {
        return notes.pass(
            CHECK,
            hosts.evidence,
            "no proxy is known; garden.proxies names those that should be checked",
        );
    }
    // Other checks name the cause.
    if !way_out::has_primary(&patient.facts()) {
        notes.add(
            CHECK,
            Concern::Unchecked,
            "not checked, because no primary works",
        );
        return;
    }
    for ((proxy, address), logins) in &tried {
        let failed = logins
            .iter()
            .filter_map(|(name, login)| Some((name.as_str(), login.error.as_ref()?)));
        let (names, errors): (Vec<&str>, Vec<&String>) = failed.unzip();
        let Some(error) = errors.first() else {
            continue;
        };
        let mut others = tried.values().flatten().map(|(_, login)| login);
        let (concern, effect) =
            match others.any(|login| login.proxy == *proxy && login.error.is_none()) {
                true => (Concern::Warn, "some clients may have no database"),
                false => (Concern::Fail, "clients have no database"),
            };
        let program = match proxy {
            Proxy::Haproxy => "HAProxy",
            Proxy::Pgbouncer => "PgBouncer",
        };
        let text = format!(
            "{effect}, because a login from {} through {program} at {address} does not reach the primary: {error}. Start that \
             {program}, or correct what the error names",
            names.join(", ")
        );
        let added = notes.add(CHECK, concern, text);
        if let [(name, _)] = logins.as_slice() {
            added.of(name);
        }
    }
    let addresses = Vec::from_iter(tried.keys().map(|(_, address)| *address)).join(", ");
    notes.else_pass(
        CHECK,
        hosts.evidence,
        format!("logins through {addresses} reach the primary"),
    );
}

/// Whether clients are known to be served. A lost standby, with its proxies, does not change that.
pub fn serves(patient: &Patient<'_>, findings: &[Finding]) -> bool {
    let facts = patient.facts();
    let hosts = patient.hosts();
    let was_tried = !hosts.members.is_empty() || !hosts.evidence.is_unanswered();
    let mut own = findings.iter().filter(|one| one.check == CHECK).peekable();
    was_tried
        && own.peek().is_some()
        && own.all(|one| one.level < Level::Fail)
        && way_out::has_primary(&facts)
        && problems::commits_blocked(&facts).is_none()
}
