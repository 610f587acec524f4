//! Counts the failovers that made this member the leader. The timeline number cannot serve as this
//! count, because a switchover also increases it.

use proto::core::Reason;
use proto::core::judge::election::Verdict;
use proto::dcs::PgRole;
use serde::{Deserialize, Serialize};

/// The counter, which begins at zero when the agent starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failovers {
    /// How often this member became the leader without being the candidate of a manual request.
    pub count: u64,
    /// This member's last attempt to take the leader lock was part of an automatic failover, and
    /// the member is not promoted yet.
    claimed: bool,
}

impl Failovers {
    /// The counter after a decision with this reason and role.
    #[must_use]
    pub fn after(self, reason: &Reason, role: PgRole) -> Self {
        if matches!(role, PgRole::Primary | PgRole::StandbyLeader) {
            let count = self.count.saturating_add(self.claimed.into());
            return Self {
                count,
                claimed: false,
            };
        }
        let claimed = match reason {
            Reason::ClaimAsCandidate
            | Reason::Claim {
                verdict: Verdict::Requested,
            } => false,
            Reason::Claim { .. } | Reason::FencedClaim { .. } => true,
            _ => self.claimed,
        };
        Self { claimed, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PgRole::{Primary, Replica};
    use proto::ids::Epoch;

    #[test]
    fn only_a_takeover_without_a_request_counts() {
        let claim = || Reason::Claim {
            verdict: Verdict::Best,
        };
        for (case, claims, count) in [
            ("failover", vec![(claim(), Replica), (claim(), Replica)], 1),
            (
                "by a quorum",
                vec![(Reason::FencedClaim { epoch: Epoch(2) }, Replica)],
                1,
            ),
            ("switchover", vec![(Reason::ClaimAsCandidate, Replica)], 0),
            (
                "switchover after a lost race",
                vec![(claim(), Replica), (Reason::ClaimAsCandidate, Replica)],
                0,
            ),
            (
                "the primary takes its lock again",
                vec![(claim(), Primary)],
                0,
            ),
        ] {
            let promotion = [Replica, Primary, Primary].map(|role| (Reason::Promote, role));
            let steps = claims.into_iter().chain(promotion);
            let end = steps.fold(Failovers::default(), |before, (reason, role)| {
                before.after(&reason, role)
            });
            assert_eq!(end.count, count, "{case}");
        }
    }
}
