//! Whether the local data directory has left the leader's history, and what can be done about it.

use crate::config::Settings;
use crate::core::seen::{ControlData, ControlState, Lineage, LocalPostgres, Process, Sql};
use crate::dcs::records::CLAIMED;
use crate::dcs::{HistoryLine, HistoryRecord};
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// Whether the local WAL is part of the leader's timeline history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Divergence {
    /// The local WAL has not diverged, so the server can stream.
    Same,
    /// The local WAL has diverged: part of it is on no timeline of the leader.
    Need {
        /// What was found.
        why: Diverged,
    },
    /// Divergence cannot be determined yet.
    Unknown {
        /// What is missing.
        why: Unclear,
    },
}

/// How the local WAL left the leader's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Diverged {
    /// The local timeline is newer than the leader's.
    NewerTimeline {
        /// The local timeline.
        mine: Timeline,
        /// The leader's timeline.
        leader: Timeline,
    },
    /// The leader's history does not know the local timeline.
    ForeignTimeline {
        /// The local timeline.
        mine: Timeline,
        /// The leader's timeline.
        leader: Timeline,
    },
    /// Two members have independently created different timelines with the same number.
    SameNumber {
        /// The number that both timelines have.
        timeline: Timeline,
    },
    /// The local WAL continues past the point at which the leader left this timeline.
    BeyondSwitch {
        /// The local timeline.
        timeline: Timeline,
        /// The end of the local WAL.
        lsn: Lsn,
        /// The position at which the leader left this timeline.
        switch: Lsn,
    },
    /// A shut down primary whose WAL does not end exactly where the timeline ended.
    ShutdownElsewhere {
        /// The local timeline.
        timeline: Timeline,
        /// End of its shutdown checkpoint.
        end: Lsn,
        /// The position at which the leader left this timeline.
        switch: Lsn,
    },
}

impl std::fmt::Display for Diverged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NewerTimeline { mine, leader } => {
                write!(f, "we are on timeline {mine}, the leader is on {leader}")
            }
            Self::ForeignTimeline { mine, leader } => {
                write!(
                    f,
                    "our timeline {mine} is no ancestor of the leader's {leader}"
                )
            }
            Self::SameNumber { timeline } => {
                write!(
                    f,
                    "our timeline {timeline} is another branch with the leader's number"
                )
            }
            Self::BeyondSwitch {
                timeline,
                lsn,
                switch,
            } => write!(
                f,
                "we have timeline {timeline} up to {lsn}, but it ended at {switch} for the leader"
            ),
            Self::ShutdownElsewhere {
                timeline,
                end,
                switch,
            } => write!(
                f,
                "we shut down at {end} of timeline {timeline}, but it ended at {switch} for the leader"
            ),
        }
    }
}

/// Why divergence cannot be determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unclear {
    /// The leader is in recovery.
    LeaderNotPrimary,
    /// The leader has another system identifier, so this data directory cannot follow it.
    OtherCluster,
    /// The local server runs as a primary.
    StillPrimary,
    /// Timeline or position of the local server are not known.
    NoLocalPosition,
    /// The local timeline history cannot be read.
    NoHistory,
    /// The server was not shut down cleanly; where its WAL ends is known after crash recovery.
    Unclean,
    /// The end of the shutdown checkpoint could not be read.
    NoCheckpointEnd,
    /// The local server replays the WAL on its own disk, whose end is not known yet.
    Replaying,
}

/// Where the local WAL ends.
enum LocalEnd {
    /// A standby, with its replayed and received WAL positions.
    Standby {
        timeline: Timeline,
        replayed: Lsn,
        received: Lsn,
    },
    /// A primary that was shut down.
    Primary {
        timeline: Timeline,
        checkpoint: Lsn,
        end: Option<Lsn>,
    },
    /// A primary that was not shut down: its WAL goes at least this far.
    Crashed { timeline: Timeline, at_least: Lsn },
}

impl LocalEnd {
    fn timeline(&self) -> Timeline {
        match self {
            Self::Standby { timeline, .. }
            | Self::Primary { timeline, .. }
            | Self::Crashed { timeline, .. } => *timeline,
        }
    }
}

/// Received WAL may go this far beyond the end of a timeline without being counted as diverged.
///
/// A primary that dies while sending leaves an incomplete WAL record, which neither this standby nor the new leader
/// replays. That must not cause a rewind or a new clone. Records are rarely longer than one full-page image. Valid WAL
/// within this bound is detected as diverged once it is replayed.
pub const TORN_RECORD_MAX: u64 = 16 * 1024;

/// Compares the local WAL with the leader's timeline history.
///
/// This goes beyond Patroni in three ways. First, WAL that was received but not replayed counts, unless it may be an
/// incomplete record. So repeat the check after [`Divergence::Same`] while a running standby does not stream. Second,
/// timelines with equal numbers must also have equal histories. Third, a crashed server is not started if its control
/// file already shows the divergence. As a standby it would follow its own timeline, which `pg_rewind` before
/// PostgreSQL 16 cannot see without a checkpoint.
pub fn check(local: &LocalPostgres, lineage: &Lineage) -> Divergence {
    let found = compare(local, lineage);
    let replays = matches!(&local.sql, Sql::Sample(sample) if sample.lower_bound);
    if replays && found == Divergence::Same {
        return Divergence::Unknown {
            why: Unclear::Replaying,
        };
    }
    found
}

/// Detects divergence from `/history` when the leader cannot be queried. `None` proves nothing, because the last line
/// may not be written yet.
pub fn noted(local: &LocalPostgres, history: &HistoryRecord) -> Option<Diverged> {
    in_history(&local_end(local).ok()?, history)
}

/// As [`noted`], for a standby that has reported `position`, of which `backlog` bytes are not replayed.
pub fn reported(
    history: &HistoryRecord,
    timeline: Timeline,
    position: Lsn,
    backlog: u64,
) -> Option<Diverged> {
    let replayed = Lsn(position.0.saturating_sub(backlog));
    in_history(
        &LocalEnd::Standby {
            timeline,
            replayed,
            received: position,
        },
        history,
    )
}

fn in_history(end: &LocalEnd, history: &HistoryRecord) -> Option<Diverged> {
    // A promotion may have skipped timeline numbers, so use the first line whose timeline is at
    // least ours.
    let ended = |line: &&HistoryLine| line.reason != CLAIMED && line.timeline >= end.timeline();
    let line = history.lines.iter().find(ended)?;
    match beside(end, line.lsn) {
        Divergence::Need { why } => Some(why),
        Divergence::Same | Divergence::Unknown { .. } => None,
    }
}

fn compare(local: &LocalPostgres, lineage: &Lineage) -> Divergence {
    let unknown = |why| Divergence::Unknown { why };
    if !lineage.is_primary {
        return unknown(Unclear::LeaderNotPrimary);
    }
    if local
        .control
        .as_ref()
        .is_some_and(|c| c.system_id != lineage.system_id)
    {
        return unknown(Unclear::OtherCluster);
    }
    let end = match local_end(local) {
        Ok(end) => end,
        Err(why) => return unknown(why),
    };
    let (mine, leader) = (end.timeline(), lineage.history.timeline);
    if mine > leader {
        return Divergence::Need {
            why: Diverged::NewerTimeline { mine, leader },
        };
    }
    // Two members may have created the same timeline number independently (guarantee S4), so
    // compare the ancestors, too. An empty history file only reserves its number.
    let ours = local.history.as_ref().map(|(history, _)| history);
    let ours = ours.filter(|history| history.timeline == mine && !history.switches.is_empty());
    let theirs = points(&lineage.history).into_iter();
    let before = theirs.take_while(|(parent, _)| *parent != mine);
    if ours.is_some_and(|ours| before.ne(points(ours))) {
        return Divergence::Need {
            why: Diverged::SameNumber { timeline: mine },
        };
    }
    if local.history_unknown && mine > Timeline::FIRST {
        return unknown(Unclear::NoHistory);
    }
    if backup_ends_by(local).is_some_and(|end| lineage.history.contains(mine, end)) {
        return Divergence::Same;
    }
    if mine == leader {
        return if matches!(end, LocalEnd::Crashed { .. }) {
            unknown(Unclear::Unclean)
        } else {
            Divergence::Same
        };
    }
    match lineage.history.switch_point(mine) {
        None => Divergence::Need {
            why: Diverged::ForeignTimeline { mine, leader },
        },
        Some(switch) => match (beside(&end, switch), &end, &local.sql) {
            (found, _, Sql::Sample(_)) => found,
            (found, ..) if ends_at_minimum(local) => found,
            // Guarantee S3: the control file of a standby shows only how far it must replay. It may
            // have more WAL, and would report that position to the leader, which takes it for an
            // acknowledgement.
            (Divergence::Same, LocalEnd::Standby { .. }, _) => unknown(Unclear::Replaying),
            (found, ..) => found,
        },
    }
}

/// The bound for the WAL of a base backup. Its control file is that of a running server, and it may accept no
/// connection before it has streamed the rest of the backup's WAL.
fn backup_ends_by(local: &LocalPostgres) -> Option<Lsn> {
    let control = local.control.as_ref()?;
    let applies = control.is_backup && !matches!(local.sql, Sql::Sample(_));
    applies.then_some(control.wal_ends_by?.max(control.min_recovery_end))
}

fn ends_at_minimum(local: &LocalPostgres) -> bool {
    let control = local.control.as_ref();
    local.process == Process::Gone && control.is_some_and(|c| c.wal_ends_at_minimum)
}

/// The switch points of a history, without the free-text reasons, for comparison.
fn points(history: &crate::wal::TimelineHistory) -> Vec<(Timeline, Lsn)> {
    history
        .switches
        .iter()
        .map(|s| (s.parent, s.switch))
        .collect()
}

/// Compares the end of the local WAL, on an older timeline, with that timeline's switch point.
fn beside(end: &LocalEnd, switch: Lsn) -> Divergence {
    let beyond = |timeline, lsn| Divergence::Need {
        why: Diverged::BeyondSwitch {
            timeline,
            lsn,
            switch,
        },
    };
    match *end {
        LocalEnd::Standby {
            timeline,
            replayed,
            received,
        } => {
            if replayed > switch {
                beyond(timeline, replayed)
            } else if received.bytes_ahead_of(switch) > TORN_RECORD_MAX {
                beyond(timeline, received)
            } else {
                Divergence::Same
            }
        }
        LocalEnd::Primary {
            timeline,
            checkpoint,
            ..
        } if checkpoint >= switch => beyond(timeline, checkpoint),
        LocalEnd::Primary { end: None, .. } => Divergence::Unknown {
            why: Unclear::NoCheckpointEnd,
        },
        LocalEnd::Primary {
            timeline,
            end: Some(end),
            ..
        } if end != switch => Divergence::Need {
            why: Diverged::ShutdownElsewhere {
                timeline,
                end,
                switch,
            },
        },
        LocalEnd::Primary { .. } => Divergence::Same,
        LocalEnd::Crashed { timeline, at_least } if at_least > switch => beyond(timeline, at_least),
        LocalEnd::Crashed { .. } => Divergence::Unknown {
            why: Unclear::Unclean,
        },
    }
}

fn local_end(local: &LocalPostgres) -> Result<LocalEnd, Unclear> {
    if let (Process::Alive { .. }, Sql::Sample(sample)) = (&local.process, &local.sql) {
        if !sample.in_recovery {
            return Err(Unclear::StillPrimary);
        }
        let timeline = sample.timeline.ok_or(Unclear::NoLocalPosition)?;
        let replayed = sample.replay_lsn.some().ok_or(Unclear::NoLocalPosition)?;
        return Ok(LocalEnd::Standby {
            timeline,
            replayed,
            received: sample.receive_lsn,
        });
    }
    let control = local.control.as_ref().ok_or(Unclear::NoLocalPosition)?;
    match control.state {
        ControlState::ShutDown => Ok(ended_primary(control)),
        ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery => {
            let known =
                control.min_recovery_end != Lsn::NONE && control.min_recovery_timeline.0 != 0;
            // Without a minimum recovery point, this is a former primary that has not run as a standby yet.
            if !known {
                return Ok(ended_primary(control));
            }
            Ok(LocalEnd::Standby {
                timeline: control.min_recovery_timeline,
                replayed: control.min_recovery_end,
                received: Lsn::NONE,
            })
        }
        ControlState::Unknown => Err(Unclear::Unclean),
        ControlState::StartingUp
        | ControlState::ShuttingDown
        | ControlState::InCrashRecovery
        | ControlState::InProduction => Ok(crashed(control)),
    }
}

/// A promotion writes its timeline and the end of recovery to the control file at once, and a
/// checkpoint only later (PostgreSQL source, `CreateEndOfRecoveryRecord`).
fn crashed(control: &ControlData) -> LocalEnd {
    if control.min_recovery_timeline > control.timeline {
        return LocalEnd::Crashed {
            timeline: control.min_recovery_timeline,
            at_least: control.min_recovery_end,
        };
    }
    LocalEnd::Crashed {
        timeline: control.timeline,
        // The checkpoint record begins here, so the WAL extends beyond this position.
        at_least: Lsn(control.checkpoint.0.saturating_add(1)),
    }
}

fn ended_primary(control: &ControlData) -> LocalEnd {
    LocalEnd::Primary {
        timeline: control.timeline,
        checkpoint: control.checkpoint,
        end: control.checkpoint_end,
    }
}

/// Whether `pg_rewind` may be used and can work.
pub fn can_rewind(settings: &Settings, control: Option<&ControlData>) -> bool {
    settings.use_pg_rewind && control.is_some_and(|c| c.rewindable)
}

#[cfg(test)]
mod tests;
