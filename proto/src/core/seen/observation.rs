//! What a member sees at one moment. Plain data: it can be recorded, sent, and decided upon again.
//!
//! Every fact says how old it is where that matters, and "unknown" is a value of its own, never the
//! same as "none" (guarantee S11).

use super::{
    Finished, Health, Job, LocalPostgres, OperatorRequests, PeerAnswer, PeerStatus, Phase,
};
use crate::dcs::txn::TxnOutcome;
use crate::dcs::{ClusterView, CutOffRecord};
use crate::ids::{Epoch, JobId, LeaseId, MemberName, Revision, SystemId};
use crate::time::{MonoTime, WallTime};
use crate::wal::{Lsn, Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// All facts on which one decision is based.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// Now, on this machine's boot clock.
    pub now: MonoTime,
    /// The wall-clock time, for schedules and display.
    pub wall: WallTime,
    /// A new random number for every observation.
    pub dice: u64,
    /// The state of etcd as this member sees it.
    pub dcs: Dcs,
    /// The state of the local PostgreSQL.
    pub postgres: LocalPostgres,
    /// Whether PostgreSQL's disks and the postmaster work.
    #[serde(default)]
    pub health: Health,
    /// The state of the guardian, the process that kills PostgreSQL when the lease expires.
    pub guardian: Guardian,
    /// The running job.
    pub job: Option<RunningJob>,
    /// The last job that finished.
    pub finished: Option<Finished>,
    /// The running tasks, which are not ordered again.
    pub in_flight: BTreeSet<Task>,
    /// The result of the last task of each kind.
    pub outcomes: BTreeMap<Task, Outcome>,
    /// What the peers answered when they were last asked.
    pub peers: BTreeMap<MemberName, PeerAnswer>,
    /// The last heartbeat from each member that sends them. It is removed when the connection closes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub heartbeats: BTreeMap<MemberName, HeartbeatSeen>,
    /// The system identifier and timeline history last read from the leader's PostgreSQL. Unknown if `None` or old:
    /// nothing is rewound or removed, and no standby connects to a new leader.
    pub lineage: Option<Lineage>,
    /// What operators asked this member for.
    #[serde(rename = "wishes")]
    pub requests: OperatorRequests,
    /// The last leader from which this member agreed not to take over during an etcd outage (a
    /// failsafe grant).
    pub failsafe_caller: Option<FailsafeCaller>,
    /// A watchdog is required and cannot be used.
    pub watchdog_failed: bool,
    /// `restore_command` has just stalled or failed, so the archive may hold timelines that no member knows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archive_silent: bool,
    /// Whether this standby does not stream because its source has removed WAL. `None` if it streams, or while the
    /// cause is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_removed: Option<bool>,
    /// The data directory had no copy of a dynamic configuration when this agent started, so it began with `bootstrap.dcs`.
    #[serde(default)]
    pub no_stored_config: bool,
    /// What the data directory remembers of a cluster, as last read or written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remembered: Option<Box<super::Remembered>>,
}

impl Observation {
    /// Notes the end of a job. A copied directory has the source's file, so ours must be written again.
    pub fn note_files_after(&mut self, job: &Job) {
        if job.replaces_data() {
            self.remembered = None;
        }
    }

    /// Stores the results of status requests, which were received `now`. They may arrive in any order.
    pub fn note_answers(&mut self, answers: BTreeMap<MemberName, PeerAnswer>, now: MonoTime) {
        for (name, answer) in answers {
            let answer = answer.merged(self.peers.remove(&name), now);
            self.peers.insert(name, answer);
        }
    }

    /// The last response of each member whose request [is recent](PeerAnswer::is_recent). For judgements outside a
    /// decision, which cannot query the members.
    pub fn recent_statuses(
        &self,
        max_age: Duration,
    ) -> impl Iterator<Item = (&MemberName, &PeerStatus)> {
        self.peers
            .iter()
            .filter(move |(_, answer)| answer.is_recent(self.now, max_age))
            .filter_map(|(name, answer)| Some((name, answer.last_status()?)))
    }
}

/// The state of etcd as this member sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Dcs {
    /// The cluster's keys as last known; `None` before the first read and after etcd was replaced or restored.
    pub view: Option<ClusterView>,
    /// Whether `view` is known to be up to date: the etcd watch is running and was verified
    /// recently. If false, a missing leader in `view` does not mean that the lock is free.
    pub confirmed: bool,
    /// When `view` was last known to be up to date.
    pub confirmed_at: MonoTime,
    /// This agent's etcd lease.
    pub session: Option<Session>,
    /// Our leader lease in `/record`, if we hold it.
    pub held: Option<HeldRecord>,
    /// The revision of the lease record, and since when we have seen it unchanged.
    pub record_seen: Option<RecordSeen>,
    /// Since when the watch has run without interruption. A new member counts the takeover wait
    /// from here (guarantee S21).
    pub watching_since: Option<MonoTime>,
    /// A cluster of this name in etcd's v2 store.
    #[serde(default)]
    pub old_store: OldStore,
    /// Whether the configured addresses are one etcd cluster.
    #[serde(default)]
    pub addresses: EtcdAddresses,
    /// The revision of a `/config` that is known to come from a backup. The settings in force are newer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outdated_config: Option<Revision>,
}

/// The result of comparing the keys at the configured addresses of etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EtcdAddresses {
    /// All addresses that respond belong to one etcd cluster.
    #[default]
    One,
    /// There is no result yet.
    Uncompared,
    /// The addresses belong to different etcd clusters.
    Split {
        /// Which addresses differ, for messages.
        addresses: String,
    },
}

/// What etcd's v2 store holds of a cluster of this name. Patroni's section `etcd` (unlike `etcd3`)
/// uses that store, which v3 clients cannot see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OldStore {
    /// There is no such cluster, or the configuration uses `etcd3`.
    #[default]
    Empty,
    /// The v2 store has not been read yet, or cannot be read.
    Unread,
    /// The v2 store has keys of this cluster.
    Cluster {
        /// The holder of the leader key in the v2 store.
        leader: Option<MemberName>,
    },
}

/// The etcd lease of this process, for `/members/<me>` and `/leader`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The etcd lease's id.
    pub id: LeaseId,
    /// The length that was requested. etcd may keep the lease for longer.
    pub ttl: Duration,
    /// When the last renewal that succeeded was sent.
    pub sent_at: MonoTime,
}

/// The leader lease that we hold in `/record`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldRecord {
    /// The epoch of our leadership.
    pub epoch: Epoch,
    /// When the first attempt of the last committed renewal was sent.
    pub sent_at: MonoTime,
    /// Length of the lease that this renewal wrote.
    pub length: Duration,
    /// Revision of the lease record after that renewal.
    pub modified: Revision,
    /// Counter of the last committed renewal.
    pub seq: u64,
    /// Not every member has confirmed the last heartbeat that asked for it.
    #[serde(default)]
    pub unvouched: bool,
}

/// The revision of the lease record, and since when we have seen it unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSeen {
    /// The current revision of the lease record.
    pub modified: Revision,
    /// When we first received this revision.
    pub since: MonoTime,
}

/// The state of the guardian, the process that kills PostgreSQL when the lease expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guardian {
    /// The guardian is connected and has responded recently.
    pub alive: bool,
    /// The guardian's self-test showed that it can kill processes in time. Otherwise this member must not lead.
    pub fit: bool,
    /// The fencing time that this host needs, according to the self-test.
    #[serde(default)]
    pub fencing: Duration,
    /// The deadline at which the guardian has confirmed that it will kill all PostgreSQL processes;
    /// `None` if no deadline is set.
    pub armed: Option<Armed>,
    /// The random id of the guardian process, stored as `session` in the lease record.
    pub session: String,
    /// The highest epoch that the guardian knows, also from before a restart of the agent. It refuses lower epochs.
    #[serde(default)]
    pub epoch: Epoch,
    /// When the guardian confirmed an irrevocable order to kill PostgreSQL. Cleared when no process is left.
    #[serde(default)]
    pub killing_since: Option<MonoTime>,
}

/// A deadline for killing PostgreSQL that the guardian process has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Armed {
    /// Our epoch from `/record`; zero while the cluster uses Patroni's `/leader` key as the lock.
    pub epoch: Epoch,
    /// When the guardian kills PostgreSQL.
    pub deadline: MonoTime,
}

/// A job under way.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunningJob {
    /// The id of the job.
    pub id: JobId,
    /// The operation.
    pub job: Job,
    /// When the job started.
    pub started: MonoTime,
    /// The current phase: `pre_promote`, `stopping`, `promoting`, …
    pub phase: Phase,
    /// Cancelling was ordered.
    pub cancelled: bool,
    /// The final WAL position of a stopping primary, once its shutdown checkpoint is written. No process can write
    /// after that, but the archiver and WAL senders may run for a long time.
    #[serde(default)]
    pub ended: Option<(Timeline, Lsn)>,
}

impl RunningJob {
    /// Whether this is a reinitialization that has changed nothing yet.
    pub fn only_checks(&self) -> bool {
        self.phase == Phase::CheckingSource
    }

    /// Whether PostgreSQL was signalled to stop, and accepts no more clients.
    pub fn goes_down(&self) -> bool {
        matches!(self.job, Job::Stop { .. }) && (self.ended.is_some() || self.phase.is_stopping())
    }
}

/// A short operation. At most one of each kind runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Task {
    /// Take or hand over the lock.
    Lock,
    /// Writing our member key.
    Member,
    /// Writing `/status`.
    Status,
    /// Writing `/sync`.
    Sync,
    /// Writing `/failover`.
    Failover,
    /// Writing `/history`.
    History,
    /// Writing `/initialize`.
    Initialize,
    /// Writing `/config`.
    Config,
    /// Writing a list of members: `/failsafe` or `/joined`.
    Failsafe,
    /// Writing `/record` to make the leader renew its lease.
    Challenge,
    /// Recording a disconnection from the leader: on disk, then in `/fence/<me>`. Journals call it `Fence`.
    #[serde(rename = "Fence")]
    CutOff,
    /// Rewriting the PostgreSQL configuration and reloading.
    Configure,
    /// Creating, advancing and dropping slots.
    Slots,
    /// `CHECKPOINT`.
    Checkpoint,
    /// Asking the peers.
    Peers,
    /// Removing the marker file of an unfinished bootstrap.
    ClearMark,
    /// Querying the leader's system identifier and timeline history.
    Lineage,
    /// Asking the members not to take over while etcd is unreachable (`POST /failsafe`).
    AskFailsafe,
    /// Writing `/hold`, the list of paused poolers.
    ClientHold,
    /// Querying, pausing or resuming the poolers.
    Poolers,
    /// Loading our cached blocks on other members.
    Prewarm,
}

/// The result of a task, with its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// When the task ended.
    pub at: MonoTime,
    /// The result.
    pub result: TaskResult,
}

/// The result of a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TaskResult {
    /// A transaction.
    Txn(TxnOutcome),
    /// Other work that succeeded.
    Done,
    /// Other work that failed.
    Failed(String),
    /// The remote server refused the login: a wrong password, no entry in `pg_hba.conf`, or a certificate problem.
    Refused(String),
    /// The standby has stopped streaming at this position, and has recorded the disconnection on disk.
    #[serde(rename = "Promised")]
    CutOff(CutOffRecord),
    /// What the poolers responded.
    Poolers(super::PoolerReport),
    /// The result of a round of failsafe requests.
    Failsafe {
        /// Every member accepted.
        accepted: bool,
        /// When the first request was sent.
        sent_at: MonoTime,
    },
}

/// A heartbeat of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatSeen {
    /// When the heartbeat arrived.
    pub at: MonoTime,
    /// The interval until the next heartbeat.
    pub next: Duration,
    /// For how long its sender could still lead without another renewal.
    pub lease_left: Duration,
}

/// The system identifier and timeline history, read from the leader's PostgreSQL.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Lineage {
    /// The member that is queried.
    pub leader: MemberName,
    /// When the server was queried.
    pub at: MonoTime,
    /// Whether the server is out of recovery.
    pub is_primary: bool,
    /// The system identifier.
    pub system_id: SystemId,
    /// The leader's timeline and ancestors.
    pub history: TimelineHistory,
    /// Whether the server's WAL has the local data's last checkpoint.
    #[serde(default, skip_serializing_if = "OwnCheckpoint::is_not_compared")]
    pub own_checkpoint: OwnCheckpoint,
}

/// The result of looking for the local data's last checkpoint in the WAL of a leader on the same timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnCheckpoint {
    /// Only the timeline histories count. The checkpoint cannot be one of our own, or no attempt could compare it: either
    /// server has removed that WAL, the WAL is encrypted, or the leader does not let the agent read it.
    #[default]
    NotCompared,
    /// Unknown: a server or the local disk did not respond. Another attempt may succeed.
    Unknown,
    /// The leader has written the same record.
    Shared,
    /// The leader has no such record at this position.
    Lacking(Lsn),
}

impl OwnCheckpoint {
    fn is_not_compared(&self) -> bool {
        *self == Self::NotCompared
    }
}

/// A primary that cannot reach etcd and has asked this member not to take over (a failsafe grant).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailsafeCaller {
    /// The name of the leader.
    pub name: MemberName,
    /// When the request arrived.
    pub at: MonoTime,
    /// The address of its PostgreSQL.
    pub conn_url: String,
    /// The leader's REST URL.
    pub api_url: String,
    /// The leader's slots.
    pub slots: BTreeMap<String, u64>,
    /// For how long the granting member must not take over; `None` means `ttl`.
    #[serde(default)]
    #[serde(rename = "hold")]
    pub grant_length: Option<Duration>,
}

impl FailsafeCaller {
    /// When the failsafe grant expires.
    pub fn until(&self, ttl: Duration) -> MonoTime {
        self.at + self.grant_length.unwrap_or(ttl)
    }
}
