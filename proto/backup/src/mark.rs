//! Shows that a recovery which has met the end of the archive has all commits up to a time. PostgreSQL itself knows
//! that only when it finds a later commit.

use crate::Backup;
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};

/// A recovery that replays this position has every commit that was acknowledged until this time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The database system.
    pub system: SystemId,
    /// The timeline of the position.
    pub timeline: Timeline,
    /// The end of a backup, or a position in the last archived segment.
    pub position: Lsn,
    /// When that backup ended, or when that segment was last written.
    pub at: WallTime,
}

impl From<&Backup> for Mark {
    fn from(backup: &Backup) -> Self {
        Self {
            system: backup.system,
            timeline: backup.timeline,
            position: backup.stop_lsn,
            at: backup.stop,
        }
    }
}

impl Mark {
    /// Whether a recovery along `history`, whose last record begins at `reached`, has all commits up to `target`.
    pub fn covers(&self, history: &TimelineHistory, reached: Lsn, target: WallTime) -> bool {
        target <= self.at
            && self.position <= reached
            && history.contains(self.timeline, self.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_counts_only_when_the_recovery_has_passed_it() {
        let history = TimelineHistory::parse(Timeline(3), "1\t0/50\tx\n").unwrap();
        for (timeline, position, reached, target, expected) in [
            (1, 0x40, 0x40, 9, true),
            (3, 0x60, 0x70, 9, true),
            (3, 0x60, 0x70, 10, false),
            (3, 0x60, 0x58, 9, false),
            (1, 0x60, 0x70, 9, false),
            (2, 0x40, 0x70, 9, false),
        ] {
            let mark = Mark {
                system: SystemId(7),
                timeline: Timeline(timeline),
                position: Lsn(position),
                at: WallTime(9),
            };
            let found = mark.covers(&history, Lsn(reached), WallTime(target));
            assert_eq!(found, expected, "{mark:?} {reached} {target}");
        }
    }
}
