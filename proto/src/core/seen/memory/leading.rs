//! Our own leadership, and giving it up.

use crate::core::seen::Led;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// What is remembered of our own leadership, until another member leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leading {
    last_primary: bool,
    led: Option<Led>,
    failsafe_until: Option<MonoTime>,
    asked_for: Option<Duration>,
    #[serde(rename = "named")]
    by_request: bool,
}

impl Leading {
    /// As far as we know no other member has led since our own PostgreSQL was the primary.
    pub fn last_primary(&self) -> bool {
        self.last_primary
    }

    /// The last epoch in which this member led.
    pub fn led(&self) -> Option<Led> {
        self.led
    }

    /// In failsafe mode, all members have agreed not to take over until this time (guarantee S20).
    pub fn failsafe_until(&self) -> Option<MonoTime> {
        self.failsafe_until
    }

    /// The lease length in the last failsafe request.
    pub fn asked_for(&self) -> Option<Duration> {
        self.asked_for
    }

    /// During a pause: we took the lock as the requested candidate, and must be promoted. Taking the lock has cleared
    /// `/failover`.
    pub fn by_request(&self) -> bool {
        self.by_request
    }

    /// Our server is the primary, or its data directory shows that it was.
    pub fn was_primary(&mut self) {
        self.last_primary = true;
    }

    /// We lead in this epoch.
    pub fn leads_in(&mut self, led: Led) {
        self.led = Some(led);
    }

    /// A failsafe request for a lease of this length is sent.
    pub fn request_grants(&mut self, length: Duration) {
        self.asked_for = Some(length);
    }

    /// All members have given their grants. An older round never shortens the lease.
    pub fn granted(&mut self, until: MonoTime) {
        self.failsafe_until = self.failsafe_until.max(Some(until));
    }

    /// Notes whether a promotion that an operator has requested in pause is outstanding.
    pub fn note_request(&mut self, outstanding: bool) {
        self.by_request = outstanding;
    }

    /// Another member leads, or has led after us.
    pub fn superseded(&mut self) {
        *self = Self::default();
    }
}

/// The wait after a crash restart in synchronous mode: health checks fail until a quorum has the
/// recovered WAL (guarantee S9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovered {
    /// The WAL position that a quorum must reach; [`Lsn::NONE`] while it is not known.
    #[serde(rename = "hold_until")]
    unready_until: Option<Lsn>,
    /// When the primary began to wait for its standbys to reach `unready_until`.
    #[serde(rename = "hold_since")]
    unready_since: Option<MonoTime>,
}

impl Recovered {
    /// Notes a recovery, whose end of WAL is not known yet.
    pub fn begin(&mut self) {
        self.unready_until = Some(Lsn::NONE);
    }

    /// Whether recovered WAL may still be missing on the standbys.
    pub fn waits(&self) -> bool {
        self.unready_until.is_some()
    }

    /// The position that a quorum must reach, which is the first `flushed` after the recovery, and when the wait began.
    pub fn target(&mut self, flushed: Lsn, now: MonoTime) -> Option<(Lsn, MonoTime)> {
        let target = self.unready_until?.some().unwrap_or(flushed);
        self.unready_until = target.some();
        Some((target, *self.unready_since.get_or_insert(now)))
    }

    /// Ends the wait for the WAL of the last recovery.
    pub fn end(&mut self) {
        *self = Self::default();
    }
}

/// Giving up leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteppingDown {
    since: MonoTime,
    shutdown: Option<(Timeline, Lsn)>,
    #[serde(default)]
    unpromoted: Option<(Timeline, Lsn)>,
    #[serde(default)]
    election: bool,
    #[serde(default)]
    aborts: bool,
}

impl SteppingDown {
    /// Begins stepping down at `now`.
    pub fn at(now: MonoTime) -> Self {
        Self {
            since: now,
            shutdown: None,
            unpromoted: None,
            election: false,
            aborts: false,
        }
    }

    /// The same, after a clean shutdown with this end of WAL.
    #[must_use]
    pub fn after_shutdown(self, shutdown: Option<(Timeline, Lsn)>) -> Self {
        Self { shutdown, ..self }
    }

    /// The same, aborting a start, or a promotion at the position `unpromoted`.
    #[must_use]
    pub fn aborting(self, unpromoted: Option<(Timeline, Lsn)>) -> Self {
        Self {
            aborts: true,
            unpromoted,
            ..self
        }
    }

    /// The same, with a standby at this position that keeps running.
    #[must_use]
    pub fn without_promotion(self, unpromoted: Option<(Timeline, Lsn)>) -> Self {
        Self { unpromoted, ..self }
    }

    /// The same, with or without an election instead of the requested candidate.
    #[must_use]
    pub fn with_election(self, election: bool) -> Self {
        Self { election, ..self }
    }

    /// When stepping down began.
    pub fn since(&self) -> MonoTime {
        self.since
    }

    /// The end of WAL after a clean shutdown, for `/status`.
    pub fn shutdown(&self) -> Option<(Timeline, Lsn)> {
        self.shutdown
    }

    /// How much WAL we had when a promotion was given up.
    pub fn unpromoted(&self) -> Option<(Timeline, Lsn)> {
        self.unpromoted
    }

    /// Whether the request in `/failover` is removed with the lock, so that the members hold an election.
    pub fn election(&self) -> bool {
        self.election
    }

    /// Whether PostgreSQL is stopped in immediate mode even if it is in recovery.
    pub fn aborts(&self) -> bool {
        self.aborts
    }
}
