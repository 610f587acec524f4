//! Describes an unfinished procedure, for the diagnostic commands and for errors.

use crate::access::cluster::Cluster;
use jiff::Timestamp;
use proto::procedure::{Command, Facts, Goal, LATEST, Procedure, Refusal, Stage, advice};

/// The command line that asks for this goal.
pub(super) fn command(goal: Goal) -> String {
    match goal {
        Goal::Upgrade(version) => format!("gardenctl upgrade --to {version}"),
        Goal::Restore(LATEST) => String::from("gardenctl restore --to latest"),
        Goal::Restore(micros) => format!(
            "gardenctl restore --to {}",
            Timestamp::from_microsecond(micros).unwrap_or_default()
        ),
    }
}

/// What the operator can do next.
pub(super) fn next(procedure: &Procedure, facts: &Facts) -> String {
    let (name, again) = (procedure.goal.command(), command(procedure.goal));
    let describe = |command| match (command, procedure.stage, procedure.back) {
        (Command::To(_), _, false) => format!("`{again}` continues"),
        (Command::To(_), _, true) => {
            format!("keep the new data with `{again}`, and repeat any --without")
        }
        (Command::Finish, Stage::Done, false) => {
            format!("`gardenctl {name} --finish` removes the old data")
        }
        (Command::Finish, ..) => {
            format!("`gardenctl {name} --finish` removes the data that was set aside")
        }
        (Command::Back, Stage::Undo, _) | (Command::Back, _, true) => {
            format!("`gardenctl {name} --back` continues the return to the old data")
        }
        (Command::Back, Stage::Done, _) if facts.has_primary => {
            String::from("`--back` returns to it")
        }
        (Command::Back, Stage::Start | Stage::Done, _) => {
            format!("`gardenctl {name} --back` returns to the old data")
        }
        (Command::Back, ..) => format!("`gardenctl {name} --back` cancels"),
    };
    let texts: Vec<String> = advice(procedure, facts).into_iter().map(describe).collect();
    match (texts.is_empty(), procedure.stage) {
        (false, _) => texts.join(", and "),
        (true, Stage::Done) => {
            String::from("the cluster needs a primary first; see `gardenctl explain`")
        }
        (true, _) => String::from("repair a member that has the old data"),
    }
}

/// The message for a refusal.
pub(super) fn refused(procedure: &Procedure, refusal: Refusal) -> String {
    match refusal {
        Refusal::Unfinished => format!("`{}` is not finished", command(procedure.goal)),
        Refusal::Removing => "--finish has begun to remove the data".into(),
        Refusal::NoOldData => {
            "no member that takes part has the complete old data and its programs".into()
        }
        Refusal::NoPrimary => {
            "the cluster has no primary, so the data that was set aside may still be needed".into()
        }
    }
}

/// A sentence about the cluster's unfinished upgrade or restore, and whether members may be parked for it.
pub fn unfinished(cluster: &Cluster) -> Option<(String, bool)> {
    let procedure = match Procedure::read(&cluster.snapshot) {
        Ok(found) => found?,
        Err(why) => return Some((why, false)),
    };
    let parked = procedure.stage.parks();
    let names: Vec<String> = cluster.parked().iter().map(ToString::to_string).collect();
    let whom = match names.is_empty() {
        true => String::from("members"),
        false => names.join(", "),
    };
    // The command resumes PgBouncer once a primary accepts clients, and etcd does not show that.
    let poolers = match (procedure.poolers.is_null(), cluster.leader()) {
        (true, _) => "",
        (false, None) => " and paused PgBouncer",
        (false, Some(_)) => ", and PgBouncer may be paused",
    };
    let state = match parked {
        true => format!("has parked {whom}{poolers}. If its command has ended,"),
        false => String::from("is not finished:"),
    };
    let strict = match (procedure.stage, procedure.strict_meanwhile) {
        (Stage::Start, Some(true)) => ". Until then synchronous_mode_strict is on",
        (Stage::Start, Some(false)) => ". Until then synchronous_mode_strict is off",
        _ => "",
    };
    Some((
        format!(
            "The {} {state} {}{strict}",
            procedure.goal.command(),
            next(&procedure, &super::run::facts(cluster, &[]))
        ),
        parked,
    ))
}

/// The same sentence, if the procedure is why the cluster has no leader. The usual advice would then be wrong: the
/// members are parked on purpose, and a failover cannot start them.
pub fn outage(cluster: &Cluster) -> Option<String> {
    let (text, parked) = unfinished(cluster)?;
    (parked && cluster.leader().is_none()).then_some(text)
}
