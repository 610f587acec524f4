//! The state of the divergence check and of rewinds.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// Whether our WAL has left the leader's history, and what was tried about it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rejoin {
    /// The state of the divergence check.
    #[serde(rename = "rewind")]
    pub state: RewindState,
    /// Rewinds that failed, one after the other.
    pub failed_rewinds: u32,
    /// When a failed rewind is retried, if the data directory may not be removed instead.
    pub rewind_again: Option<MonoTime>,
    /// Since when this standby has not been streaming although it should.
    pub not_streaming_since: Option<MonoTime>,
}

impl Rejoin {
    /// Requests a check of whether our WAL has diverged from the leader's.
    pub fn doubt(&mut self) {
        self.state = self.state.request();
    }

    /// When `pg_rewind` is tried again, if it has failed.
    pub fn next_rewind(&self) -> Option<MonoTime> {
        let failed = self.state == RewindState::Failed;
        self.rewind_again.filter(|_| failed)
    }

    /// Notes that the standby streams, so no divergence check is needed unless one is already requested.
    pub fn streams(&mut self) {
        self.connects_anew();
        if self.state != RewindState::Check {
            self.state = RewindState::Initial;
        }
    }

    /// Restarts the time that the standby has to begin streaming.
    pub fn connects_anew(&mut self) {
        self.not_streaming_since = None;
    }
}

/// The state of the divergence check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindState {
    /// No check is requested.
    #[default]
    Initial,
    /// Check for divergence as soon as a leader can be queried.
    Check,
    /// Diverged.
    Need,
    /// Not diverged.
    NotNeeded,
    /// The rewind has succeeded, and PostgreSQL is started next.
    Done,
    /// A rewind failed while the leader was healthy: the data directory is not to be started as it
    /// is (guarantee S18).
    Failed,
}

impl RewindState {
    /// Requests a divergence check, unless a divergence or a failed rewind is already known.
    fn request(self) -> Self {
        match self {
            Self::Need | Self::Failed => self,
            Self::Initial | Self::Check | Self::NotNeeded | Self::Done => Self::Check,
        }
    }
}
