//! The only place that changes the stage of a procedure.

use super::{Goal, Procedure, Stage};
use crate::ids::{Epoch, MemberName, SystemId};
use crate::time::WallTime;
use crate::wal::Timeline;
use serde_json::Value;

/// What a command records in `/procedure`.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A restore tries another time.
    Retargeted(Goal),
    /// This member leads, so its data is the one to upgrade.
    OriginFound(MemberName),
    /// The cluster is about to stop, and these poolers to be paused. After the commit, this begins the way back.
    Stopping(Value),
    /// The leader of this epoch has stopped, and these members have all its commits.
    ReservesFound(Epoch, Vec<MemberName>),
    /// The new data replaces the old.
    Committed(WallTime),
    /// The stop has failed or is cancelled, before the commit.
    Cancelled,
    /// The members run with their old data again.
    Undone,
    /// The operator lets commits go on until the first clone, although strict mode is in force.
    StrictLifted {
        /// Strict mode is implied, rather than set.
        unset: bool,
    },
    /// `synchronous_mode_strict` has its configured value again.
    StrictRestored,
    /// All members run with the chosen data.
    Started,
    /// The old data replaces the new.
    CommittedBack {
        /// The member that leads with the old data.
        reserve: MemberName,
        /// The highest timeline in use.
        used: Timeline,
        /// The system identifier in use, and the last leader.
        replaced: Option<(SystemId, MemberName)>,
    },
    /// The way back is given up, and this member leads with the new data.
    NewDataKept(MemberName),
    /// The data that is not in use is given up.
    Finishing,
}

impl Procedure {
    /// The procedure after this event.
    #[must_use]
    pub fn after(mut self, event: Event) -> Self {
        match event {
            Event::Retargeted(goal) => self.goal = goal,
            Event::OriginFound(name) => {
                self.leader = name.clone();
                self.origin = name;
            }
            Event::Stopping(poolers) => {
                self.back = self.stage != Stage::Prepare;
                self.stage = Stage::Stop;
                self.poolers = poolers;
            }
            Event::ReservesFound(epoch, reserves) => {
                self.stopped = Some(epoch);
                self.reserves = reserves;
            }
            Event::Committed(at) => {
                self.stage = Stage::Start;
                self.committed = Some(at);
            }
            Event::Cancelled => self.stage = Stage::Undo,
            Event::Undone => {
                // A restored copy is worth keeping. An upgrade's new directory is outdated by the first commit.
                self.stage = match self.goal {
                    Goal::Upgrade(_) => Stage::Finish,
                    Goal::Restore(_) => Stage::Prepare,
                };
                self.poolers = Value::Null;
                self.stopped = None;
            }
            Event::StrictLifted { unset } => {
                (self.strict_meanwhile, self.strict_unset) = (Some(false), unset);
            }
            Event::StrictRestored => self.strict_meanwhile = None,
            Event::Started => {
                self.stage = Stage::Done;
                self.poolers = Value::Null;
            }
            Event::CommittedBack {
                reserve,
                used,
                replaced,
            } => {
                // A second commit only chooses another reserve, so what it replaces is old data.
                if self.abandoned.is_none() {
                    self.new_data = replaced;
                }
                self.stage = Stage::Start;
                self.leader = reserve;
                self.strict_meanwhile = None;
                self.abandoned = self.abandoned.max(Some(used));
            }
            Event::NewDataKept(leader) => {
                self.stage = Stage::Start;
                self.back = false;
                self.leader = leader;
                self.abandoned = None;
                self.new_data = None;
            }
            Event::Finishing => self.stage = Stage::Finish,
        }
        self
    }
}
