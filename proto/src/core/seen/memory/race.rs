//! The race for a free lock.

use crate::ids::Revision;
use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};

/// The state of a leader race, kept until a member takes the lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Race {
    free_since: Option<MonoTime>,
    /// The revision of the lease record when the lock became free.
    free_of: Option<Revision>,
    /// Our position at the last sample, for `primary_race_backoff`.
    #[serde(rename = "race_position")]
    position: Option<Lsn>,
    /// When the `primary_race_backoff` delay began.
    #[serde(rename = "race_backoff_since")]
    backoff_since: Option<MonoTime>,
    /// When we first left the lock to a last leader that has shut down with more WAL.
    #[serde(skip_serializing_if = "Option::is_none")]
    awaits_leader_since: Option<MonoTime>,
    /// Since when the last leader's restarted PostgreSQL has not responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_silent_since: Option<MonoTime>,
}

impl Race {
    /// When we first saw the lock free.
    pub fn free_since(&self) -> Option<MonoTime> {
        self.free_since
    }

    /// Notes that the lock is free, and returns since when.
    pub fn begin(&mut self, now: MonoTime) -> MonoTime {
        *self.free_since.get_or_insert(now)
    }

    /// Notes our WAL position. From the second call on, returns the previous one and the start of the backoff.
    pub fn back_off(&mut self, position: Lsn, now: MonoTime) -> Option<(Lsn, MonoTime)> {
        Some((
            self.position.replace(position)?,
            *self.backoff_since.get_or_insert(now),
        ))
    }

    /// Notes that only the last leader's commits keep us from taking the lock, and returns since when.
    pub fn await_leader(&mut self, now: MonoTime) -> MonoTime {
        *self.awaits_leader_since.get_or_insert(now)
    }

    /// Notes whether we wait for a last leader whose PostgreSQL does not respond, and returns since when.
    pub fn note_silent_leader(&mut self, is_silent: bool, now: MonoTime) -> Option<MonoTime> {
        self.leader_silent_since = is_silent.then(|| self.leader_silent_since.unwrap_or(now));
        self.leader_silent_since
    }

    /// We have won. The position is kept, because the next race checks whether WAL has arrived since.
    pub(super) fn won(&mut self) {
        *self = Self {
            position: self.position,
            ..Self::default()
        };
    }

    /// Restarts `free_since` for each new leader race, because only WAL positions reported after
    /// that time count (guarantee S3). A changed revision of `/record` also begins a new race:
    /// another member may have led in between without our noticing.
    pub fn look(&mut self, free: bool, record: Option<Revision>) {
        if !free || self.free_of != record {
            self.free_since = None;
            self.awaits_leader_since = None;
            self.leader_silent_since = None;
            self.free_of = record;
        }
    }
}
