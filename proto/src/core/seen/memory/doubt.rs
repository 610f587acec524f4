//! Signs of life from a leader that rarely rewrites its lease record.

use crate::ids::Epoch;
use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Signs of life from a leader that rewrites `/record` only on request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubt {
    /// When the leader last confirmed its leadership, directly or by writing its lease record.
    heard: Option<MonoTime>,
    /// How often we have asked the leader to renew `/record` since its last direct confirmation.
    challenges: u32,
    /// The leader's last sign of life of any kind, even if it did not confirm the leadership.
    #[serde(default)]
    alive: Option<MonoTime>,
    /// The received WAL position at the last sample.
    #[serde(default)]
    received: Lsn,
    /// The epoch and `seq` of `/record`, and the longest silence that our settings have allowed since that renewal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    silence: Option<((Epoch, u64), Duration)>,
}

impl Doubt {
    /// When the leader's agent last confirmed its leadership.
    pub fn heard(&self) -> Option<MonoTime> {
        self.heard
    }

    /// The leader's last sign of life of any kind.
    pub fn last_sign(&self) -> Option<MonoTime> {
        self.alive.max(self.heard)
    }

    /// How often we have asked the leader to renew `/record` since its last direct confirmation.
    pub fn challenges(&self) -> u32 {
        self.challenges
    }

    /// Counts a challenge.
    pub fn challenged(&mut self) {
        self.challenges += 1;
    }

    /// Notes when the leader has confirmed its leadership directly and in `/record`. Returns the latest confirmation so
    /// far; the first call counts as one.
    pub fn confirmed(
        &mut self,
        directly: Option<MonoTime>,
        in_record: Option<MonoTime>,
        now: MonoTime,
    ) -> MonoTime {
        if directly > self.heard {
            self.challenges = 0;
        }
        let heard = directly.max(in_record).max(self.heard);
        *self.heard.insert(heard.unwrap_or(now))
    }

    /// Notes a sign of life.
    pub fn was_alive(&mut self, at: MonoTime) {
        self.alive = self.alive.max(Some(at));
    }

    /// Notes the `limit` for the leader's silence, and returns the longest one since this renewal.
    pub fn longest_silence(&mut self, renewal: (Epoch, u64), limit: Duration) -> Duration {
        let before = self.silence.filter(|(known, _)| *known == renewal);
        let longest = before.map_or(limit, |(_, before)| before.max(limit));
        self.silence = Some((renewal, longest));
        longest
    }

    /// Notes the received WAL position, and returns whether it has advanced.
    pub fn has_new_wal(&mut self, received: Lsn) -> bool {
        std::mem::replace(&mut self.received, received) < received
    }

    /// Forgets all signs of life, because there is no such leader to watch.
    pub fn end(&mut self) {
        *self = Self::default();
    }
}
