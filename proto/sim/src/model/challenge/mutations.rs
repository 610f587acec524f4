//! Mutations: each disables one rule, to show that the model detects the violation.

use super::Challenge;

/// A rule that is disabled to test the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    WaitEqualsBound,
    WaitFromSending,
    CheckOfOwner,
    CheckIsRead,
    CheckFromAnswer,
    RenewalFromAnswer,
    UnknownIsSuccess,
    RenewalOverwrites,
    ClaimWithoutRecord,
    QuietStandsShort,
    ChecksForEver,
    CheckOfVisible,
    RestartedCheck,
    ReleaseNotForgotten,
    GrantForgotten,
    GrantForgottenAtRestart,
    SightOutlivesRestart,
    GrantFromAnswer,
    ShortGrant,
    MajorityIsEnough,
    VouchesAfterChallenge,
    VouchFromAnswer,
    VouchingRevives,
    VouchedForEver,
    NewcomerWaitsShort,
}

pub const MUTATIONS: &[(Mutation, &str)] = &[
    (
        Mutation::WaitEqualsBound,
        "W equals L + F with drift, not more",
    ),
    (
        Mutation::WaitFromSending,
        "W counts from when the challenge was sent",
    ),
    (
        Mutation::CheckOfOwner,
        "a check looks for the owner, and not for a challenge",
    ),
    (
        Mutation::CheckIsRead,
        "a check is a read, and a deposed leader of etcd answers it",
    ),
    (
        Mutation::CheckFromAnswer,
        "what a check earns counts from its answer",
    ),
    (
        Mutation::RenewalFromAnswer,
        "what a renewal earns counts from its answer",
    ),
    (
        Mutation::UnknownIsSuccess,
        "a check or renewal without an answer counts",
    ),
    (
        Mutation::RenewalOverwrites,
        "a renewal does not compare the record",
    ),
    (
        Mutation::ClaimWithoutRecord,
        "a takeover does not compare the record",
    ),
    (
        Mutation::QuietStandsShort,
        "beside a plain member, a quiet record says that W is enough",
    ),
    (
        Mutation::ChecksForEver,
        "beside a plain member, checks count however old the record is",
    ),
    (
        Mutation::CheckOfVisible,
        "beside a plain member, checks count without a quiet record",
    ),
    (
        Mutation::RestartedCheck,
        "beside a plain member, a restarted agent takes the record for a new one",
    ),
    (
        Mutation::ReleaseNotForgotten,
        "a restarted agent goes on in an epoch whose release was sent",
    ),
    (Mutation::GrantForgotten, "who has granted time takes over"),
    (
        Mutation::GrantForgottenAtRestart,
        "a restarted agent has forgotten what was granted",
    ),
    (
        Mutation::SightOutlivesRestart,
        "a restarted agent counts for how long the one before has seen the record stand",
    ),
    (
        Mutation::GrantFromAnswer,
        "the granted time counts from the last answer",
    ),
    (
        Mutation::ShortGrant,
        "a plain leader is granted W, and goes on for ttl",
    ),
    (
        Mutation::MajorityIsEnough,
        "a leader goes on with a majority of the answers",
    ),
    (
        Mutation::VouchesAfterChallenge,
        "a member vouches although it has seen a challenge",
    ),
    (
        Mutation::VouchFromAnswer,
        "what the members vouch for counts from their answer",
    ),
    (
        Mutation::VouchingRevives,
        "members vouch for a lease that has ended",
    ),
    (
        Mutation::VouchedForEver,
        "members vouch however old the last check is",
    ),
    (
        Mutation::NewcomerWaitsShort,
        "a member that is not asked to vouch waits only W",
    ),
];

impl Mutation {
    /// The bounds of the model that expose this mutation.
    pub fn size(self) -> Challenge {
        match self {
            Self::WaitEqualsBound => Challenge::drifting(),
            Self::QuietStandsShort
            | Self::ChecksForEver
            | Self::CheckOfVisible
            | Self::RestartedCheck => Challenge::mixed(),
            Self::GrantForgotten
            | Self::SightOutlivesRestart
            | Self::GrantFromAnswer
            | Self::MajorityIsEnough => Challenge::granted(),
            Self::GrantForgottenAtRestart | Self::ShortGrant => Challenge::granted_beside(),
            Self::VouchesAfterChallenge | Self::VouchFromAnswer | Self::VouchingRevives => {
                Challenge::vouching()
            }
            Self::VouchedForEver | Self::NewcomerWaitsShort => Challenge::vouching_beside(),
            _ => Challenge::faulty(),
        }
    }
}
