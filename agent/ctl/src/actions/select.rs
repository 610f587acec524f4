//! Which members a command acts on.

use crate::access::cluster::Cluster;
use crate::args::Role;
use crate::error::{CtlResult, declined, says};
use crate::output::console::{self, confirm, prompt};
use crate::reports::members;
use crate::{outcome, sayn};

pub use crate::access::cluster::Chosen;

/// The action for which members are selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Restart.
    Restart,
    /// Reload.
    Reload,
    /// Reinitialize. Only standbys qualify; if no member is named, the operator is prompted.
    Reinitialize,
    /// Cancel scheduled restarts.
    Flush,
}

impl Purpose {
    /// The name of the action in prompts.
    pub fn verb(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::Reload => "reload",
            Self::Reinitialize => "reinitialize",
            Self::Flush => "flush",
        }
    }
}

/// Prints the table and chooses the members. For [`Purpose::Reinitialize`] without names it asks for one.
pub fn choose<'c>(
    cluster: &'c Cluster,
    named: &[String],
    role: Role,
    force: bool,
    purpose: Purpose,
) -> CtlResult<Vec<Chosen<'c>>> {
    let candidates = cluster.with_role(role);
    if named.is_empty() && candidates.is_empty() {
        return says(
            format!("{} cluster doesn't have any members", cluster.scope),
            format!(
                "check the name of the cluster and the role ({}); `gardenctl list` shows the members",
                role.name()
            ),
        );
    }
    sayn!("{}", members::table(cluster));
    if !named.is_empty() {
        return among(cluster, named, candidates, role, purpose);
    }
    if purpose != Purpose::Reinitialize {
        return Ok(candidates);
    }
    if force {
        outcome::fail();
        console::note("nothing is done: --force needs the name of a member");
        return Ok(Vec::new());
    }
    let name = prompt(
        &format!(
            "Which member do you want to reinitialize [{}]?",
            names(&candidates)
        ),
        Some(""),
    )?;
    let mut chosen = candidates;
    chosen.retain(|(candidate, _)| candidate.as_str() == name);
    if chosen.is_empty() {
        return says(
            format!("{name} is not a member of cluster"),
            "name one of the members in the brackets",
        );
    }
    Ok(chosen)
}

/// The named members that are candidates. As in `patronictl`, other names are skipped if at least one name matches.
/// That fails the command, unless the operator has excluded the member with `--role`.
pub fn among<'c>(
    cluster: &Cluster,
    named: &[String],
    candidates: Vec<Chosen<'c>>,
    role: Role,
    purpose: Purpose,
) -> CtlResult<Vec<Chosen<'c>>> {
    cluster.report_unknown(named);
    let is_named = |(name, _): &Chosen<'_>| named.iter().any(|wanted| name.as_str() == wanted);
    let chosen: Vec<Chosen<'c>> = candidates.iter().copied().filter(is_named).collect();
    if !chosen.is_empty() {
        let is_skipped = |name: &&String| chosen.iter().all(|(one, _)| one.as_str() != *name);
        for name in named.iter().filter(is_skipped) {
            if purpose == Purpose::Reinitialize && cluster.member(name).is_some() {
                outcome::fail();
                console::note(&format!(
                    "{name} is not a replica, so it is not reinitialized"
                ));
            }
        }
        return Ok(chosen);
    }
    let text = match purpose {
        Purpose::Reinitialize => String::from("No replica among provided members"),
        _ => format!("No '{}' among provided members", role.name()),
    };
    let fitting = match candidates.as_slice() {
        [] => format!("no member has the role {} at the moment", role.name()),
        candidates => format!("choose from: {}", names(candidates)),
    };
    says(text, fitting)
}

/// Asks for confirmation.
pub fn confirmed(chosen: &[Chosen<'_>], force: bool, purpose: Purpose) -> CtlResult<()> {
    let (verb, names) = (purpose.verb(), names(chosen));
    if force || confirm(&format!("Are you sure you want to {verb} members {names}?"))? {
        return Ok(());
    }
    declined(format!("Aborted {verb}"))
}

/// The names of the members, separated by commas.
pub fn names(members: &[Chosen<'_>]) -> String {
    let names = members.iter().map(|(name, _)| name.as_str());
    names.collect::<Vec<_>>().join(", ")
}
