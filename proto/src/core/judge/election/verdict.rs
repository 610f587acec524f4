//! The result of an election for one member: whether it may take the leader lock, and why.

use crate::dcs::WalPoint;
use crate::ids::MemberName;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// Whether this member may take the leader lock, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// Yes: no member that may be promoted is known to be better.
    Best,
    /// Yes: the request names this member.
    Requested,
    /// The member's tags forbid its promotion.
    NoFailover,
    /// The member is not named in `/failsafe`, so the last leader did not need its agreement to
    /// continue without etcd.
    NotInFailsafe,
    /// The member is not named in `/sync`, so it may lack acknowledged commits.
    NotSynchronous,
    /// The cluster is paused.
    Paused,
    /// The member is too far behind what the last leader published.
    Lagging {
        /// The lag in bytes.
        behind: u64,
        /// `maximum_lag_on_failover`, in bytes.
        limit: u64,
    },
    /// The member lacks WAL that is known to have been confirmed.
    LacksConfirmed {
        /// The position in `/status`.
        confirmed: WalPoint,
    },
    /// `check_timeline`: the member is on an older timeline than the cluster was.
    OldTimeline {
        /// The local timeline.
        mine: Option<Timeline>,
        /// The cluster's timeline, from `/history`.
        cluster: Timeline,
    },
    /// A peer runs as a primary.
    PeerIsPrimary {
        /// The name of the peer.
        peer: MemberName,
    },
    /// A peer has more WAL.
    PeerAhead {
        /// The name of the peer.
        peer: MemberName,
        /// The peer's WAL position.
        its: Lsn,
        /// The local WAL position.
        mine: Lsn,
    },
    /// A peer is on a newer timeline.
    PeerOnNewerTimeline {
        /// The name of the peer.
        peer: MemberName,
        /// The peer's timeline.
        its: Timeline,
        /// The local timeline.
        mine: Timeline,
    },
    /// Our timeline comes from a manual promotion, and the peer's from a leader.
    PeerOnClaimedTimeline {
        /// The name of the peer.
        peer: MemberName,
        /// The peer's timeline.
        its: Timeline,
        /// The local timeline.
        mine: Timeline,
    },
    /// A peer with the same position is preferred.
    HigherPriority {
        /// The name of the peer.
        peer: MemberName,
        /// The peer's `failover_priority`.
        its: i64,
        /// The local `failover_priority`.
        mine: i64,
    },
    /// A peer with the same position is in the site of the last leader. We wait for it for a limited time.
    PeerInLeadersSite {
        /// The name of the peer.
        peer: MemberName,
    },
    /// A peer with the same position is in the site that a switchover names, or at least not in the site that it is to
    /// leave. We wait for it for a limited time.
    PeerInRequestedSite {
        /// The name of the peer.
        peer: MemberName,
    },
    /// A peer with the same position has a healthier disk, or less WAL to replay. We wait for it for a limited time.
    PeerIsFitter {
        /// The name of the peer.
        peer: MemberName,
    },
    /// A peer with the same position is preferred only because a member has damaged pages. It is about to take the lock.
    PeerIsSound {
        /// The name of the peer.
        peer: MemberName,
    },
    /// The last leader is back, and may have asynchronous commits that we lack. We wait for `primary_start_timeout`.
    LeaderRecovers {
        /// The name of the last leader.
        peer: MemberName,
    },
    /// The last leader's PostgreSQL has started again, but does not respond to its agent. We wait for `ttl`.
    LeaderIsSilent {
        /// The name of the last leader.
        peer: MemberName,
    },
    /// The last leader does not respond, and may return with asynchronous commits that we lack. We wait for
    /// [`ClusterConfig::silence_tolerated`](crate::config::ClusterConfig::silence_tolerated).
    LeaderIsAway {
        /// The name of the last leader.
        peer: MemberName,
    },
    /// The last leader has shut down with asynchronous commits that we may lack. We wait for `ttl`.
    LeaderHasMore {
        /// The name of the last leader.
        peer: MemberName,
    },
    /// The member's WAL goes beyond a switch point in `/history`, so it lacks every commit since that failover.
    Diverged,
    /// A peer was restarted and replays its own WAL: its final position is not known yet.
    PeerReplays {
        /// The name of the peer.
        peer: MemberName,
        /// No acknowledged commit depends on the peer, so the wait for it is limited.
        enough: bool,
    },
    /// Too few voters confirmed that they are not ahead.
    NotEnoughVotes {
        /// The votes from other members, minus one if this member is not a voter itself.
        have: i64,
        /// `quorum` of `/sync`.
        need: u32,
    },
    /// The request names another member, which is alive.
    LeaveTo {
        /// The requested candidate.
        candidate: MemberName,
    },
    /// The request asks this member to step down, and another member can replace it.
    SteppingDown {
        /// The members that can take over.
        replaced_by: Vec<MemberName>,
    },
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Best => f.write_str("no better candidate is known"),
            Self::Requested => f.write_str("the request names this member"),
            Self::NoFailover => f.write_str("I am not allowed to promote"),
            Self::NotInFailsafe => f.write_str("I am not named in the failsafe key"),
            Self::NotSynchronous => f.write_str("I am not named in the sync key"),
            Self::Paused => f.write_str("the cluster is paused"),
            Self::Lagging { behind, limit } => write!(
                f,
                "I am {behind} bytes behind, more than the {limit} that are allowed"
            ),
            Self::LacksConfirmed { confirmed } => {
                write!(f, "I lack commits that were confirmed up to {confirmed}")
            }
            Self::OldTimeline { mine, cluster } => f.write_str(&old_timeline(*mine, *cluster)),
            Self::PeerIsPrimary { peer } => write!(f, "{peer} is running as a primary"),
            Self::PeerAhead { peer, .. } => {
                write!(f, "Wal position of {peer} is ahead of my wal position")
            }
            Self::PeerOnNewerTimeline { peer, its, mine } => {
                write!(f, "{peer} is on timeline {its}, this node is on {mine}")
            }
            Self::PeerOnClaimedTimeline { peer, its, mine } => write!(
                f,
                "{peer} is on timeline {its}, this node is on {mine}, which no leader has created"
            ),
            Self::HigherPriority { peer, its, mine } => write!(
                f,
                "{peer} has equally tolerable WAL position and priority {its}, \
                 while this node has priority {mine}"
            ),
            Self::PeerInLeadersSite { peer } => write!(
                f,
                "{peer} has the same WAL position and is in the site of the last leader"
            ),
            Self::PeerInRequestedSite { peer } => write!(f, "{peer} is in a preferred site"),
            Self::PeerIsFitter { peer } => write!(
                f,
                "{peer} has the same WAL position, and a healthier disk or less WAL to replay"
            ),
            Self::PeerIsSound { peer } => write!(f, "{peer} has the same WAL and no damage"),
            Self::LeaderRecovers { peer } => write!(
                f,
                "the last leader, {peer}, is recovering and may have more commits"
            ),
            Self::LeaderIsSilent { peer } => write!(
                f,
                "the last leader, {peer}, may have more commits: waiting up to ttl until its PostgreSQL responds"
            ),
            Self::LeaderIsAway { peer } => write!(
                f,
                "the last leader, {peer}, does not respond, and may have more commits: waiting until it has been silent for ttl - loop_wait"
            ),
            Self::LeaderHasMore { peer } => write!(
                f,
                "the last leader, {peer}, has shut down with more WAL: waiting up to ttl until it can lead"
            ),
            Self::Diverged => f.write_str("my WAL has diverged from that of the last leader"),
            Self::PeerReplays { peer, .. } => write!(
                f,
                "{peer} was restarted and replays its own WAL: its final position is not known yet"
            ),
            Self::NotEnoughVotes { have, need } => f.write_str(&too_few_votes(*have, *need)),
            Self::LeaveTo { candidate } => write!(f, "{candidate} is the candidate of the request"),
            Self::SteppingDown { .. } => {
                f.write_str("a switchover away from this member was requested")
            }
        }
    }
}

fn old_timeline(mine: Option<Timeline>, cluster: Timeline) -> String {
    match mine {
        Some(mine) => format!("my timeline {mine} is older than the cluster's {cluster}"),
        None => format!("my timeline is not known, the cluster's is {cluster}"),
    }
}

fn too_few_votes(have: i64, need: u32) -> String {
    // A member that is not a voter needs one more vote.
    let more = i64::from(have < 0);
    let have = have + more;
    let need = i64::from(need) + more;
    format!("only {have} of {need} other voters confirmed my position")
}
