//! The result of an election that this member has won.

use super::{Race, Verdict, sync_active};
use crate::config::ClusterConfig;
use std::time::Duration;

/// How long to wait for a peer that is replaying its local WAL, if no acknowledged commit depends on it. A
/// promotion has to wait for the end of replay just as long.
pub const REPLAY_GRACE: Duration = Duration::from_secs(10);

/// How long the lock is left to a member that is fitter. A member that takes part in the race needs only a fraction of
/// this time.
const TIE_GRACE: Duration = Duration::from_secs(2);

/// How long the lock is left to a member without damaged pages, which has just responded, reaches etcd and needs no
/// further vote. It takes the lock at the same moment as we would. The worst case: it fails just then.
const SOUND_GRACE: Duration = Duration::from_secs(1);

/// How long the lock is left to a member with a higher `failover_priority`, which may be unable to take it. That member
/// may first wait for [`REPLAY_GRACE`] and `primary_race_backoff`.
const PRIORITY_GRACE: Duration = Duration::from_secs(15);

/// Why a member has every acknowledged commit, or need not have it (guarantee S3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// Enough voters have confirmed that they have no more WAL.
    Votes,
    /// Every commit has waited for this member.
    InSync,
    /// This member was the last primary.
    LedLast,
    /// This member has all WAL of the last primary, which has stopped.
    FinalWal,
    /// Commits were asynchronous, and no member that has responded has more WAL.
    Asynchronous,
    /// An operator has named this member, and accepts a loss.
    Operator,
}

impl std::fmt::Display for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Votes => "enough voters have no more WAL than this member",
            Self::InSync => "every commit has waited for this member",
            Self::LedLast => "this member was the last primary",
            Self::FinalWal => "this member has all WAL of the last primary",
            Self::Asynchronous => "commits were asynchronous, and the last ones may be lost",
            Self::Operator => "an operator has chosen this member, and commits may be lost",
        })
    }
}

impl Proof {
    /// The proof in an election without votes.
    pub(super) fn without_votes(race: &Race<'_>) -> Result<Self, Verdict> {
        match sync_active(race.view, race.config) {
            false => Ok(Self::Asynchronous),
            true if race.view.sync.lists(race.me) => Ok(Self::InSync),
            true if race.view.sync.involves(race.me) => Ok(Self::LedLast),
            true => Err(Verdict::NotSynchronous),
        }
    }
}

/// This member may take the lock. Only [`super::elect`] creates this value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Elected {
    pub(super) proof: Proof,
    pub(super) verdict: Verdict,
}

impl Elected {
    /// Why taking the lock is safe.
    pub fn proof(&self) -> Proof {
        self.proof
    }

    /// The verdict to report. During [`Self::delay`], it names the member that is preferred.
    pub fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    /// For how long the free lock is left to a preferred member. No guarantee depends on this wait.
    pub fn delay(&self, config: &ClusterConfig) -> Duration {
        match self.verdict {
            Verdict::PeerReplays { .. } => REPLAY_GRACE,
            Verdict::PeerIsFitter { .. } => TIE_GRACE,
            // That peer may itself wait for a neighbour with a higher priority.
            Verdict::PeerInLeadersSite { .. } | Verdict::PeerInRequestedSite { .. } => {
                PRIORITY_GRACE + TIE_GRACE + config.primary_race_backoff
            }
            Verdict::PeerIsSound { .. } => SOUND_GRACE,
            Verdict::LeaderRecovers { .. } | Verdict::LeaderIsSilent { .. } => {
                config.primary_start_timeout
            }
            Verdict::LeaderHasMore { .. } => config.timing.ttl(),
            Verdict::HigherPriority { .. } => PRIORITY_GRACE + config.primary_race_backoff,
            _ => Duration::ZERO,
        }
    }
}
