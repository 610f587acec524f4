//! What each rule says about a member, for those who read its decisions. No decision depends on a class.

use super::Rule;

/// A property that several rules share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The member keeps its role.
    Steady,
    /// The member leads or follows, and has nothing else to do.
    Settled,
    /// The member follows another member.
    Follows,
    /// The member remains the leader.
    Leads,
    /// Only a leader or a former leader decides this.
    Led,
    /// The member has noticed that the leader is lost, or must be replaced.
    Detected,
    /// The old leader cannot commit any more.
    Fenced,
    /// The member must not take a free leader lock, whatever the other members do.
    HeldBack,
    /// The primary may be partitioned from the other members and from its clients.
    Isolated,
    /// The member tries to take the leader lock.
    Claims,
    /// The member carries out a request for a switchover or a failover.
    Requested,
    /// The leader lock is free, and the member takes part in the election.
    Race,
    /// The standby has disconnected from the leader for a failover, and has not taken the lock yet.
    CutOff,
    /// The agent is shutting down.
    Shutdown,
    /// The member cannot use etcd.
    LacksEtcd,
    /// The member has WAL that the leader lacks.
    Diverged,
    /// An operator may now replace the data directory without a trace in the journal.
    Unmanaged,
    /// PostgreSQL may be started as the primary without a promotion.
    MayStartPrimary,
}

impl Class {
    /// Whether the rule with this id is of this class. For a rule of another version, only the form of its id can tell.
    pub fn includes(self, id: &str) -> bool {
        match (Rule::of(id), self) {
            (Rule::Unknown, Self::Race) => id.starts_with("race-"),
            (Rule::Unknown, Self::Shutdown) => id.starts_with("shutdown-"),
            (Rule::Unknown, Self::Settled) => id.ends_with("leading") || id.ends_with("following"),
            (rule, class) => rule.is(class),
        }
    }
}

impl Rule {
    /// Whether the rule is of this class.
    pub fn is(self, class: Class) -> bool {
        self.classes().contains(&class)
    }

    /// The match has no wildcard, so that a new rule does not compile without its classes.
    #[rustfmt::skip]
    fn classes(self) -> &'static [Class] {
        use Class::*;
        match self {
            Self::ReleasedForData | Self::CrashFailover | Self::ReleasedForStart | Self::ReleasedForPrePromote
            | Self::ReleasedForWatchdog | Self::OlderData | Self::Releasing | Self::ReleasedInPause
            => &[Led, Detected, Fenced],
            Self::LeftAlone | Self::PausedDown | Self::PausedFree => &[Unmanaged],
            Self::RecoverPrimary => &[Led, Detected, MayStartPrimary],
            Self::CrashAsk | Self::StepAside => &[Led, Detected],
            Self::StartTooSlow => &[Detected],
            Self::Leading | Self::PausedLeading | Self::StandbyLeading => &[Steady, Settled, Leads, Led],
            Self::HandoverPreparing => &[Led],
            Self::HandoverRefused | Self::Withdraw => &[Steady],
            Self::HandoverStop => &[Led, Detected, Requested],
            Self::HandoverWait | Self::HandoverKill => &[Led, Fenced],
            Self::HandoverBack => &[Steady, MayStartPrimary],
            Self::LeaseSpent | Self::LostLock | Self::NoLock => &[Led, Detected, Fenced, Isolated],
            Self::Failsafe => &[Led, LacksEtcd],
            Self::LeadingBlind => &[Led, Detected, Isolated, LacksEtcd],
            Self::RequestedRestart => &[MayStartPrimary],
            Self::AskPeers => &[Detected, Fenced, Race],
            Self::Claim => &[Detected, Claims, Race],
            Self::ClaimAsCandidate => &[Detected, Claims, Requested, Race],
            Self::NotBest | Self::LeaveToCandidate | Self::VoterDisconnects | Self::AwaitVoter | Self::FetchWal
            | Self::Unattended => &[Race],
            Self::NotAllowed | Self::RaceBackoff => &[Detected, HeldBack, Race],
            Self::Following => &[Steady, Settled, Follows],
            Self::FollowingBlind => &[LacksEtcd],
            Self::WaitCheckpoint | Self::Diverged => &[Diverged],
            Self::PausedFollowing => &[Steady, Settled, Follows, Unmanaged],
            Self::ShutdownPreparing => &[Led, Shutdown],
            Self::ShutdownStop => &[Detected, Shutdown],
            Self::ShutdownRelease => &[Detected, Fenced, Shutdown],
            Self::ShutdownLeaveSync | Self::ShutdownDone => &[Shutdown],
            Self::Suspect => &[Detected, CutOff],
            Self::WaitPromises => &[Fenced, CutOff],
            Self::FencedClaim => &[Detected, Claims, CutOff],
            Self::LeaveToPromised => &[CutOff],
            Self::NotLookedYet | Self::GuardianLost | Self::JobRunning | Self::JobCancelled | Self::Orphans
            | Self::DataUnreadable | Self::ForeignSystem | Self::EtcdNeverRead | Self::OldStoreUnread
            | Self::LivesInOldStore | Self::RecordGarbled | Self::WaitBootstrap | Self::EtcdSplit | Self::WaitLeader
            | Self::WaitSuccessor | Self::WaitSource | Self::ClaimInitialize | Self::Bootstrap | Self::FinishBootstrap
            | Self::BootstrapFailed | Self::Clone | Self::Recopy | Self::WaitRecopy | Self::StartForPromotion
            | Self::StartStandby | Self::StartAlone | Self::StartBackoff | Self::CopyBackoff | Self::Starting
            | Self::Inherit | Self::ArmFirst | Self::Promote | Self::PreparePromotion | Self::PromotionPending
            | Self::PromotionStuck | Self::Unguarded | Self::ChangeUpstream | Self::RestartForTimeline | Self::CopySlots
            | Self::CheckLineage | Self::WaitLogin | Self::Rewind | Self::CopyAnew | Self::AutoReinit
            | Self::Reinitialize | Self::Unknown => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Reason;
    use super::{Class, Rule};

    #[test]
    fn each_id_is_read_as_its_rule() {
        for (id, _) in Reason::RULES {
            assert_eq!(Rule::of(id).id(), *id);
        }
        assert_eq!(Rule::of("from-the-future"), Rule::Unknown);
    }

    #[test]
    fn other_versions_can_classify_each_rule_by_the_form_of_its_id() {
        for (id, _) in Reason::RULES {
            let longer = [
                (Class::Race, format!("{id}-new")),
                (Class::Shutdown, format!("{id}-new")),
                (Class::Settled, format!("new-{id}")),
            ];
            for (class, unknown) in longer {
                assert_eq!(class.includes(&unknown), class.includes(id), "{id}");
            }
        }
    }
}
