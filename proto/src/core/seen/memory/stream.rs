//! Whether WAL arrives. The status of the WAL receiver does not show that before `wal_receiver_timeout`.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The progress of a standby's replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stream {
    position: Lsn,
    moved_at: MonoTime,
    /// Since when the leader is known to have WAL beyond `position`.
    behind_since: Option<MonoTime>,
    /// Since when a promoted leader has had a timeline that we have not reached.
    history_due_since: Option<MonoTime>,
}

impl Stream {
    /// Notes our WAL position, and the leader's if it has just reported one.
    pub fn observe(&mut self, now: MonoTime, position: Lsn, leaders: Option<Lsn>) {
        if position != self.position {
            (self.position, self.moved_at, self.behind_since) = (position, now, None);
        }
        self.behind_since = (leaders > Some(position)).then(|| self.behind_since.unwrap_or(now));
    }

    /// For how long no WAL has arrived.
    pub fn idle_for(&self, now: MonoTime) -> Duration {
        now.since(self.moved_at)
    }

    /// For how long no WAL has arrived although the leader has more.
    pub fn stalled_for(&self, now: MonoTime) -> Duration {
        self.behind_since
            .map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Notes whether we have yet to reach the primary's timeline, and returns for how long.
    pub fn lacks_timeline(&mut self, lacks: bool, now: MonoTime) -> Option<Duration> {
        self.history_due_since = lacks.then(|| self.history_due_since.unwrap_or(now));
        self.history_due_since.map(|since| now.since(since))
    }
}
