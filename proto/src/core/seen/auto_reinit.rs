//! What is known and remembered for `garden.auto_reinit`.

use crate::ids::MemberName;
use crate::time::{MonoTime, WallTime};
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::fmt;

/// This member's last automatic reinit, as stored outside the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastReinit {
    /// The file cannot be read, so there is no automatic reinit.
    #[default]
    Unknown,
    /// There has been none.
    Never,
    /// The data was removed at this time.
    At(WallTime),
}

impl LastReinit {
    /// Its time, if there has been one.
    pub fn at(self) -> Option<WallTime> {
        match self {
            Self::At(time) => Some(time),
            Self::Unknown | Self::Never => None,
        }
    }
}

/// Why a member needs a new clone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stuck {
    /// The source has removed WAL that this standby needs. If a position moves, the archive supplies it.
    WalRemoved {
        /// The received position.
        received: Lsn,
        /// The replayed position.
        replayed: Lsn,
    },
    /// The data directory is half rewound.
    RewindInterrupted,
    /// Several rewinds in a row have failed.
    RewindFails,
    /// The WAL has diverged, and `pg_rewind` cannot be used.
    RewindImpossible,
    /// The standby has damaged pages. Unlike the others, it may stream and confirm commits.
    DamagedPages,
}

impl fmt::Display for Stuck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WalRemoved { .. } => "WAL that this member needs has been removed",
            Self::RewindInterrupted => "a rewind was interrupted",
            Self::RewindFails => "pg_rewind has failed repeatedly",
            Self::RewindImpossible => "the timeline has diverged, and pg_rewind cannot be used",
            Self::DamagedPages => "this standby has damaged pages",
        })
    }
}

/// The state of a member that needs an automatic reinit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutoReinit {
    /// Why it needs one.
    pub stuck: Stuck,
    /// The running wait, or the condition that is missing.
    pub wait: Result<ReinitWait, String>,
    /// Why the job has kept the data in the last attempt.
    pub refusal: Option<String>,
}

/// A period in which all conditions have held under one leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReinitWait {
    /// The leader and its timeline.
    pub leader: (MemberName, Timeline),
    /// When the period began.
    pub since: MonoTime,
    /// When the member is reinitialized.
    pub due: MonoTime,
}
