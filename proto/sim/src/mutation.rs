//! Mutations: known bugs that are enabled on purpose, to show that the schedules find them. Each is a switch in the
//! simulated agent or in what it hands to the real core; the core itself has none.

use super::aimed;
use super::faults::Kind;
use super::run::presets::USUAL;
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
    DeadlineFromReply = "the deadline counts from the response",
    WaitHalved = "a candidate waits half of the takeover wait",
    GuardianAbsent = "nothing enforces the deadline",
    NeverArmed = "the guardian is not told the deadline",
    StartUnbounded = "a start continues after the deadline under which it was ordered",
    KeepaliveTrusted = "a keepalive extends the deadline without confirmation",
    ReleaseBeforeEmpty = "the lock is released before the last process is gone",
    StaleViewTrusted = "a view counts as confirmed however old it is",
    VouchedByOne = "one member vouches for the leader in the place of all",
    LongerDeadlineKept = "/leader moves to a shorter lease while the guardian has the longer deadline",
    FailedWriteEndsChecks = "a leader whose write has failed no longer checks its record",
    SlowEtcdIsAbsent = "a response of etcd that takes more than a second counts for nothing",
    // Conditions of etcd transactions.
    ClaimWithoutCompare = "a record is taken unconditionally",
    LeaderWithoutCompare = "/leader is taken unconditionally",
    RenewWithoutCompare = "a renewal overwrites what others wrote",
    CheckWithoutCompare = "a check ignores challenges",
    FenceNotCompared = "the takeover does not compare the cut-offs",
    SyncWithoutCompare = "/sync is written unconditionally",
    CutOffWithoutCompare = "a cut-off is published over whatever came later",
    WithdrawWithoutCompare = "a cut-off is withdrawn after it was counted",
    TimelineWithoutCompare = "the number of a timeline is taken whatever /history says",
    InitializeWithoutCompare = "a cluster is bootstrapped although another one exists",
    EpochReused = "a takeover keeps the epoch",
    // Standbys' disconnections from the leader (cut-offs), and WAL positions.
    CutOffForgotten = "a restarted agent has forgotten its cut-off",
    CutOffKept = "a cut-off is not withdrawn once there are enough of them",
    StreamNotCut = "a cut-off does not disconnect the stream",
    WithdrawDiskFirst = "the disk forgets a cut-off before etcd does",
    EpochUntold = "a primary that finds etcd emptied is not told that others have led since",
    HandPromotionTrusted = "a standby that somebody promoted takes itself for the last primary",
    ConnectedUncompared = "a standby connects to a leader before its WAL was compared",
    LowerBoundTrusted = "the position of a server that still replays counts as its end",
    VotersStayConnected = "a released lock proves that its owner is down, so a standby that streams stands and votes",
    QuorumOneShort = "one cut-off less is asked for",
    LsnOrderOnly = "positions compare without their timeline, whoever is listed votes",
    TimelineGuessed = "a timeline that cannot be measured is taken from the control file",
    TimelineNumberOnly = "a timeline is known by its number alone",
    LatestTimeline = "a standby is started for the highest timeline in the archive",
    ReceiverHangs = "a WAL receiver connects for ever",
    // Synchronous replication.
    NamesUnproved = "a standby counts before it has proved itself",
    NamesEmptyAtPromotion = "a promotion leaves synchronous_standby_names empty",
    SenderTrusted = "any WAL sender with a member's name counts as that member",
    UnreadyIgnored = "clients are let in while recovered WAL is not on a quorum",
    LocalFillsIn = "under strict remote_only a standby in the leader's site fills in",
    // Failsafe mode.
    FailsafeMajority = "one member's failsafe grant counts for all members",
    FailsafeForgotten = "a member takes over despite its failsafe grant",
    OnlyListedAsked = "a member is not asked while the write that lists it has no response",
    ListShrinks = "by default a member leaves the list with its key, and a lone leader continues",
    GrantWithoutStream = "a standby gives a failsafe grant to a leader that it does not follow, which then never gives up",
    PauseBreaksGrant = "in pause a named member takes over in spite of its grant",
    // Identity of members, and a restored etcd.
    NamesakeTrusted = "a record with our name is ours, wherever it was written",
    AnswerUnchecked = "whoever responds at a member's address is that member",
    RestoreUnnoticed = "a /sync that was restored from a snapshot counts",
    // Giving way.
    LimitsFixed = "every leader gives way after the same time, however many did so before",
    // Operators' requests.
    ScheduledCounts = "a switchover that is scheduled for later counts in an election",
    OverrideImplied = "any manual failover makes a member lead that the leader does not ask",
    RequestsKept = "a request that cannot be executed now is executed much later",
    // The advice of `gardenctl explain`.
    AdviceHidesLoss = "the advice says that no failover loses a synchronous commit",
    AdviceDeniesLoss = "the advice says that the end of a pause never loses a commit",
    AdviceUnverified = "the advice asks for no check that the last leader is down",
    AdviceEndsEarly = "the advice ends with a primary, even if its commits wait",
    // Neighbours that stay broken.
    RestoreUnlimited = "PostgreSQL waits for restore_command without a limit",
    ArchiverAwaited = "a replaced leader waits for its archiver without a limit",
    PinDisconnects = "a failed lookup changes the connection of a standby that streams",
    RejoinNeedsConnection = "a member needs a free connection of the leader to rejoin",
    // Data.
    WalEndUnread = "a rewound standby waits for a source that is gone",
    TriedBackupTrusted = "a standby with WAL of its own counts, and the primary is blamed",
    UnfinishedHidden = "an unfinished clone counts as a valid data directory",
    WipeUnchecked = "data is thrown away without a primary to copy from",
}

/// The faults that exercise the lease.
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

/// Failovers in a cluster whose commits wait until the old primary has rejoined.
fn strict_pair(seed: u64) -> Plan {
    let shape = Shape {
        strict: true,
        wipe: true,
        ..Shape::of(&USUAL, 2, "quorum")
    };
    let rng = &mut fastrand::Rng::with_seed(seed ^ 0xbad);
    Plan::among(&[Kind::Isolate, Kind::PowerLoss], shape, false, seed, rng)
}

impl Mutation {
    /// The plan for a seed with this mutation: a targeted plan, or a random one with relevant faults.
    pub fn plan(self, seed: u64, nursery: &mut Nursery) -> Plan {
        if let Some(plan) = aimed::plan(self, seed, nursery) {
            return plan;
        }
        let random = match self {
            Self::VotersStayConnected => Some(Plan::of_seed(seed).with_unattended_primary(1)),
            Self::TimelineGuessed => Some(Plan::of_seed(seed).with_failed_measurements(1)),
            Self::RestoreUnlimited
            | Self::ArchiverAwaited
            | Self::LimitsFixed
            | Self::PinDisconnects => Some(Plan::of_seed(seed).with_lasting_conditions(1)),
            Self::RejoinNeedsConnection => Some(strict_pair(seed).with_lasting_conditions(1)),
            Self::AdviceHidesLoss => Some(Plan::lagging_survivor(seed)),
            Self::AdviceDeniesLoss | Self::AdviceUnverified | Self::AdviceEndsEarly => {
                Some(Plan::stranding(seed))
            }
            Self::LocalFillsIn => Some(Plan::remote_only_with_losses(seed)),
            Self::SenderTrusted => Some(Plan::isolated_with_foreigner(seed)),
            Self::TriedBackupTrusted => Some(Plan::of_seed(seed).with_tried_backup(1)),
            _ => None,
        };
        if let Some(plan) = random {
            return Plan {
                mutation: Some(self),
                ..plan
            };
        }
        let mut rng = fastrand::Rng::with_seed(seed ^ 0xbad);
        let mut shape = Shape::customised(&mut rng);
        // Members reinitialize themselves without waiting for an operator.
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
