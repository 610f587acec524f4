//! Mutations: each disables one rule, to show that the model detects the violation.

/// A rule that is disabled to test the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    ClaimWithoutRecord,
    RenewWithoutRecord,
    ReleaseWithoutRecord,
    DeadlineFromReply,
    DeadlineFromLastSend,
    DeadlineOfRestartedAgent,
    UnknownIsSuccess,
    WaitEqualsBound,
    NoQuarantine,
    ReleaseBeforeEmpty,
    GuardianAfterPromotion,
    NoGuardian,
    NoKernelTimer,
    ReleaseNotForgotten,
    ClaimFromLastSend,
    EqualCounterIsMine,
    ShorterWaitAtOnce,
    OwnWaitAlone,
    LengthOfTheRecord,
}

pub const MUTATIONS: &[(Mutation, &str)] = &[
    (
        Mutation::ClaimWithoutRecord,
        "claim does not compare the record",
    ),
    (
        Mutation::RenewWithoutRecord,
        "renewal does not compare the record",
    ),
    (
        Mutation::ReleaseWithoutRecord,
        "release does not compare the record",
    ),
    (
        Mutation::DeadlineFromReply,
        "deadline counts from the reply",
    ),
    (
        Mutation::DeadlineFromLastSend,
        "deadline counts from the last attempt",
    ),
    (
        Mutation::DeadlineOfRestartedAgent,
        "restarted agent counts its deadline from its start",
    ),
    (
        Mutation::UnknownIsSuccess,
        "unknown outcome of a renewal taken for success",
    ),
    (
        Mutation::WaitEqualsBound,
        "W equals (L + F) with drift, not more",
    ),
    (
        Mutation::NoQuarantine,
        "no waiting after the observation was lost",
    ),
    (
        Mutation::ReleaseBeforeEmpty,
        "released while processes are left",
    ),
    (
        Mutation::GuardianAfterPromotion,
        "guardian armed after the promotion",
    ),
    (Mutation::NoGuardian, "no guardian"),
    (
        Mutation::NoKernelTimer,
        "no kernel timer behind the guardian",
    ),
    (
        Mutation::ReleaseNotForgotten,
        "restarted agent goes on in an epoch whose release was sent",
    ),
    (
        Mutation::ClaimFromLastSend,
        "claim found in the record counts from the last attempt",
    ),
    (
        Mutation::EqualCounterIsMine,
        "restarted agent takes an equal counter for its own renewal",
    ),
    (
        Mutation::ShorterWaitAtOnce,
        "the renewal that shortens L writes the shorter W already",
    ),
    (
        Mutation::OwnWaitAlone,
        "candidate waits the W of its own configuration only",
    ),
    (
        Mutation::LengthOfTheRecord,
        "restarted agent takes L from the record, not from the guardian's deadline",
    ),
];
