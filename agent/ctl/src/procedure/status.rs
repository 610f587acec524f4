//! Describes an unfinished procedure, for the diagnostic commands and for errors.

use crate::access::cluster::Cluster;
use garden_client::procedure::{Goal, Procedure, Stage};
use jiff::Timestamp;

/// The command line that asks for this goal.
pub(super) fn command(goal: Goal) -> String {
    match goal {
        Goal::Upgrade(version) => format!("gardenctl upgrade --to {version}"),
        Goal::Restore(micros) => format!(
            "gardenctl restore --to {}",
            Timestamp::from_microsecond(micros).unwrap_or_default()
        ),
    }
}

/// What the operator can do next.
pub(super) fn next(procedure: &Procedure) -> String {
    let (name, again) = (procedure.goal.command(), command(procedure.goal));
    match (procedure.stage, procedure.back) {
        (Stage::Finish, _) | (Stage::Done, true) => {
            format!("`gardenctl {name} --finish` removes the data that was set aside")
        }
        (Stage::Done, false) => {
            format!("`gardenctl {name} --finish` removes the old data, and `--back` returns to it")
        }
        (Stage::Undo, _) | (_, true) => {
            format!("`gardenctl {name} --back` continues the return to the old data")
        }
        (Stage::Start, false) => {
            format!("`{again}` continues, and `gardenctl {name} --back` returns to the old data")
        }
        _ => format!("`{again}` continues, and `gardenctl {name} --back` cancels"),
    }
}

/// A sentence about the cluster's unfinished upgrade or restore, and whether members may be parked for it.
pub fn unfinished(cluster: &Cluster) -> Option<(String, bool)> {
    let procedure = match Procedure::read(&cluster.snapshot) {
        Ok(found) => found?,
        Err(why) => return Some((why, false)),
    };
    let parked = matches!(procedure.stage, Stage::Stop | Stage::Undo | Stage::Start);
    let state = match (parked, procedure.poolers.is_null()) {
        (true, false) => "has parked members and paused PgBouncer. If its command has ended,",
        (true, true) => "has parked members. If its command has ended,",
        (false, _) => "is not finished:",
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
            next(&procedure)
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
