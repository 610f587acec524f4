//! The reason for a decision: the rule that fired, with the facts that made it fire. The log, the journal, `gardenctl
//! explain` and the tests show the same sentence.
//!
//! A rule's id never changes its meaning; the ids are part of the format of the decision journal.

mod advice;
mod cause;
mod class;

pub use advice::{ABOUT_RULES, advice, with_advice};
pub use cause::{Cause, Diagnosis};
pub use class::Class;

use super::judge::election::Verdict;
use crate::ids::{Epoch, MemberName};
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident $({ $($(#[$attribute:meta])* $field:ident : $ty:ty),* $(,)? $(; $cause:ident)? })? = $id:literal, $text:literal;)+) => {
        /// The rule that decided.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        pub enum Reason {
            $(
                $(#[$doc])*
                $variant $({ $(
                    #[allow(missing_docs, reason = "the sentence beside it says what the field is")]
                    $(#[$attribute])*
                    $field: $ty,
                )* $(
                    /// The cause of the failure, which selects the advice. It is not part of the log message.
                    #[serde(default, skip_serializing_if = "Option::is_none")]
                    $cause: Option<Cause>,
                )? })?,
            )+
        }

        /// A rule, without the facts of a [`Reason`]. Journals and responses keep its id as text, so that the id of
        /// another version's rule can still be shown.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rule {
            $(
                #[doc = $id]
                $variant,
            )+
            /// A rule of another version.
            Unknown,
        }

        impl Rule {
            /// The rule with this id.
            pub fn of(id: &str) -> Self {
                match id { $($id => Self::$variant,)+ _ => Self::Unknown }
            }

            /// The stable id; empty for an unknown rule.
            pub fn id(self) -> &'static str {
                match self { $(Self::$variant => $id,)+ Self::Unknown => "" }
            }
        }

        impl Reason {
            /// The rule.
            pub fn kind(&self) -> Rule {
                match self { $(Self::$variant $({ $($field: _,)* $($cause: _)? })? => Rule::$variant,)+ }
            }

            /// The rule's stable id.
            pub fn rule(&self) -> &'static str {
                self.kind().id()
            }

            /// Every rule's id, for coverage reports and the reference page.
            pub const RULES: &'static [(&'static str, &'static str)] = &[$(($id, $text),)+];
        }

        impl fmt::Display for Reason {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self { $(Self::$variant $({ $($field,)* $($cause: _)? })? => write!(f, $text $($(, $field = Shown($field))*)?),)+ }
            }
        }
    };
}

/// Prints a field for people.
struct Shown<'a, T>(&'a T);

macro_rules! shown {
    ($($ty:ty),+) => { $(impl fmt::Display for Shown<'_, $ty> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { write!(f, "{}", self.0) }
    })+ };
}
shown!(String, MemberName, Epoch, Lsn, u32, Verdict);

impl fmt::Display for Shown<'_, Duration> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} s", self.0.as_secs_f64())
    }
}

/// What initiated the change of leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    /// An operator.
    #[default]
    Manual,
    /// The leader itself, because its primary has stalled.
    Automatic,
}

impl fmt::Display for Shown<'_, Trigger> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Trigger::Manual => "manual",
            Trigger::Automatic => "automatic",
        })
    }
}

impl Reason {
    /// What keeps this member from leading, where the rule alone does not say what to do.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::NotAllowed { cause, .. } | Self::Diverged { cause, .. } => *cause,
            Self::OlderData { .. } => Some(Cause::LacksCommits),
            Self::NotBest { verdict } => match verdict {
                Verdict::NotSynchronous => Some(Cause::NotSynchronous),
                Verdict::NotInFailsafe => Some(Cause::NotInFailsafe),
                Verdict::Lagging { .. } => Some(Cause::Lagging),
                Verdict::OldTimeline { .. } | Verdict::Diverged => Some(Cause::OldTimeline),
                Verdict::LacksConfirmed { .. } => Some(Cause::LacksCommits),
                Verdict::NotEnoughVotes { .. } => Some(Cause::NotEnoughVotes),
                _ => None,
            },
            _ => None,
        }
    }
}

reasons! {
    // Preconditions.
    /// The state of PostgreSQL is not known yet, because the agent has just started or a job has just ended.
    NotLookedYet = "wait-first-look", "waiting for the first check of PostgreSQL";
    /// The guardian has not started, hangs, or would be unable to kill PostgreSQL in time when the lease expires. A leader releases the leader lock, or lets its lease expire.
    GuardianLost = "wait-guardian", "the guardian process does not respond, or would be unable to kill PostgreSQL in time: not starting or promoting PostgreSQL";
    /// A job is running, such as a promotion, a stop or a base backup.
    JobRunning { job: String, phase: String } = "job-running", "{job} in progress ({phase})";
    /// A job is cancelled, because the situation has changed since it began.
    JobCancelled { job: String, why: String } = "job-cancel", "cancelling {job}: {why}";
    /// The postmaster has died, and its child processes could still commit. The guardian kills them before PostgreSQL is started or the leader lock is released.
    Orphans = "wait-orphans", "the postmaster has exited: waiting until its remaining child processes are killed";
    /// The agent cannot use the data directory, for example because of wrong permissions, a missing mount or a broken disk.
    DataUnreadable { why: String } = "data-unreadable", "the data directory cannot be used: {why}";
    /// This member was the leader, and its data directory is empty, unreadable or incomplete. Another member can take over.
    ReleasedForData = "release-no-data", "released leader key voluntarily: the data directory is empty, unreadable or incomplete";
    /// The data directory has another system identifier than the cluster in etcd, for example because `scope` or the directory is wrong. The agent exits, unless the cluster is paused.
    ForeignSystem { ours: String, cluster: String } = "foreign-system",
        "system ID mismatch, this node has {ours} but the cluster is {cluster}: not touching either";
    /// etcd has not responded since the agent started. The agent neither starts nor stops PostgreSQL meanwhile.
    EtcdNeverRead = "wait-etcd", "waiting for etcd: no action is taken before its first response";
    /// etcd's v3 store has no cluster with this name. The v2 store, where Patroni may keep the cluster's keys, has not responded yet.
    OldStoreUnread = "wait-v2", "waiting for etcd's v2 store, to check whether Patroni keeps this cluster's keys there";
    /// Patroni keeps the cluster's keys in etcd's v2 store. This member neither creates a cluster nor takes the leader lock. `migrate-node` is the script that moves a node from Patroni to garden-agent.
    LivesInOldStore { leader: String } = "lives-in-v2",
        "the cluster's keys are in etcd's v2 store, where {leader} leads: this member takes no action until migrate-node has moved the cluster to v3";
    /// The key `/record`, which is the leader lock, cannot be parsed: it was edited manually, or a newer version wrote it. A running standby keeps running, but the agent does not start PostgreSQL.
    RecordGarbled = "stop-record", "the lease record in etcd cannot be read: no member can become the leader until an operator has deleted it";

    // Without data, or without a cluster.
    /// etcd has no cluster yet. Either another member is creating the cluster, or this member is not allowed to. To create a cluster, a member needs the section `bootstrap`, must not have the tag `nofailover`, and must have seen no sign that the cluster already exists.
    WaitBootstrap = "wait-bootstrap", "waiting for the cluster to be initialised by another member";
    /// The etcd servers were started separately, or an address belongs to another etcd. Each member could create its own database.
    EtcdSplit { addresses: String } = "etcd-split",
        "no cluster is created, because the addresses in section etcd3 are not one etcd cluster: {addresses}";
    /// The data directory is empty, and this member knows of no running leader to clone from.
    WaitLeader = "wait-leader", "waiting for leader to bootstrap";
    /// This member has released the leader lock in a switchover or a requested failover, and no member has taken the lock yet. Or the agent delays its exit, to resume the PgBouncers that it has paused.
    WaitSuccessor = "wait-successor", "waiting for another member to take over as the leader";
    /// After `pg_rewind` the data needs more WAL, and there is no leader that could send it.
    WaitSource = "wait-source", "rewound: waiting for a leader to stream the missing WAL from";
    /// There is no cluster yet. The first member that writes `/initialize` creates it.
    ClaimInitialize = "bootstrap-race", "trying to bootstrap a new cluster";
    /// This member creates the cluster: `initdb`, or the configured bootstrap method.
    Bootstrap = "bootstrap", "bootstrapping a new cluster";
    /// The new cluster runs, and the agent writes its system identifier and its settings to etcd.
    FinishBootstrap = "bootstrap-finish", "initialized a new cluster: writing its keys";
    /// Creating the cluster has failed, and the agent exits. If instead another member already has the cluster, the agent continues, and clones it. The abandoned files are moved to `DATA_DIR.failed`, but those of a failed `garden-agent clone` are deleted.
    BootstrapFailed { why: String } = "bootstrap-failed", "failed to bootstrap: {why}";
    /// The data directory is empty, and is cloned from another member, from the remote primary of a standby cluster, or by a method in `create_replica_methods`.
    Clone { source: String } = "clone", "trying to bootstrap from {source}";
    /// A bootstrap, a clone or a rewind was interrupted, so the data directory is replaced with a new clone. After a rewind, that needs one of the settings `postgresql.remove_data_directory_on_*`.
    Recopy { why: String } = "recopy", "the data directory was left unfinished ({why}): reinitializing";
    /// A bootstrap, a clone or a rewind did not finish. The new clone waits, for example for a running primary, for the end of a pause, or for the delay after a failed attempt.
    WaitRecopy { why: String } = "wait-recopy", "the data directory was left unfinished ({why}) and cannot be reinitialized yet: not starting PostgreSQL";
    /// A rewind or a point-in-time recovery is unfinished, files are missing, or the directory was replaced while in use. An operator must decide what happens to the directory. Only after a rewind can a setting allow the agent to remove it.
    LeftAlone { why: String } = "left-alone", "PostgreSQL is not started, and its data directory is kept: {why}";

    // PostgreSQL is down.
    /// The leader's PostgreSQL is down, for example after a crash or an upgrade, and is started as the primary without a promotion.
    RecoverPrimary = "recover-primary", "PostgreSQL of the leader is not running: starting it as the primary";
    /// The leader's PostgreSQL has crashed, and the agent queries the standbys. If none can take over, the agent starts PostgreSQL again.
    CrashAsk = "crash-ask", "PostgreSQL crashed on the leader: checking whether a standby can take over";
    /// The leader's PostgreSQL has crashed, and a standby takes over without waiting for the crash recovery. This rule applies with `primary_start_timeout: 0`. It can also apply if that key is not set, but only with synchronous commits, two running standbys, and no other failure of a primary in the last ten minutes.
    CrashFailover { candidate: String } = "crash-failover", "PostgreSQL crashed on the leader: releasing the leader key, {candidate} can take over";
    /// This member is the leader. Its PostgreSQL is started as a standby, replays its WAL, and is then promoted.
    StartForPromotion = "start-for-promotion", "starting as a standby to recover, promotion follows";
    /// PostgreSQL was down and is started as a standby.
    StartStandby { leader: String } = "start-standby", "starting as a secondary, following {leader}";
    /// PostgreSQL was down and is started as a standby, although there is no leader, or etcd is unavailable.
    StartAlone = "start-alone", "starting as a standby without a leader to follow";
    /// PostgreSQL has failed to start, and its log shows why. The next attempt follows after a delay.
    StartBackoff { failed: u32 } = "wait-start", "PostgreSQL failed to start {failed} times: waiting before the next attempt";
    /// This member has no data, and the agent's log shows why cloning fails. The next attempt follows after a delay, which `gardenctl reinit --force` skips.
    CopyBackoff { failed: u32 } = "wait-copy", "cloning has failed {failed} times: waiting before the next attempt";
    /// The leader's PostgreSQL has failed three times to start or to be promoted, or was just rewound and needs WAL from another member. Another member can take over.
    ReleasedForStart = "release-start", "released leader key voluntarily: PostgreSQL could not be started or promoted";
    /// PostgreSQL runs but does not respond to the agent, mostly because it replays WAL or waits for its `restore_command`. PostgreSQL's log shows the progress.
    Starting = "starting", "PostgreSQL is still starting up";
    /// The leader's PostgreSQL has been recovering for longer than `primary_start_timeout`, and another member can take over.
    StartTooSlow { took: Duration } = "start-too-slow", "PostgreSQL has been starting for {took}: stepping down";
    /// The cluster is paused, so the agent neither starts a stopped PostgreSQL nor clones into an empty data directory.
    PausedDown = "paused-down", "PAUSE: PostgreSQL is not running";

    // This member leads.
    /// This member leads, and its PostgreSQL is the primary.
    Leading { me: MemberName } = "leading", "no action. I am ({me}), the leader with the lock";
    /// etcd still names this member as the leader, but the agent was restarted or its lease has expired. The agent tries to take the leader lock again.
    Inherit = "inherit", "the leader key still names this member: reclaiming the leader lock";
    /// Before PostgreSQL may accept writes, the guardian must confirm the time at which it will kill PostgreSQL unless the lease is renewed.
    ArmFirst = "arm-first", "waiting for the guardian to confirm the lease deadline before PostgreSQL may accept writes";
    /// This member has the lock, and its PostgreSQL becomes the primary.
    Promote = "promote", "promoted self to leader by acquiring session lock";
    /// The leader reserves the number of the new timeline in etcd, and sets the synchronous standbys in etcd and in PostgreSQL. Or it waits for PostgreSQL to respond or to replay its WAL.
    PreparePromotion { what: String } = "prepare-promotion", "preparing the promotion: waiting for {what}";
    /// The promotion was requested, and PostgreSQL is still in recovery. Or a promotion has failed, and is retried after a delay.
    PromotionPending = "promotion-pending", "waiting for PostgreSQL to leave recovery";
    /// PostgreSQL does not finish its promotion, mostly because of a `restore_command` that hangs. Another member takes over.
    PromotionStuck { stood: Duration, candidate: MemberName } = "promotion-stuck", "the promotion has made no progress for {stood}: releasing the leader key, {candidate} can take over";
    /// The script `pre_promote` ended with an error, so another member can take over.
    ReleasedForPrePromote { why: String } = "release-pre-promote", "released leader key voluntarily: the pre_promote script failed: {why}";
    /// `watchdog.mode` is `required`, and the device does not work.
    ReleasedForWatchdog = "release-watchdog", "released leader key voluntarily: the watchdog is required and cannot be used";
    /// The data directory lacks WAL that the cluster has written, as after a revert to a snapshot. The agent stops a primary on this data, and releases the leader lock. During a pause it may leave the primary running, and block its synchronous commits instead.
    OlderData { reached: String } = "older-data", "not leading: the cluster has reached {reached}, and this data directory lacks a part of that WAL";
    /// This member releases the leader lock, so that another member can take over.
    Releasing = "releasing", "giving up the leader key";
    /// The cluster is paused, and the leader's PostgreSQL has stopped, has crashed, or runs as a standby.
    ReleasedInPause = "release-pause", "PAUSE: released leader key voluntarily as PostgreSQL is not running as primary";
    /// The cluster is paused, and this member leads.
    PausedLeading { me: MemberName } = "paused-leading", "PAUSE: no action. I am ({me}), the leader with the lock";
    /// A switchover or failover was requested. The leader chooses the candidate, waits until the candidate is ready, runs checkpoints, or pauses the PgBouncers.
    HandoverPreparing { what: String } = "handover-prepare", "preparing to hand over: {what}";
    /// A switchover or failover was requested and cannot be carried out. The request is deleted.
    HandoverRefused { why: String } = "handover-refused", "not handing over: {why}";
    /// The leader stops its PostgreSQL, so that the candidate can take over, or so that the cluster becomes a standby cluster. `{trigger}` is `automatic` if the primary has stalled (see `step-aside`), and otherwise `manual`.
    HandoverStop { candidate: String, #[serde(default)] trigger: Trigger } = "handover-stop", "{trigger} failover: demoting myself, {candidate} takes over";
    /// The leader's PostgreSQL has shut down. The leader releases the leader lock when the candidate has received the last WAL.
    HandoverWait { candidate: String, lsn: Lsn } = "handover-wait", "waiting until {candidate} has received all WAL up to {lsn}";
    /// The candidate has not confirmed the last WAL in time, PostgreSQL did not shut down cleanly, or the switchover was cancelled. The leader starts its PostgreSQL as the primary again.
    HandoverBack { candidate: String } = "handover-back", "{candidate} is not known to have received all WAL: this member remains the primary, so that no commit is lost";
    /// The primary has been unable to write or to accept sessions for `garden.primary_stall_timeout`, and a healthy standby can take over.
    StepAside { trouble: String, lasted: Duration, candidate: MemberName } = "step-aside", "{trouble} (this has lasted {lasted}): requesting a failover to {candidate}";
    /// The leader's PostgreSQL hangs, or has not shut down cleanly for a failover. The guardian kills it, and the agent then releases the leader lock.
    HandoverKill = "handover-kill", "PostgreSQL does not shut down cleanly: killing it and releasing the leader lock";
    /// The leader could not renew its lease, because etcd is unreachable or the agent has stalled. PostgreSQL is stopped, or stays stopped, before another member can lead. A leader that cannot reach its synchronous standbys either stops PostgreSQL before the lease expires, because they may take over earlier.
    LeaseSpent = "lease-spent", "demoted self because DCS is not accessible and I was a leader, or because the leader lease could not be renewed for another reason";
    /// Another member leads, so this PostgreSQL must not take writes.
    LostLock { leader: String } = "lost-lock", "demoting self because {leader} holds the leader lock";
    /// PostgreSQL was started outside the agent, and the guardian would be unable to kill it when the lease expires. The agent stops PostgreSQL, and starts it again under the guardian.
    Unguarded = "unguarded", "stopping PostgreSQL, because the guardian does not recognize its processes";
    /// PostgreSQL runs as a primary, but this member does not hold the leader lock.
    NoLock = "no-lock", "demoting self because the leader lock is not ours and cannot be taken";
    /// The leader cannot reach etcd, and keeps its primary running, because every other member has confirmed that it will not take over.
    Failsafe { me: MemberName } = "failsafe", "continue to run as a leader because failsafe mode is enabled and all members are accessible ({me})";
    /// The leader cannot reach etcd. It stops PostgreSQL shortly before its lease expires, unless etcd responds again or the rule `failsafe` applies.
    LeadingBlind { left: Duration } = "leading-blind", "DCS is not accessible: the leader's lease expires in {left}";
    /// An operator has requested a restart of PostgreSQL, or a scheduled restart is due.
    #[serde(alias = "RestartWish")]
    RequestedRestart = "restart", "restart requested";

    // There is no leader.
    /// There is no leader. The members compare their WAL positions.
    AskPeers = "race-ask", "the leader lock is free: asking the other members for their WAL positions";
    /// There is no leader, and this member has won the election.
    Claim { verdict: Verdict } = "race-claim", "trying to acquire the leader lock: {verdict}";
    /// A switchover or failover names this member, so it takes over.
    ClaimAsCandidate = "race-candidate", "trying to acquire the leader lock: named as the candidate";
    /// There is no leader, and another member has more WAL or is preferred. Or this member may not lead, for example because it lags too far or was not synchronous. Or it waits for other standbys or for the last leader.
    NotBest { verdict: Verdict } = "race-not-best", "following a different leader because {verdict}";
    /// There is no leader, and this member must not be promoted now, for example because it has the tag `nofailover`, its watchdog does not work, or etcd has lost data.
    NotAllowed { why: String; cause } = "race-not-allowed", "following a different leader because I am not allowed to promote ({why})";
    /// A switchover or failover names another member, which takes over.
    LeaveToCandidate { candidate: MemberName } = "race-leave", "leaving the leader lock to {candidate}, the candidate of the switchover or failover";
    /// This standby waits for up to `primary_race_backoff` before the election, in case the old primary still runs.
    RaceBackoff = "race-backoff", "wal position moved since last heart beat loop: the old primary may be alive, waiting";
    /// There is no leader. This synchronous standby disconnects from the last leader before its WAL position counts in the election, so that the old primary can acknowledge no further commit.
    VoterDisconnects = "race-disconnect", "disconnecting from the last leader before the election";
    /// There is no leader. To be elected, this member needs the final WAL position of a synchronous standby, which is still connected to the last leader.
    AwaitVoter { peer: MemberName } = "race-await-voter", "waiting until {peer} has disconnected from the last leader";
    /// There is no leader, and the last commits are only on a standby that cannot be promoted. This member streams them from there.
    FetchWal { peer: MemberName } = "race-fetch-wal", "fetching the last commits from {peer}, which cannot be promoted";
    /// The last leader's PostgreSQL seems to run without its agent, or that agent has not noticed that a pause has ended. A promotion could create a second primary.
    Unattended { leader: MemberName } = "race-unattended",
        "no failover, because PostgreSQL of {leader} may still run as the primary, without its agent";
    /// The cluster is paused and has no leader. `gardenctl explain` names the command that restores writes.
    PausedFree = "paused-free", "PAUSE: no action. No leader, and no member is promoted while the cluster is paused";

    // This member follows.
    /// This member is a standby of the leader. If it does not stream, `gardenctl explain` shows why.
    Following { me: MemberName, leader: MemberName } = "following", "no action. I am ({me}), a secondary, and following a leader ({leader})";
    /// etcd is unavailable. A standby keeps running, and during a pause so does a primary, even if the key `/record` cannot be parsed.
    FollowingBlind = "following-blind", "DCS is not accessible: PostgreSQL keeps its role";
    /// The standby is reconfigured to stream from another member.
    ChangeUpstream { leader: String } = "change-upstream", "changing the replication source, to follow {leader}";
    /// The standby was started with a fixed `recovery_target_timeline`, because the archive holds a timeline that no leader created. The leader is now on a newer timeline.
    RestartForTimeline { leader: MemberName } = "restart-timeline", "restarting to follow {leader} to its new timeline";
    /// The standby restarts to load logical slots that it has copied from the leader.
    CopySlots { leader: MemberName, slots: String } = "copy-slots", "restarting to copy logical slots from {leader}: {slots}";
    /// Before streaming, this standby checks that it has no WAL that the leader lacks. In a switchover, it first waits for the candidate to take over. A diverged standby waits for the next attempt to rewind or reinitialize it.
    CheckLineage { leader: MemberName } = "check-lineage", "waiting to follow {leader}: a timeline check, pg_rewind or reinitialization is pending";
    /// The leader refuses the replication login, which this standby needs to compare timelines and to stream.
    WaitLogin { leader: MemberName, why: String } = "wait-login", "not streaming, because this member cannot log in to {leader}: {why}";
    /// This member has WAL that the leader lacks, and `pg_rewind` removes it.
    Rewind { leader: MemberName, why: String } = "rewind", "running pg_rewind from {leader}: {why}";
    /// `pg_rewind` cannot run until the new primary has completed its first checkpoint after the promotion.
    WaitCheckpoint { leader: MemberName } = "wait-checkpoint", "waiting for a checkpoint of {leader} before pg_rewind";
    /// This member has WAL that the leader lacks, and cannot be rewound. One of the settings `postgresql.remove_data_directory_on_*` is on, so the data directory is replaced with a new clone.
    CopyAnew { leader: MemberName, why: String } = "copy-anew", "reinitializing due to diverged timelines from {leader}: {why}";
    /// This member has WAL that the leader lacks, and can be neither rewound nor reinitialized automatically, so an operator must decide. Or `pg_rewind` has failed and will be retried, or the member waits for `gardenctl lost --approve`.
    Diverged { why: String; cause } = "diverged", "the local timeline has diverged: {why}";
    /// This member cannot rejoin or has damaged pages, and all conditions of `garden.auto_reinit` have held for `garden.auto_reinit_after`. Before it removes the data, the agent checks the primary and another standby, and that no WAL exists only on this member.
    AutoReinit { why: String, lasted: Duration } = "auto-reinit", "reinitializing automatically, because {why} (this has lasted {lasted})";
    /// An operator has requested that this member is reinitialized.
    Reinitialize = "reinitialize", "reinitialize requested";
    /// This member leads a standby cluster, and follows the remote primary.
    StandbyLeading { me: MemberName } = "standby-leading", "no action. I am ({me}), the standby leader with the lock";
    /// The cluster is paused, and another member leads. The local PostgreSQL is a standby, or a primary that is not demoted during the pause.
    PausedFollowing { me: MemberName } = "paused-following", "PAUSE: no action. I am ({me}), a member without the leader lock";

    // The agent shuts down.
    /// The leader's agent is shutting down. While PostgreSQL still serves clients, the agent runs checkpoints and waits for the standbys, so that the outage is short. A second termination signal ends this preparation.
    ShutdownPreparing { what: String } = "shutdown-prepare", "shutting down: preparing the stop: {what}";
    /// The agent is shutting down, and stops PostgreSQL first.
    ShutdownStop = "shutdown-stop", "shutting down: stopping PostgreSQL";
    /// The agent is shutting down, and releases the leader lock for another member.
    ShutdownRelease = "shutdown-release", "shutting down: giving up the leader key";
    /// The agent of a synchronous standby is shutting down. It waits up to 4 s for the leader to remove it from the synchronous standbys, so that commits do not wait for it.
    ShutdownLeaveSync = "shutdown-leave-sync", "shutting down: waiting to be removed from the synchronous standbys";
    /// The agent exits. During a pause it leaves PostgreSQL running, unless the container ends with the agent or the host was replaced.
    ShutdownDone = "shutdown-done", "shut down";

    // Failover without waiting for the lease.
    /// The leader has not renewed its lease. Either its machine refuses connections and replication has ended, or it has not responded for longer than `garden.patience`. This synchronous standby disconnects from it, and records that in etcd.
    Suspect { leader: MemberName, silent: Duration, #[serde(default)] how: String } = "suspect", "leader {leader} has been silent for {silent} and {how}: disconnecting from it, so that a standby can be promoted";
    /// More synchronous standbys must disconnect from the old leader and record that in etcd. Otherwise the failover waits until the lease has expired, and in quorum mode also until enough synchronous standbys respond.
    WaitPromises { have: u32, need: u32 } = "wait-promises", "{have} of {need} required standbys have disconnected from the old leader";
    /// So many synchronous standbys have disconnected that the old leader can no longer acknowledge commits. This member has every acknowledged commit, and takes the leader lock. The epoch is a number that grows each time the lock is taken.
    FencedClaim { epoch: Epoch } = "fenced-claim", "enough standbys have disconnected from the old leader, and this member has the most WAL among them: taking over in epoch {epoch}";
    /// Another disconnected standby takes over. It has more WAL, or the same WAL and is preferred, for example by `failover_priority`.
    LeaveToPromised { best: MemberName } = "leave-to-promised", "waiting for {best} to take over: it has disconnected from the old leader too, and has more WAL or is preferred";
    /// This standby had disconnected from the leader for a failover. It may stream again, for example because that leader responds again, there is a new leader, or the cluster was paused.
    Withdraw { why: String } = "withdraw", "this standby had disconnected from the leader for a failover, and now allows replication again: {why}";
}
