//! Known mistakes that are put back in on purpose (layer 6). Each is a switch in the
//! simulated agent or in what it hands to the real core; the core itself has none.

use super::aimed;
use super::faults::Kind;
use super::run::{Nursery, Plan, Shape};

macro_rules! mutations {
    ($($name:ident = $text:literal,)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation { $($name,)+ }
        impl Mutation {
            pub const ALL: &'static [Mutation] = &[$(Mutation::$name,)+];
            pub fn text(self) -> &'static str {
                match self { $(Mutation::$name => $text,)+ }
            }
        }
    };
}

mutations! {
    // Lease and guardian.
    DeadlineFromReply = "the deadline counts from the answer",
    WaitHalved = "a candidate waits half of W",
    GuardianAbsent = "nothing enforces the deadline",
    NeverArmed = "the guardian is not told the deadline",
    StartUnbounded = "a start goes on after the deadline under which it was ordered",
    KeepaliveTrusted = "an answered keepalive earns a deadline",
    ReleaseBeforeEmpty = "the lock is released before the last process is gone",
    StaleViewTrusted = "a view counts as confirmed however old it is",
    VouchedByOne = "one member vouches for the leader in the place of all",
    LongerDeadlineKept = "/leader moves to a shorter lease while the guardian has the longer deadline",
    FailedWriteEndsChecks = "a leader whose write has failed no longer checks its record",
    SlowEtcdIsAbsent = "a response of etcd that takes more than a second counts for nothing",
    // Compares.
    ClaimWithoutCompare = "a record is taken whatever it says",
    LeaderWithoutCompare = "/leader is taken whatever it says",
    RenewWithoutCompare = "a renewal overwrites what others wrote",
    CheckWithoutCompare = "a check does not look whether somebody doubts the leader",
    FenceNotCompared = "the takeover does not compare the promises",
    SyncWithoutCompare = "/sync is written whatever it says",
    PromiseWithoutCompare = "a promise is published over whatever came later",
    WithdrawWithoutCompare = "a promise is withdrawn after it was counted",
    TimelineWithoutCompare = "the number of a timeline is taken whatever /history says",
    InitializeWithoutCompare = "a cluster is made although another one was",
    EpochReused = "a takeover keeps the epoch",
    // Promises and positions.
    PromiseForgotten = "a restarted agent has forgotten its promise",
    PromiseKept = "a promise is not withdrawn once there are enough of them",
    StreamNotCut = "a promise does not cut the stream",
    WithdrawDiskFirst = "the disk forgets a promise before etcd does",
    EpochUntold = "a primary that finds etcd emptied is not told that others have led since",
    HandPromotionTrusted = "a standby that somebody promoted takes itself for the last primary",
    ConnectedUncompared = "a standby connects to a leader before its WAL was compared",
    LowerBoundTrusted = "the position of a server that still replays counts as its end",
    QuorumOneShort = "one promise less is asked for",
    LsnOrderOnly = "positions compare without their timeline, whoever is listed votes",
    TimelineNumberOnly = "a timeline is known by its number alone",
    LatestTimeline = "a standby is started for the highest timeline in the archive",
    ReceiverHangs = "a WAL receiver connects for ever",
    // Synchronous replication.
    NamesUnproved = "a standby counts before it has proved itself",
    NamesEmptyAtPromotion = "a promotion leaves the names empty",
    HoldBackIgnored = "clients are let in while recovered WAL is not on a quorum",
    // Failsafe mode.
    FailsafeMajority = "one member's consent is taken for all",
    FailsafeForgotten = "a member that consented leads all the same",
    OnlyListedAsked = "a member is not asked while the write that lists it has no response",
    ListShrinks = "by default a member leaves the list with its key, and a lone leader continues",
    GrantWithoutStream = "a standby grants time to a leader that it does not follow",
    PauseBreaksGrant = "in pause a named member takes over in spite of its grant",
    // Identity, and an etcd of the past.
    NamesakeTrusted = "a record with our name is ours, wherever it was written",
    AnswerUnchecked = "whoever responds at a member's address is that member",
    RestoreUnnoticed = "a /sync that was restored from a snapshot counts",
    // People.
    ScheduledCounts = "a switchover that is scheduled for later counts in an election",
    OverrideImplied = "any manual failover makes a member lead that the leader does not ask",
    RequestsKept = "what a member cannot do now waits for a better day",
    // Data.
    WalEndUnread = "a rewound standby waits for a source that is gone",
    UnfinishedHidden = "a copy that was left half done passes for data",
    WipeUnchecked = "data is thrown away without a primary to copy from",
}

/// What shows a lease, whatever else happens.
const LEASES: &[Kind] = &[
    Kind::CutEtcd,
    Kind::EtcdSlow,
    Kind::EtcdLossy,
    Kind::Isolate,
    Kind::LoopStall,
    Kind::AgentFreeze,
    Kind::NodeFreeze,
    Kind::EtcdDown,
    Kind::AgentCrash,
];

impl Mutation {
    /// The plan of a seed with this mistake in it: one that is aimed at it, or one that chance makes of faults
    /// that concern it.
    pub fn plan(self, seed: u64, nursery: &mut Nursery) -> Plan {
        if let Some(plan) = aimed::plan(self, seed, nursery) {
            return plan;
        }
        let mut rng = fastrand::Rng::with_seed(seed ^ 0xbad);
        let mut shape = Shape::random(&mut rng);
        // Nobody's help is waited for.
        shape.wipe = true;
        let kinds = if self == Self::ReleaseBeforeEmpty {
            Kind::ALL
        } else {
            shape.native = true;
            LEASES
        };
        let mut plan = Plan::among(kinds, shape, false, seed, &mut rng);
        plan.mutation = Some(self);
        plan
    }
}
