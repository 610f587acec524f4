//! The state of the fencing rule.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The retry interval for sending the kill deadline to the guardian process. A working guardian
/// confirms within a millisecond.
pub const ARM_AGAIN: Duration = Duration::from_millis(20);

/// What the fencing rule remembers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fencing {
    /// When a decision last sent the guardian a deadline.
    arm_ordered: Option<MonoTime>,
    /// Since when the server may have been writable without the leader lock, in pause or not.
    unlocked_since: Option<MonoTime>,
    /// When this leader last reached etcd, or enough standbys to rule out a quorum failover.
    contact_at: MonoTime,
    /// The WAL position for which a primary without etcd waits for its synchronous standbys, and since when.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreplicated: Option<(Lsn, MonoTime)>,
    /// When the standbys first refused connections, after the last extension of the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    refused_at: Option<MonoTime>,
}

impl Fencing {
    /// The standbys refuse connections `now`. Returns when that was first seen since the lease was `extended`.
    pub fn note_refusals(&mut self, extended: MonoTime, now: MonoTime) -> MonoTime {
        self.refused_at.take_if(|at| *at < extended);
        *self.refused_at.get_or_insert(now)
    }

    /// Notes a contact with etcd or the standbys, and returns the time of the latest one.
    pub fn had_contact(&mut self, at: MonoTime) -> MonoTime {
        self.contact_at = self.contact_at.max(at);
        self.contact_at
    }

    /// Whether a deadline has just been sent to the guardian.
    pub fn is_arming(&self, now: MonoTime) -> bool {
        self.arm_ordered.is_some_and(|at| now < at + ARM_AGAIN)
    }

    /// See [`Self::note_unlocked`].
    pub fn unlocked_since(&self) -> Option<MonoTime> {
        self.unlocked_since
    }

    /// Notes that a deadline is sent to the guardian.
    ///
    /// # Errors
    /// The time of the next attempt, if the last one was less than [`ARM_AGAIN`] ago.
    pub fn arm(&mut self, now: MonoTime) -> Result<(), MonoTime> {
        match self.arm_ordered.map(|at| at + ARM_AGAIN) {
            Some(again) if now < again => Err(again),
            _ => {
                self.arm_ordered = Some(now);
                Ok(())
            }
        }
    }

    /// Notes whether the server may be writable without the lock, and returns since when; `now` if it is not.
    pub fn note_unlocked(&mut self, unlocked: bool, now: MonoTime) -> MonoTime {
        self.unlocked_since = unlocked.then(|| self.unlocked_since.unwrap_or(now));
        self.unlocked_since.unwrap_or(now)
    }

    /// Since when a primary without etcd has waited for its synchronous standbys. Once they have the awaited position,
    /// the wait for `flushed` begins.
    pub fn awaits_standbys(
        &mut self,
        flushed: Lsn,
        now: MonoTime,
        is_replicated: impl Fn(Lsn) -> bool,
    ) -> MonoTime {
        self.unreplicated
            .take_if(|(position, _)| is_replicated(*position));
        let (_, since) = *self.unreplicated.get_or_insert((flushed, now));
        since
    }

    /// The primary reaches etcd, so it can replace a synchronous standby that blocks commits.
    pub fn reaches_etcd(&mut self) {
        self.unreplicated = None;
    }
}
