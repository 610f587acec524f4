//! Chooses the backup and the timeline of a recovery.
//!
//! PostgreSQL follows the highest timeline in the archive, whoever has written it. [`choose`] follows the timeline that
//! the cluster used at the target, from the newest sound backup in that timeline's history.
//!
//! The worst case is a repository without an owner's record, whose cluster is lost. A copy that began to archive only
//! after the cluster's last WAL then looks like its successor.

mod base;
mod lineage;
pub mod replacement;
#[cfg(test)]
mod tests;

pub use base::{Base, Damage, damage_of, starts};

use crate::mark::Mark;
use jiff::Timestamp;
use proto::ids::SystemId;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::fmt;

/// Whose history a recovery follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum History {
    /// That of a cluster which still exists.
    Own {
        /// Its system identifier.
        system: SystemId,
        /// Its present timeline.
        history: TimelineHistory,
        /// A position that is known to be archived.
        must_reach: Option<Lsn>,
    },
    /// That of the timeline which the operator has named.
    Named(Timeline),
    /// That of the repository's owner, or else the only one that the archive allows.
    FromArchive,
}

impl History {
    /// Makes a recovery to the end of a cluster's archive fail unless it reaches `position`.
    #[must_use]
    pub fn reaching(mut self, position: Lsn) -> Self {
        if let Self::Own { must_reach, .. } = &mut self {
            *must_reach = Some(position);
        }
        self
    }
}

/// What the operator has said about the backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preference {
    /// The label of the only backup that may be used.
    pub backup: Option<String>,
    /// A damaged backup may be used if no sound one reaches the target.
    pub accept_damage: bool,
}

/// What an archive has of one timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Branch {
    /// Its number.
    pub timeline: Timeline,
    /// Its history file.
    pub history: Option<TimelineHistory>,
    /// When that file was archived.
    pub began: Option<Timestamp>,
    /// The position at which its last segment begins.
    pub last: Option<Lsn>,
    /// When that segment was archived.
    pub last_at: Option<Timestamp>,
}

/// What a recovery can choose from. All of it belongs to one system identifier.
#[derive(Clone, Debug, Default)]
pub struct Archive {
    /// The backups.
    pub backups: Vec<Base>,
    /// The timelines, in ascending order.
    pub branches: Vec<Branch>,
    /// The timelines that the repository's owner has led, in ascending order, each with when it began.
    pub led: Vec<(Timeline, Timestamp)>,
}

impl Archive {
    /// The last position after which there is WAL of `history`.
    pub fn end_of(&self, history: &TimelineHistory) -> Option<Lsn> {
        let last = |branch: &Branch| match history.switch_point(branch.timeline) {
            Some(end) => Some(branch.last?.min(Lsn(end.0.saturating_sub(1)))),
            None => branch.last.filter(|_| branch.timeline == history.timeline),
        };
        self.branches.iter().filter_map(last).max()
    }
}

/// How to recover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Where to start.
    pub backup: Base,
    /// The timeline to follow.
    pub history: TimelineHistory,
    /// The timeline that is in use today.
    pub present: TimelineHistory,
    /// The archive has WAL of this history after this position.
    pub archived: Option<Lsn>,
    /// Nothing has recorded when the timeline began, so [`replacement::entered_early`] must examine the result.
    pub is_guess: bool,
    /// The archive's timelines above the present one.
    pub foreign: Vec<Timeline>,
    /// The times up to which the archive is known to be complete.
    pub marks: Vec<Mark>,
    /// The later backups that are not used because of their damage, newest first.
    pub skipped: Vec<Base>,
    /// The label of a misdated backup, at whose commits a recovery to a time may stop early.
    pub misdated: Option<String>,
}

/// Why nothing can be recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// There is no backup at all.
    Empty,
    /// No backup had ended at the target. The first one can reach this time.
    TooEarly(Timestamp),
    /// No backup from before the target is in this history.
    Unreachable(TimelineHistory),
    /// The named timeline is none of these.
    Unknown(Timeline, Vec<Branch>),
    /// Several clusters have written these timelines at the same time.
    Ambiguous(Vec<Branch>),
    /// The archive's timeline with the cluster's number is another one.
    Foreign(Timeline),
    /// Only these damaged backups reach the target.
    Damaged(Vec<Base>),
    /// The target is a time, and all backups are misdated.
    Misdated,
    /// No backup has this label.
    NoSuchBackup(String),
    /// The named backup has ended after the target.
    EndsLater(Base),
    /// The named backup is not in the history of this timeline.
    Outside(Base, Timeline),
}

/// Chooses how to recover to `target`, or else to the end. An earlier attempt may have shown that the timeline
/// `too_late` had not begun at the target.
///
/// # Errors
/// See [`Refusal`].
pub fn choose(
    archive: &Archive,
    whose: &History,
    target: Option<Timestamp>,
    too_late: Option<Timeline>,
) -> Result<Plan, Refusal> {
    choose_with(archive, whose, target, too_late, &Preference::default())
}

/// [`choose`] with the operator's options. To fall back after a failure, set that backup's [`Base::damage`], and choose
/// again.
///
/// # Errors
/// See [`Refusal`].
pub fn choose_with(
    archive: &Archive,
    whose: &History,
    target: Option<Timestamp>,
    too_late: Option<Timeline>,
    preference: &Preference,
) -> Result<Plan, Refusal> {
    let backups = &archive.backups;
    let named = admitted(backups, target, preference)?;
    let lineage = lineage::Lineage::of(archive, whose)?;
    let (history, is_guess) = lineage.in_use(target, too_late)?;
    let candidates = match named {
        Some(named) => Vec::from_iter(named.is_in(&history).then_some(named)),
        None => base::reaching(backups, &history, target),
    };
    if candidates.is_empty() {
        // The backups suggest that the target lies in the branch which an unrecorded restore has abandoned.
        let restored = target.and_then(|target| replacement::last_unrecorded(&history, target));
        return match (restored.filter(|_| is_guess), named) {
            (_, Some(named)) => Err(Refusal::Outside(named.clone(), history.timeline)),
            (Some(later), _) if too_late.is_none_or(|known| later < known) => {
                choose_with(archive, whose, target, Some(later), preference)
            }
            _ => Err(Refusal::Unreachable(history)),
        };
    }
    let sound = match named {
        Some(named) => named.damage.is_none().then_some(named),
        None => starts(backups, &history, target).first().copied(),
    };
    let is_accepted =
        |it: &&Base| preference.accept_damage && matches!(it.damage, Some(Damage::Known(_)));
    let Some(backup) = sound.or_else(|| candidates.iter().copied().find(is_accepted)) else {
        return Err(Refusal::Damaged(candidates.into_iter().cloned().collect()));
    };
    let misdated = target.and_then(|time| base::misdated_from(backups, &history, backup, time));
    let skipped = candidates.into_iter().take_while(|later| *later != backup);
    let above = lineage::real(archive).map(|branch| branch.timeline);
    Ok(Plan {
        backup: backup.clone(),
        archived: archive.end_of(&history),
        foreign: above
            .filter(|number| *number > lineage.present.timeline)
            .collect(),
        present: lineage.present.clone(),
        history,
        is_guess,
        marks: Vec::new(),
        skipped: skipped.cloned().collect(),
        misdated: misdated.map(|misdated| misdated.label.clone()),
    })
}

/// Makes the refusals that need no timeline, and returns the named backup.
fn admitted<'a>(
    backups: &'a [Base],
    target: Option<Timestamp>,
    preference: &Preference,
) -> Result<Option<&'a Base>, Refusal> {
    if let Some(label) = &preference.backup {
        let named = backups.iter().find(|backup| backup.label == *label);
        let named = named.ok_or_else(|| Refusal::NoSuchBackup(label.clone()))?;
        return match !named.is_misdated && target.is_some_and(|target| target < named.from) {
            true => Err(Refusal::EndsLater(named.clone())),
            false => Ok(Some(named)),
        };
    }
    let dated = backups.iter().filter(|backup| !backup.is_misdated);
    match (target, dated.map(|backup| backup.from).min()) {
        _ if backups.is_empty() => Err(Refusal::Empty),
        (Some(_), None) => Err(Refusal::Misdated),
        (Some(target), Some(first)) if target < first => Err(Refusal::TooEarly(first)),
        _ => Ok(None),
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fork = self.history.as_ref().and_then(|file| file.switches.last());
        let facts = [
            fork.map(|fork| format!("forked from {} at {}", fork.parent, fork.switch)),
            self.began.map(|time| format!("began {time:.0}")),
            self.last_at.map(|time| format!("last WAL {time:.0}")),
        ];
        match Vec::from_iter(facts.into_iter().flatten())
            .join(", ")
            .as_str()
        {
            "" => write!(f, "{}", self.timeline),
            facts => write!(f, "{} ({facts})", self.timeline),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = |all: &[Branch]| Vec::from_iter(all.iter().map(Branch::to_string)).join(", ");
        match self {
            Self::Empty => f.write_str("the repository has no backup"),
            Self::TooEarly(first) => write!(
                f,
                "the repository has no backup from before the target: the earliest time that can be restored is {first}"
            ),
            Self::Unreachable(history) => write!(
                f,
                "no backup from before the target is in the history of timeline {}: choose another time, or name another timeline with --timeline",
                history.timeline
            ),
            Self::Unknown(named, known) => write!(
                f,
                "the archive has no timeline {named}, only {}",
                listed(known)
            ),
            Self::Ambiguous(rivals) => write!(
                f,
                "more than one cluster may have written to this archive, and nothing records which is yours. Name one of its timelines with --timeline: {}",
                listed(rivals)
            ),
            Self::Foreign(number) => write!(
                f,
                "timeline {number} in the archive is not this cluster's timeline {number}, so another cluster writes there. To restore that cluster's data, add --timeline {number}"
            ),
            Self::Damaged(backups) => write!(
                f,
                "each backup that may be used is damaged: {}",
                damage_of(backups)
            ),
            Self::Misdated => f.write_str(
                "a wrong clock has dated all backups, so none can be chosen by a time: name one with --backup, or use --to latest",
            ),
            Self::NoSuchBackup(label) => write!(
                f,
                "the repository has no backup {label} of this database: `gardenctl backup list` shows the labels"
            ),
            Self::EndsLater(backup) => write!(
                f,
                "backup {} has ended after the target: the earliest time that it can restore is {}",
                backup.label, backup.from
            ),
            Self::Outside(backup, followed) => write!(
                f,
                "backup {} is not in the history of timeline {followed}: name another backup, or add --timeline {}",
                backup.label, backup.timeline
            ),
        }
    }
}

impl std::error::Error for Refusal {}
