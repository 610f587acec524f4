//! Chooses what a command does next, and which commands the operator is advised to run.

use super::{Event, Goal, Procedure, Stage};
use crate::ids::{Epoch, MemberName, SystemId};

/// What the operator has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `--to`.
    To(Goal),
    /// `--back`.
    Back,
    /// `--finish`.
    Finish,
}

/// What the choice depends on, beside `/procedure`.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The members that are left out.
    pub without: Vec<MemberName>,
    /// The members that are known to have lost their old data or its programs.
    pub lack_old: Vec<MemberName>,
    /// A primary runs.
    pub has_primary: bool,
    /// The owner and the epoch of the lease record.
    pub record: Option<(MemberName, Epoch)>,
}

/// A part of a command. Each can be repeated, and all but `Join` and `End` end by recording an [`Event`].
#[derive(Clone, Debug, PartialEq)]
pub enum Work {
    /// Only record this.
    Record(Event),
    /// Create the new data beside the running cluster.
    Prepare,
    /// Park the members, and commit the new data.
    Stop,
    /// Start the members with their old data, before the commit.
    Undo,
    /// Start the members with the committed data.
    Start,
    /// Start the members that were left out and have returned. The command has then succeeded.
    Join,
    /// Begin the way back, which gives up writes.
    Turn,
    /// Park the members, and commit the old data of this one.
    StopBack(MemberName),
    /// Commit the new data again, which has this identifier and last leader.
    RevokeBack(SystemId, MemberName),
    /// Make sure that all members run, and give up the other data.
    Release,
    /// Remove the unused data, and `/procedure`.
    End,
}

/// Why a command does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It does not fit the procedure or its stage.
    Unfinished,
    /// `--finish` has begun to remove the data.
    Removing,
    /// No member could lead with the old data.
    NoOldData,
    /// The data that was set aside may still be needed.
    NoPrimary,
}

/// What `command` does now.
///
/// # Errors
/// The command is refused.
pub fn next(procedure: &Procedure, command: Command, facts: &Facts) -> Result<Work, Refusal> {
    match (command, procedure.stage) {
        (Command::To(goal), _) => forward(procedure, goal, facts),
        (Command::Back, _) => back(procedure, facts),
        (Command::Finish, Stage::Finish) => Ok(Work::End),
        (Command::Finish, Stage::Done) if facts.has_primary => Ok(Work::Release),
        (Command::Finish, Stage::Done) => Err(Refusal::NoPrimary),
        (Command::Finish, _) => Err(Refusal::Unfinished),
    }
}

fn forward(procedure: &Procedure, goal: Goal, facts: &Facts) -> Result<Work, Refusal> {
    if goal != procedure.goal {
        let may_change =
            procedure.stage == Stage::Prepare && !goal.is_upgrade() && !procedure.goal.is_upgrade();
        return may_change
            .then_some(Work::Record(Event::Retargeted(goal)))
            .ok_or(Refusal::Unfinished);
    }
    if procedure.abandoned.is_some() {
        // After the commit of `--back`, the member that was to lead with the old data must be given up.
        let is_stranded = matches!(procedure.stage, Stage::Stop | Stage::Start)
            && facts.without.contains(&procedure.leader);
        return match procedure.new_data.clone() {
            Some((system, last)) if is_stranded && !facts.without.contains(&last) => {
                Ok(Work::RevokeBack(system, last))
            }
            _ => Err(Refusal::Unfinished),
        };
    }
    Ok(match procedure.stage {
        Stage::Prepare => Work::Prepare,
        Stage::Stop if procedure.back => {
            Work::Record(Event::NewDataKept(facts.last_leader(procedure)))
        }
        Stage::Stop if facts.has_lost_origin(procedure) => Work::Record(Event::Cancelled),
        Stage::Stop => Work::Stop,
        Stage::Undo => Work::Undo,
        Stage::Start => Work::Start,
        Stage::Done => Work::Join,
        Stage::Finish => Work::End,
    })
}

fn back(procedure: &Procedure, facts: &Facts) -> Result<Work, Refusal> {
    let is_usable =
        |name: &&MemberName| !facts.without.contains(name) && !facts.lack_old.contains(name);
    let reserve = procedure
        .reserves
        .iter()
        .find(is_usable)
        .ok_or(Refusal::NoOldData);
    let has_lost_reserve = facts.without.contains(&procedure.leader) && !facts.has_primary;
    match (procedure.stage, procedure.back) {
        (Stage::Prepare, _) => Ok(Work::Record(Event::Finishing)),
        (Stage::Stop, false) => Ok(Work::Record(Event::Cancelled)),
        (Stage::Undo, _) => Ok(Work::Undo),
        (Stage::Start | Stage::Done, false) => reserve.and(Ok(Work::Turn)),
        (Stage::Stop, true) => reserve.cloned().map(Work::StopBack),
        (Stage::Start, true) if has_lost_reserve => reserve.and(Ok(Work::Turn)),
        (Stage::Start, true) => Ok(Work::Start),
        (Stage::Done, true) => Ok(Work::Join),
        (Stage::Finish, _) if procedure.stopped.is_some() => Err(Refusal::Removing),
        (Stage::Finish, _) => Ok(Work::End),
    }
}

/// The commands that bring the procedure nearer to its end. [`next`] refuses none of them.
pub fn advice(procedure: &Procedure, facts: &Facts) -> Vec<Command> {
    let again = Command::To(procedure.goal);
    let is_accepted = |command: &Command| next(procedure, *command, facts).is_ok();
    let mut commands = match (procedure.stage, procedure.back) {
        (Stage::Finish, _) | (Stage::Done, true) => vec![Command::Finish],
        (Stage::Done, false) => vec![Command::Finish, Command::Back],
        (Stage::Undo, _) | (_, true) if is_accepted(&Command::Back) => vec![Command::Back],
        _ => vec![again, Command::Back],
    };
    commands.retain(is_accepted);
    commands
}

impl Facts {
    /// The member that has led last with the new data, or that was to lead first.
    pub fn last_leader(&self, procedure: &Procedure) -> MemberName {
        match &self.record {
            Some((owner, epoch)) if Some(*epoch) != procedure.stopped => owner.clone(),
            _ => procedure.leader.clone(),
        }
    }

    /// Whether another member has taken over from the one whose data was to be upgraded.
    fn has_lost_origin(&self, procedure: &Procedure) -> bool {
        procedure.goal.is_upgrade()
            && self
                .record
                .as_ref()
                .is_none_or(|(owner, _)| *owner != procedure.origin)
    }
}
