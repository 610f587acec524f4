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
    /// As far as we know no other member has led since our own PostgreSQL was the primary.
    pub last_primary: bool,
    /// The last epoch (leadership number) in which this member led.
    pub led: Option<Led>,
    /// In failsafe mode, all members have agreed not to take over until this time (guarantee S20).
    pub failsafe_until: Option<MonoTime>,
    /// The lease length in the last failsafe request.
    pub asked_for: Option<Duration>,
    /// During a pause: we took the lock as the requested candidate, and must be promoted. Taking the lock has cleared
    /// `/failover`.
    #[serde(rename = "named")]
    pub by_request: bool,
}

/// The wait after a crash restart in synchronous mode: health checks fail until a quorum has the
/// recovered WAL (guarantee S9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovered {
    /// The WAL position that a quorum must reach; [`Lsn::NONE`] while it is not known.
    pub hold_until: Option<Lsn>,
    /// When the primary began to wait for its standbys to reach `hold_until`.
    pub hold_since: Option<MonoTime>,
}

/// Giving up leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteppingDown {
    /// When stepping down began.
    pub since: MonoTime,
    /// The end of WAL after a clean shutdown, for `/status`.
    pub shutdown: Option<(Timeline, Lsn)>,
    /// How much WAL we had when a promotion was given up.
    #[serde(default)]
    pub unpromoted: Option<(Timeline, Lsn)>,
    /// The request in `/failover` is removed with the lock, so that the members hold an election.
    #[serde(default)]
    pub election: bool,
    /// A start or a promotion is aborted, so PostgreSQL is stopped in immediate mode even if it is in recovery.
    #[serde(default)]
    pub aborts: bool,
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
}
