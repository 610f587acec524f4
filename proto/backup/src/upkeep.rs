//! When a repository's backups are tried and verified. An expiry that waits for a proof brings that work forward.

use crate::coverage::Coverage;
use crate::expiry::Plan;
use crate::record::Record;
use crate::{Schedule, Survey, due};
use proto::time::WallTime;
use proto::wal::TimelineHistory;

/// What the leader of the writing cluster knows.
#[derive(Clone, Copy, Debug)]
pub struct Upkeep<'a> {
    /// `garden.backup.verify`.
    pub schedule: Schedule,
    /// Trials use `garden.restore_method`, so they say nothing about the repository's backups.
    pub has_method: bool,
    /// `/backup`.
    pub record: &'a Record,
    /// The last listing.
    pub survey: &'a Survey,
    /// What follows from it.
    pub coverage: &'a Coverage,
    /// What would expire.
    pub plan: &'a Plan,
}

/// What can prove the backup for which an expiry waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prover {
    /// A trial restore, at once.
    Trial,
    /// The trial that follows a failed one after its pause.
    NextTrial,
    /// A verification of its files.
    Verification,
}

/// Why a verification is due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Occasion {
    /// The id of the last trial.
    pub trial: Option<u64>,
    /// The label of a backup that it must read.
    pub urgent: Option<String>,
}

impl Upkeep<'_> {
    /// What can prove a backup.
    pub fn prover(self) -> Prover {
        let has_trials = !self.schedule.is_off() && !self.has_method;
        match &self.record.last_trial {
            _ if !has_trials || self.coverage.usable.is_empty() => Prover::Verification,
            Some(last) if last.no_room => Prover::Verification,
            Some(last) if last.error.is_some() => Prover::NextTrial,
            _ => Prover::Trial,
        }
    }

    /// When the next trial is due. It needs a usable backup.
    pub fn trial(self, history: &TimelineHistory, now: WallTime) -> Option<WallTime> {
        let newest = self.coverage.usable.last()?.stop;
        if self.plan.awaits_proof.is_some() && self.prover() == Prover::Trial {
            return Some(newest.min(now));
        }
        let first = self.coverage.oldest().unwrap_or(newest.min(now));
        due::trial(
            self.schedule,
            self.record,
            history,
            first,
            Some(newest),
            now,
        )
    }

    /// A verification follows each trial, and stands in for one that cannot run.
    pub fn verification(self, now: WallTime) -> Option<Occasion> {
        let tried = self.record.last_trial.as_ref();
        let trial = tried.map(|it| it.id);
        let followed = self
            .survey
            .logbook
            .verification
            .as_ref()
            .and_then(|it| it.trial);
        // A trial without room is repeated after each backup.
        let last = self.survey.logbook.verification.as_ref().map(|it| it.at);
        let is_recent =
            last.is_some_and(|at| at <= now && self.schedule.next_after(at) > Some(now));
        let is_early = is_recent && tried.is_some_and(|it| it.no_room);
        let follows_trial =
            !is_early && trial.is_some() && trial != followed && self.survey.has_files();
        let proves = self.plan.awaits_proof.is_some() && self.prover() == Prover::Verification;
        let is_urgent = proves || tried.is_some_and(|it| it.error.is_some());
        let newest = self.coverage.sound.last().filter(|_| is_urgent);
        let urgent = newest.map(|backup| backup.label.clone());
        (follows_trial || proves).then_some(Occasion { trial, urgent })
    }

    /// Whether old backups stay until an operator acts.
    pub fn is_stuck(self) -> bool {
        let is_coming = self.plan.awaits_proof.is_some() && self.prover() != Prover::NextTrial;
        self.plan.is_held && !is_coming
    }
}
