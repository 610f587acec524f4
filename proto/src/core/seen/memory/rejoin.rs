//! The state of the divergence check and of rewinds.

use crate::core::seen::AutoReinit;
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::Timeline;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Whether our WAL has left the leader's history, and what was tried about it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rejoin {
    /// The state of the divergence check.
    #[serde(rename = "rewind")]
    state: RewindState,
    /// Rewinds that failed, one after the other.
    failed_rewinds: u32,
    /// When a failed rewind is retried, if the data directory may not be removed instead.
    rewind_again: Option<MonoTime>,
    /// Since when this standby has not been streaming although it should.
    not_streaming_since: Option<MonoTime>,
    /// The leader, and its timeline, to which `state` refers.
    compared_with: Option<(MemberName, Option<Timeline>)>,
    /// Set while this member needs a new clone, and `garden.auto_reinit` is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    auto_reinit: Option<Box<AutoReinit>>,
}

impl Rejoin {
    /// The state of the divergence check.
    pub fn state(&self) -> RewindState {
        self.state
    }

    /// Rewinds that have failed in a row.
    pub fn failed_rewinds(&self) -> u32 {
        self.failed_rewinds
    }

    /// The state of `garden.auto_reinit`, while this member needs a new clone.
    pub fn auto_reinit(&self) -> Option<&AutoReinit> {
        self.auto_reinit.as_deref()
    }

    /// Stores that state.
    pub fn note_auto_reinit(&mut self, state: Option<AutoReinit>) {
        self.auto_reinit = state.map(Box::new);
    }

    /// The job of an automatic reinit has kept the data, so the wait begins again.
    pub fn auto_reinit_refused(&mut self, now: MonoTime, why: String) {
        if let Some(state) = &mut self.auto_reinit {
            state.refusal = Some(why);
            state.wait.iter_mut().for_each(|wait| wait.since = now);
        }
    }

    /// Notes the current leader. A comparison with another one expires (guarantee S18). So does a comparison with the
    /// same member on another timeline, because a third member may have led in between.
    pub fn leader_is(&mut self, leader: &MemberName, timeline: Option<Timeline>) {
        match &mut self.compared_with {
            Some((name, known))
                if name == leader && known.zip(timeline).is_none_or(|(a, b)| a == b) =>
            {
                *known = timeline.or(*known)
            }
            other => {
                if other.replace((leader.clone(), timeline)).is_some() {
                    self.doubt();
                }
            }
        }
    }

    /// Whether this leader is known to have all our WAL.
    pub fn is_behind(&self, leader: &MemberName) -> bool {
        matches!(self.state, RewindState::NotNeeded | RewindState::Done)
            && self
                .compared_with
                .as_ref()
                .is_some_and(|(name, _)| name == leader)
    }

    /// Stores the result of a comparison with the current leader.
    pub fn compared(&mut self, diverged: bool) {
        self.state = if diverged {
            RewindState::Need
        } else {
            self.failed_rewinds = 0;
            RewindState::NotNeeded
        };
    }

    /// Postpones the comparison until the standby fails to stream.
    pub fn postpone(&mut self) {
        self.state = RewindState::Initial;
    }

    /// Requests a comparison even after a known divergence, as the first step of another attempt to rewind.
    pub fn retry(&mut self) {
        self.state = RewindState::Check;
    }

    /// The data directory was cloned, so it cannot have diverged from the leader of that time.
    pub fn cloned(&mut self) {
        self.reset(RewindState::NotNeeded);
    }

    /// The data directory was rewound.
    pub fn rewound(&mut self) {
        self.reset(RewindState::Done);
    }

    /// The server was promoted, or its data directory was moved aside, so no earlier comparison applies.
    pub fn history_replaced(&mut self) {
        *self = Self::default();
    }

    fn reset(&mut self, state: RewindState) {
        *self = Self {
            state,
            compared_with: self.compared_with.take(),
            ..Self::default()
        };
    }

    /// A rewind has failed. The next one waits for `first_delay`, doubled with each failure up to 64 times that.
    pub fn rewind_failed(&mut self, now: MonoTime, first_delay: Duration) {
        self.state = RewindState::Failed;
        self.rewind_again = Some(now + first_delay * (1 << self.failed_rewinds.min(6)));
        self.failed_rewinds = self.failed_rewinds.saturating_add(1);
    }

    /// Notes that the standby does not stream, and returns for how long that has lasted.
    pub fn not_streaming(&mut self, now: MonoTime) -> Duration {
        now.since(*self.not_streaming_since.get_or_insert(now))
    }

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

    /// The standby gets a new upstream, or its stream has not come up: it is compared again, and gets time to connect.
    pub fn reconnects(&mut self) {
        self.doubt();
        self.connects_anew();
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

#[cfg(test)]
impl Rejoin {
    pub(crate) fn in_state(state: RewindState) -> Self {
        Self {
            state,
            ..Self::default()
        }
    }
}
