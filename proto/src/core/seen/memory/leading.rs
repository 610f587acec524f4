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
    /// As far as we know nobody has led since our own PostgreSQL was the primary.
    pub last_primary: bool,
    /// The tenure in which our own PostgreSQL led last.
    pub led: Option<Led>,
    /// All members have promised to wait until this moment (S20).
    pub failsafe_until: Option<MonoTime>,
    /// The length of the lease for which they were last asked.
    pub asked_for: Option<Duration>,
    /// In pause: we took the lock because a request names us, and are to be promoted. The request itself
    /// is gone with the claim.
    #[serde(rename = "named")]
    pub by_request: bool,
}

/// After a crash restart in synchronous mode clients are held back until a quorum has what was recovered (S9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovered {
    /// What a quorum must have; [`Lsn::NONE`] while the end of it is not known.
    pub hold_until: Option<Lsn>,
    /// Since when standbys are waited for.
    pub hold_since: Option<MonoTime>,
}

/// Giving up leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteppingDown {
    /// Since when.
    pub since: MonoTime,
    /// Where the WAL ended in order, for `/status`.
    pub shutdown: Option<(Timeline, Lsn)>,
    /// How much WAL we had when a promotion was given up.
    #[serde(default)]
    pub unpromoted: Option<(Timeline, Lsn)>,
    /// The request in `/failover` is removed with the lock, so that the members hold an election.
    #[serde(default)]
    pub election: bool,
}

impl SteppingDown {
    /// It begins now.
    pub fn at(now: MonoTime) -> Self {
        Self {
            since: now,
            shutdown: None,
            unpromoted: None,
            election: false,
        }
    }
}
