//! Decides which members are restarted, in which order, and how the leader gets its restart.

use super::successors::Successors;
use super::survey::Reports;
use crate::access::cluster::{Cluster, can_be_synchronous};
use crate::access::order;

use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use serde_json::Value;
use std::fmt;

/// How a member is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// A standby is drained (it fails the health check `/replica`) and restarted.
    Standby,
    /// The leader performs a switchover, and starts again as a standby.
    Switchover,
    /// The leader is restarted and remains the leader, for this reason.
    InPlace(&'static str),
}

/// The restart of one member.
#[derive(Clone, Debug)]
pub struct Step {
    /// The member.
    pub member: MemberName,
    /// How the member is restarted.
    pub way: Way,
    /// A description of what the restart changes.
    changes: String,
}

impl Step {
    /// A switchover from this leader that is no part of a plan.
    pub fn switchover(member: &MemberName) -> Self {
        Self {
            member: member.clone(),
            way: Way::Switchover,
            changes: String::new(),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, changes) = (&self.member, &self.changes);
        match self.way {
            Way::Standby => write!(f, "restart standby {name} ({changes})"),
            Way::Switchover => write!(
                f,
                "switch over from {name}, which restarts as a standby ({changes})"
            ),
            Way::InPlace(why) => write!(
                f,
                "restart leader {name} in place, because {why} ({changes})"
            ),
        }
    }
}

/// The steps, and what the operator should know about them.
#[derive(Debug)]
pub struct Plan {
    /// The steps, in order of execution.
    pub steps: Vec<Step>,
    notes: Vec<String>,
}

impl Plan {
    /// The steps and the notes, indented.
    pub fn lines(&self) -> Vec<String> {
        let steps = self.steps.iter().enumerate();
        let steps = steps.map(|(index, step)| format!("  {}. {step}", index + 1));
        let notes = self.notes.iter().map(|note| format!("  Note: {note}."));
        steps.chain(notes).collect()
    }
}

/// What the plan needs to know about a member.
#[derive(Clone, Debug)]
struct Facts {
    name: MemberName,
    /// Why the member needs a restart; empty if it needs none.
    changes: Vec<String>,
    /// How many of the changes lower a parameter that the primary must lower first.
    lowered: usize,
    /// The member can become the leader in a switchover.
    candidate: bool,
}

impl Facts {
    fn step(&self, way: Way) -> Step {
        Step {
            member: self.name.clone(),
            way,
            changes: self.changes.join(", "),
        }
    }
}

impl Plan {
    /// With `all`, members are restarted even if nothing is pending. If `only` names members, the others are left alone.
    pub fn new(cluster: &Cluster, reports: &Reports, all: bool, only: &[String]) -> Self {
        let successors = Successors::of(cluster);
        let facts = |(name, record): (&MemberName, &MemberRecord)| {
            let mut changes = pending(record);
            let version = reports.get(name).and_then(|r| r.version_change.as_ref());
            changes.extend(version.map(|change| format!("PostgreSQL {change}")));
            if all && changes.is_empty() {
                changes.push(if only.is_empty() { "--all" } else { "--member" }.into());
            }
            let mut lowered = order::lowered(record);
            if !only.is_empty() && !only.iter().any(|wanted| wanted == name.as_str()) {
                (changes, lowered) = (Vec::new(), 0);
            }

            Facts {
                name: name.clone(),
                changes,
                lowered,
                candidate: successors.fit.contains(name),
            }
        };
        let leader = cluster.leader_member().map(facts);
        let mut standbys: Vec<Facts> = cluster.standbys().map(facts).collect();
        // Asynchronous standbys go first, so that a setting which prevents the start blocks no commits.
        standbys.sort_by_key(|standby| cluster.view.sync.involves(&standby.name));
        let steps = leader.map_or_else(Vec::new, |leader| steps(&leader, &standbys));
        let mut notes = notes(cluster, reports);
        if steps.iter().any(|step| step.way != Way::Standby) {
            notes.extend(successors.harms);
        }
        if steps.iter().any(|step| step.way == Way::Switchover) {
            notes.extend(successors.notes);
        }
        Self { steps, notes }
    }
}

fn pending(record: &MemberRecord) -> Vec<String> {
    let reasons = record.pending_restart_reason.as_ref();
    let reasons = reasons.and_then(Value::as_object).into_iter().flatten();
    let line = |(name, change): (&String, &Value)| {
        let value = |key: &str| change.get(key).and_then(Value::as_str).unwrap_or("?");
        format!("{name} {}->{}", value("old_value"), value("new_value"))
    };
    let mut changes: Vec<String> = reasons.map(line).collect();
    if record.pending_restart && changes.is_empty() {
        changes.push("pending restart".into());
    }
    changes
}

fn steps(leader: &Facts, standbys: &[Facts]) -> Vec<Step> {
    let restart = |wanted: fn(&Facts) -> bool| {
        let chosen = standbys.iter().filter(move |standby| wanted(standby));
        chosen.map(|standby| standby.step(Way::Standby))
    };
    if leader.lowered > 0 {
        // A parameter such as `max_connections` is lowered, so restart the leader in place. A
        // switchover would not help: a standby keeps the higher value, even after promotion, until
        // its primary has run with the lower value. Standbys with other changes are also restarted
        // before the leader, because those changes may raise a value or prevent the start.
        let mut steps: Vec<Step> = restart(|s| s.changes.len() > s.lowered).collect();
        steps.push(leader.step(Way::InPlace(
            "a parameter must be lowered on the primary first",
        )));
        steps.extend(restart(|s| s.lowered > 0));
        return steps;
    }
    let mut steps: Vec<Step> = restart(|s| !s.changes.is_empty()).collect();
    if !leader.changes.is_empty() {
        steps.push(leader.step(match standbys.iter().any(|s| s.candidate) {
            true => Way::Switchover,
            false => Way::InPlace("no other member can take over"),
        }));
    }
    steps
}

fn notes(cluster: &Cluster, reports: &Reports) -> Vec<String> {
    let mut notes = Vec::new();
    let standbys = cluster.standbys();
    let able = standbys.filter(|(_, record)| can_be_synchronous(record));
    if cluster.config.is_synchronous() && able.count() == 1 {
        notes.push(String::from(match cluster.config.synchronous_mode_strict {
            true => "commits wait while the only synchronous standby restarts (synchronous_mode_strict)",
            false => "commits are not replicated synchronously while the only synchronous standby restarts",
        }));
    }
    for (name, _) in cluster.members() {
        if !reports.contains_key(name) {
            notes.push(format!(
                "{name} runs Patroni or an older agent: its settings and programs are not checked, and it is not drained"
            ));
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each member is `(number of changes, number of lowered parameters, can be promoted)`. The first one, `a`, is the
    /// leader.
    fn order(members: &[(usize, usize, bool)]) -> String {
        let facts = |(name, &(changes, lowered, candidate)): (&str, _)| Facts {
            name: name.into(),
            changes: vec![String::from("x"); changes],
            lowered,
            candidate,
        };
        let all: Vec<Facts> = ["a", "b", "c"]
            .into_iter()
            .zip(members)
            .map(facts)
            .collect();
        let word = |step: &Step| match step.way {
            Way::Standby => step.member.to_string(),
            Way::Switchover => "switchover".into(),
            Way::InPlace(_) => "in-place".into(),
        };
        let words: Vec<String> = steps(&all[0], &all[1..]).iter().map(word).collect();
        words.join(" ")
    }

    #[test]
    fn standbys_go_first_unless_a_parameter_is_only_lowered() {
        let (done, due, nofailover) = ((0, 0, true), (1, 0, true), (1, 0, false));
        let (lowered, both) = ((1, 1, true), (2, 1, true));
        assert_eq!(order(&[done, done, done]), "");
        assert_eq!(order(&[due, due, due]), "b c switchover");
        assert_eq!(order(&[due, done, due]), "c switchover");
        assert_eq!(order(&[done, due, done]), "b");
        assert_eq!(order(&[due]), "in-place");
        assert_eq!(order(&[due, nofailover]), "b in-place");
        assert_eq!(order(&[lowered, lowered, lowered]), "in-place b c");
        assert_eq!(order(&[done, lowered, lowered]), "b c");
        assert_eq!(order(&[both, both, both]), "b c in-place b c");
    }
}
