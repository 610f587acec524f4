//! Why a standby gets no readers.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// What is known against the data that a standby would serve. A finding lasts until there is evidence to the contrary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reads {
    /// The last completed comparison has found WAL that the leader lacks.
    pub diverged: bool,
    /// Our position while it is behind the leader's.
    stuck_at: Option<Lsn>,
    /// Since when a leader has had more than `stuck_at`, without an interruption.
    since: Option<MonoTime>,
    starved: bool,
}

impl Reads {
    /// Whether nothing is known.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether no WAL has arrived since a leader has had more for too long.
    pub fn is_starved(&self) -> bool {
        self.starved
    }

    /// Notes our WAL position, and the leader's if there is a leader whose position is known.
    pub fn observe(&mut self, now: MonoTime, ours: Lsn, leaders: Option<Lsn>, limit: Duration) {
        let has_all = leaders.is_some_and(|leaders| leaders <= ours);
        if has_all || self.stuck_at != Some(ours) {
            (self.stuck_at, self.since, self.starved) = (None, None, false);
        }
        if leaders <= Some(ours) {
            self.since = None;
            return;
        }
        self.stuck_at = Some(ours);
        self.starved |= now.since(*self.since.get_or_insert(now)) >= limit;
    }
}
