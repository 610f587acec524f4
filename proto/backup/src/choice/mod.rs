//! Chooses the backup and the timeline of a recovery.
//!
//! PostgreSQL follows the highest timeline in the archive, whoever has written it. [`choose`] follows the timeline that
//! the cluster used at the target, from the newest backup in that timeline's history.
//!
//! The worst case is a repository without an owner's record, whose cluster is lost. A copy that began to archive only
//! after the cluster's last WAL then looks like its successor.

mod lineage;
pub mod replacement;
#[cfg(test)]
mod tests;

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

/// A backup from which a recovery can start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// Its name.
    pub label: String,
    /// The timeline on which it was made.
    pub timeline: Timeline,
    /// The position at which it has ended.
    pub end: Lsn,
    /// The earliest target that it can reach.
    pub from: Timestamp,
    /// The size of its data.
    pub bytes: u64,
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
    let first = archive.backups.iter().map(|backup| backup.from).min();
    let first = first.ok_or(Refusal::Empty)?;
    if target.is_some_and(|target| target < first) {
        return Err(Refusal::TooEarly(first));
    }
    let lineage = lineage::Lineage::of(archive, whose)?;
    let (history, is_guess) = lineage.in_use(target, too_late)?;
    let usable = archive.backups.iter().filter(|backup| {
        target.is_none_or(|target| backup.from <= target)
            && history.contains(backup.timeline, backup.end)
    });
    let Some(backup) = usable.max_by_key(|backup| (backup.end, backup.from)) else {
        // The backups suggest that the target lies in the branch which an unrecorded restore has abandoned.
        let restored = target.and_then(|target| replacement::last_unrecorded(&history, target));
        return match restored.filter(|_| is_guess) {
            Some(later) if too_late.is_none_or(|known| later < known) => {
                choose(archive, whose, target, Some(later))
            }
            _ => Err(Refusal::Unreachable(history)),
        };
    };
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
    })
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
        }
    }
}

impl std::error::Error for Refusal {}
