//! What a decision orders, and why.

pub use super::judge::wanted::WantedConf;

use super::judge::slots::SlotPlan;
use super::judge::status;
use super::seen::{Job, Led, PoolerOrder, Task, Upstream};
use super::seen::{Observation, PeerStatus};
use crate::config::Settings;
use crate::dcs::txn::Txn;
use crate::dcs::{PgRole, PgState};
use crate::ids::{Epoch, JobId, MemberName, Revision};
use crate::time::MonoTime;
use crate::wal::Timeline;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The result of one cycle of the HA loop: what to do, and why. It depends only on the observation, memory and
/// settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    /// The rule that fired, and its facts.
    pub reason: super::reason::Reason,
    /// The actions to carry out, in this order. Each action is idempotent.
    pub actions: Vec<Action>,
    /// When to decide again if nothing happens before.
    pub wake_at: MonoTime,
    /// How often to sample PostgreSQL until the next decision.
    pub probe_every: Duration,
    /// The state that the REST API reports after this decision: see [`Standing`].
    pub standing: Standing,
}

/// The state of this member that the REST API reports after a decision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Standing {
    /// `state` of our PostgreSQL.
    pub state: PgState,
    /// `role` of our PostgreSQL.
    pub role: PgRole,
    /// We hold the lock until this moment (guarantee S16).
    pub leader_until: Option<MonoTime>,
    /// PostgreSQL accepts writes, as far as is known. If false, primary health checks fail even while we hold the lock.
    #[serde(default)]
    pub writable: bool,
    /// Why the primary's health checks return 503 although we hold the lock (guarantee S9).
    #[serde(rename = "hold_back")]
    pub unready: Option<String>,
    /// Failsafe mode is extending our leader lease, or we have agreed not to take over from a
    /// leader that cannot reach etcd.
    pub failsafe_active: bool,
    /// When our lease expires. Also set during a handover.
    #[serde(default)]
    pub lease_until: Option<MonoTime>,
    /// The highest epoch that we know. It shows a primary whether another
    /// member has led since (guarantee S23).
    #[serde(default)]
    pub epoch: Epoch,
    /// The newest timeline that a leader had, as far as is known. A standby does not recover to a
    /// newer timeline.
    #[serde(default)]
    pub leaders_timeline: Option<Timeline>,
    /// A standby's configuration is written without `restore_command`, until it knows where the new timeline begins.
    #[serde(default)]
    pub archive_off: bool,
    /// This standby has diverged or may have, or has received no WAL for `ttl` although the leader has more. It fails
    /// the health checks for reads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfit_for_reads: bool,
    /// This member remembers a later state of the cluster than etcd shows (guarantee S23).
    #[serde(default)]
    pub etcd_outdated: bool,
    /// A promotion by hand has created the server's timeline (guarantee S3).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_hand: bool,
    /// See [`OwnWal::forked`](super::seen::OwnWal::forked).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forked: bool,
    /// What the disk should remember of the cluster, if it has something else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remember: Option<Box<super::seen::Remembered>>,
    /// The leases that the renewal thread must keep alive.
    pub goal: LeaseGoal,
}

impl Standing {
    /// The status for the other members after this decision. [`status::timed`] completes it for each request.
    pub fn status(&self, seen: &Observation, settings: &Settings) -> PeerStatus {
        PeerStatus {
            epoch: self.epoch,
            etcd_outdated: self.etcd_outdated,
            reaches_etcd: seen.dcs.confirmed,
            by_hand: self.by_hand,
            ..status::of_server(seen, settings, self.state, self.forked)
        }
    }
}

/// An action that the agent must carry out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Commit an etcd transaction. Only one of each kind runs at a time. After an unknown outcome, etcd is read before
    /// the next one of that kind.
    Write {
        /// The kind of task, of which only one runs at a time.
        task: Task,
        /// What to commit.
        txn: Txn,
    },
    /// Set the leases that the renewal thread keeps alive from now on. Every decision repeats this action.
    #[serde(rename = "Hold")]
    Lease(LeaseGoal),
    /// Start a job (a long operation on PostgreSQL). Ordered only while no other job runs.
    Start(Job),
    /// Cancel the job, if its current phase allows that.
    Cancel(JobId),
    /// Set the deadline at which the guardian process kills PostgreSQL: when we become the leader,
    /// or in failsafe mode. Lease renewals extend it without this action. It must be confirmed
    /// before PostgreSQL may become writable (guarantee S2).
    Arm {
        /// The epoch of our leadership.
        epoch: Epoch,
        /// When the guardian kills PostgreSQL.
        deadline: MonoTime,
    },
    /// Clear the deadline at which the guardian process kills PostgreSQL, because the server cannot
    /// accept writes or the cluster is paused.
    Disarm,
    /// Have the guardian kill all local PostgreSQL processes now.
    Fence,
    /// Bring the PostgreSQL configuration to this state and reload.
    Configure(WantedConf),
    /// Run `CHECKPOINT`, so that `pg_rewind` can use this server as its source.
    Checkpoint,
    /// Run `CHECKPOINT` at once, so that a shutdown has less to write.
    CheckpointBeforeStop,
    /// Load the blocks of our buffer cache on these servers, within `garden.prewarm_timeout`.
    Prewarm(Vec<Upstream>),
    /// Query, pause or resume the PgBouncers.
    Poolers(PoolerOrder),
    /// Bring the replication slots to this state.
    Slots(SlotPlan),
    /// Send `GET <api_url>` to all these members in parallel. The task ends after `limit` at the latest. Requests
    /// that are open then continue until [`super::seen::RESPONSE_LIMIT`], and their results are reported later.
    AskPeers {
        /// The name and REST URL of each member.
        peers: BTreeMap<MemberName, String>,
        /// How long to wait for the slowest member.
        limit: Duration,
    },
    /// Query the leader's PostgreSQL for its system identifier and timeline history.
    AskLineage {
        /// The member that is queried.
        leader: MemberName,
        /// The address of its PostgreSQL.
        upstream: Upstream,
    },
    /// Send `POST /failsafe` to all these members.
    AskFailsafe {
        /// The name and REST URL of each member.
        peers: BTreeMap<MemberName, String>,
        /// Our slots and positions.
        slots: BTreeMap<String, u64>,
        /// For how long the granting member must not take over; `None` means `ttl`.
        #[serde(rename = "hold")]
        grant_length: Option<Duration>,
    },
    /// Disconnect from the leader of this epoch (a cut-off): record that on disk, stop streaming,
    /// read the final WAL position, then write `/fence/<me>` (guarantee S19).
    #[serde(rename = "Promise")]
    CutOff(Epoch),
    /// Undo the disconnection from the leader (the cut-off): first in `/fence/<me>`, then on disk. Only then may the
    /// member stream again.
    Withdraw(Epoch),
    /// Store on disk the epoch of the leader whose WAL was received.
    NoteWalEpoch(Epoch),
    /// Store on disk that this server is the leader of this epoch, and that its WAL belongs to it.
    NoteLed(Led),
    /// Record on disk that no failsafe grant is in force, unless one was given after `before`
    /// (guarantee S20).
    #[serde(rename = "ForgetTimePromised")]
    ForgetGrant {
        /// A time on this machine's boot clock.
        before: MonoTime,
    },
    /// Remove the bootstrap marker from the data directory. etcd may refer to this cluster from now
    /// on, so the directory may no longer be discarded as unfinished work (guarantee S7).
    ClearMark,
    /// Resume WAL replay, whether PostgreSQL or an operator has paused it.
    ResumeReplay,
    /// Terminate a WAL receiver of at least this age that is connecting, or waits at the end of a timeline.
    /// PostgreSQL starts a new one.
    EndReceiver(Duration),
    /// Terminate the WAL senders with these pids, which use a member's name and are not that member's.
    EndSenders(Vec<i32>),
    /// Run a callback script.
    Callback {
        /// `on_role_change` and others.
        event: String,
        /// The role, passed as the script's second argument.
        role: String,
    },
    /// Report the outcome of an operator's request to the caller.
    Answer {
        /// The request.
        #[serde(rename = "wish")]
        request: OperatorRequest,
        /// The outcome of the request.
        outcome: RequestOutcome,
    },
    /// A line for the log that is not the decision itself.
    Log {
        /// The severity of the message.
        level: LogLevel,
        /// The message.
        text: String,
    },
    /// Exit the agent.
    Exit {
        /// Exit status.
        code: u8,
        /// The reason, for the log.
        why: String,
    },
}

impl Action {
    /// The task that this action starts. No other task of that kind may be ordered until it has finished.
    pub fn task(&self) -> Option<Task> {
        match self {
            Self::Write { task, .. } => Some(*task),
            Self::Configure(_) => Some(Task::Configure),
            Self::Checkpoint | Self::CheckpointBeforeStop => Some(Task::Checkpoint),
            Self::Prewarm(_) => Some(Task::Prewarm),
            Self::Poolers(_) => Some(Task::Poolers),
            Self::Slots(_) => Some(Task::Slots),
            Self::ClearMark => Some(Task::ClearMark),
            Self::AskPeers { .. } => Some(Task::Peers),
            Self::AskLineage { .. } => Some(Task::Lineage),
            Self::AskFailsafe { .. } => Some(Task::AskFailsafe),
            Self::CutOff(_) | Self::Withdraw(_) => Some(Task::CutOff),
            Self::Lease(_)
            | Self::Start(_)
            | Self::Cancel(_)
            | Self::Arm { .. }
            | Self::Disarm
            | Self::Fence
            | Self::NoteWalEpoch(_)
            | Self::NoteLed(_)
            | Self::ForgetGrant { .. }
            | Self::ResumeReplay
            | Self::EndReceiver(_)
            | Self::EndSenders(_)
            | Self::Callback { .. }
            | Self::Answer { .. }
            | Self::Log { .. }
            | Self::Exit { .. } => None,
        }
    }
}

/// Severity of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LogLevel {
    /// Details.
    Debug,
    /// State changes.
    Info,
    /// Something unexpected, after which the agent continues.
    Warning,
    /// An operator must investigate.
    Error,
    /// The agent exits.
    Critical,
}

/// A request from an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OperatorRequest {
    /// `POST /restart`.
    Restart(u64),
    /// A scheduled restart.
    ScheduledRestart,
    /// `POST /reinitialize`.
    Reinitialize(u64),
}

/// The outcome of an operator's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestOutcome {
    /// The request was carried out.
    Done,
    /// The request is in progress.
    Started,
    /// The request was refused, for this reason.
    Refused(String),
    /// The request was attempted and failed, for this reason.
    Failed(String),
}

/// The leases to keep alive. A separate thread renews them, but only while the HA loop makes progress and the guardian
/// has confirmed the deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseGoal {
    /// Only this agent's etcd lease, to which its member key is attached.
    Session {
        /// The TTL to request for the etcd lease.
        ttl: Duration,
    },
    /// This agent's etcd lease with `/leader` attached to it, as in Patroni.
    Leader {
        /// The TTL to request for the etcd lease.
        ttl: Duration,
    },
    /// The leader's lease in `/record`. `/leader` is also written, for tools that read it.
    Record {
        /// The TTL to request for the etcd lease.
        ttl: Duration,
        /// The epoch of our leadership.
        epoch: Epoch,
        /// The length of the leader's lease in `/record`.
        length: Duration,
        /// How long other members must see `/record` unchanged before they take over.
        wait: Duration,
        /// Time between renewals.
        every: Duration,
        /// The members that may take over.
        members: Vec<MemberName>,
        /// Whether the leader rewrites `/record` only on demand, and otherwise only checks that it is unchanged. All
        /// members must support this.
        #[serde(default)]
        quiet: bool,
        /// The revision at which another member has asked the leader to renew `/record` (a challenge); zero if none is
        /// pending.
        #[serde(default)]
        challenged: Revision,
        /// Time between two heartbeats to the other members; zero for none.
        #[serde(default)]
        heartbeat: Duration,
        /// For how long the leader may extend its lease without etcd, after it last wrote `/record`
        /// or found it unchanged. For each such extension, all other members must confirm that they
        /// see the same etcd keys, and so no challenge. Zero: every extension needs etcd.
        #[serde(default)]
        vouched: Duration,
    },
}

/// The exit status after a failed bootstrap, with `garden.bootstrap_exit_status`.
pub const BOOTSTRAP_FAILED: u8 = 3;
