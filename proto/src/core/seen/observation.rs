//! What a member sees at one moment. Plain data: it can be recorded, sent, and decided upon again.
//!
//! Every fact says how old it is where that matters, and "unknown" is a value of its own, never the
//! same as "none" (S11).

use super::{Finished, Health, Job, LocalPostgres, OperatorRequests};
use crate::dcs::txn::TxnOutcome;
use crate::dcs::{ClusterView, FencePromise};
use crate::ids::{Epoch, JobId, LeaseId, MemberName, Revision, SystemId};
use crate::time::{MonoTime, WallTime};
use crate::wal::{Lsn, Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One member's picture of the world.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// Now, on this machine's boot clock.
    pub now: MonoTime,
    /// Now, for schedules and people.
    pub wall: WallTime,
    /// A random number, drawn anew for every observation.
    pub dice: u64,
    /// What etcd says.
    pub dcs: Dcs,
    /// What the local PostgreSQL looks like.
    pub postgres: LocalPostgres,
    /// Whether its disks and its postmaster work.
    #[serde(default)]
    pub health: Health,
    /// What the guardian says.
    pub guardian: Guardian,
    /// The long work under way.
    pub job: Option<RunningJob>,
    /// The last long work that ended, until the next one ends.
    pub finished: Option<Finished>,
    /// Short work under way: never ordered twice.
    pub in_flight: BTreeSet<Task>,
    /// How the last short work of each kind ended.
    pub outcomes: BTreeMap<Task, Outcome>,
    /// What the peers answered when they were last asked.
    pub peers: BTreeMap<MemberName, PeerAnswer>,
    /// The last heartbeat of each member that sends us some, until its connection ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub heartbeats: BTreeMap<MemberName, HeartbeatSeen>,
    /// The leader's lineage as it was last read from the leader itself.
    pub lineage: Option<Lineage>,
    /// What operators asked this member for.
    pub wishes: OperatorRequests,
    /// Who called `POST /failsafe` here.
    pub failsafe_caller: Option<FailsafeCaller>,
    /// A watchdog is required and cannot be used.
    pub watchdog_failed: bool,
    /// The data directory had no copy of a dynamic configuration when this agent started, so it began with `bootstrap.dcs`.
    #[serde(default)]
    pub no_stored_config: bool,
}

/// etcd.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Dcs {
    /// The records as last known; `None` before the first read and after the world changed.
    pub view: Option<ClusterView>,
    /// Whether `view` is complete up to now as far as we can tell: the watch is alive and has shown a
    /// sign of life lately. Without it the view is history, and "no leader" in it means nothing.
    pub confirmed: bool,
    /// When the view was last confirmed.
    pub confirmed_at: MonoTime,
    /// Our session lease.
    pub session: Option<Session>,
    /// Our record, when we hold one.
    pub held: Option<HeldRecord>,
    /// The record of whoever holds it, and since when it has stood still in our eyes.
    pub record_seen: Option<RecordSeen>,
    /// Since when we have watched without a gap. A newcomer waits `W` from here (S21).
    pub watching_since: Option<MonoTime>,
    /// A cluster of this name in etcd's v2 store.
    #[serde(default)]
    pub old_store: OldStore,
}

/// What etcd's v2 store holds of a cluster of this name. Patroni's section `etcd` keeps one there, where nobody who
/// uses v3 sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OldStore {
    /// Nothing, or nobody needs to look: the section is `etcd3`.
    #[default]
    Empty,
    /// It was not read yet, or cannot be.
    Unread,
    /// A cluster lives there, or did.
    Cluster {
        /// Who holds its leader key.
        leader: Option<MemberName>,
    },
}

/// The etcd lease of this process, for `/members/<me>` and `/leader`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Its id.
    pub id: LeaseId,
    /// The length that etcd granted, which may exceed the one asked for.
    pub ttl: Duration,
    /// When the last renewal that succeeded was sent.
    pub sent_at: MonoTime,
}

/// The record lease that we hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldRecord {
    /// Our tenure.
    pub epoch: Epoch,
    /// When the first attempt of the last committed renewal was sent.
    pub sent_at: MonoTime,
    /// Length of the lease that this renewal wrote.
    pub length: Duration,
    /// Revision of the record after it.
    pub modified: Revision,
    /// Counter of the last committed renewal.
    pub seq: u64,
}

/// A record standing still.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSeen {
    /// The revision that stands.
    pub modified: Revision,
    /// When we first received it.
    pub since: MonoTime,
}

/// The guardian.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guardian {
    /// The connection to it is up and it has answered lately.
    pub alive: bool,
    /// Its test of the fencing bound passed; without it this member may not lead.
    pub fit: bool,
    /// The deadline that it confirmed: no process of PostgreSQL survives it. `None` while disarmed.
    pub armed: Option<Armed>,
    /// Which life of the guardian this is: the `session` of a record.
    pub session: String,
    /// The highest epoch that it knows of, from us or from an agent before us: it takes no lower one.
    #[serde(default)]
    pub epoch: Epoch,
    /// When it confirmed an order to kill every process, until none is left. It cannot be taken back.
    #[serde(default)]
    pub killing_since: Option<MonoTime>,
}

/// A deadline that the guardian confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Armed {
    /// The tenure that it belongs to; zero under a compatible lease.
    pub epoch: Epoch,
    /// When it fences.
    pub deadline: MonoTime,
}

/// A job under way.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunningJob {
    /// Its id.
    pub id: JobId,
    /// What it does.
    pub job: Job,
    /// Since when.
    pub started: MonoTime,
    /// How far it is, in the job's own words: `pre_promote`, `stopping`, `promoting`, …
    pub phase: String,
    /// Cancelling was ordered.
    pub cancelled: bool,
    /// A stop of a primary has written its shutdown checkpoint, and this is where its WAL ends for
    /// good. PostgreSQL does so when no process is left that could write. What still runs archives and sends, for as
    /// long as that takes.
    #[serde(default)]
    pub ended: Option<(Timeline, Lsn)>,
}

impl RunningJob {
    /// Whether PostgreSQL was told to end: it takes no client any more.
    pub fn goes_down(&self) -> bool {
        matches!(self.job, Job::Stop { .. })
            && (self.ended.is_some() || self.phase.starts_with(STOPPING))
    }
}

/// How the phases of a stop begin from the signal on.
pub const STOPPING: &str = "stopping";

/// The phase of a stop in which the guardian kills the remaining processes.
pub const FENCING: &str = "fencing";

/// The phase of a job in which PostgreSQL starts.
pub const STARTING: &str = "starting";

/// How the phases of a promotion begin once PostgreSQL was told to leave recovery; what it waits for follows.
pub const PROMOTING: &str = "promoting";

/// Short work, at most one of a kind at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Task {
    /// Take or hand over the lock.
    Lock,
    /// Our member key.
    Member,
    /// `/status`.
    Status,
    /// `/sync`.
    Sync,
    /// `/failover`.
    Failover,
    /// `/history`.
    History,
    /// `/initialize`.
    Initialize,
    /// `/config`.
    Config,
    /// `/failsafe`.
    Failsafe,
    /// `/record`, to challenge its owner.
    Challenge,
    /// `/fence/<me>`, and the promise on disk before it. Journals call it `Fence`.
    #[serde(rename = "Fence")]
    Promise,
    /// Rewriting the PostgreSQL configuration and reloading.
    Configure,
    /// Creating, advancing and dropping slots.
    Slots,
    /// `CHECKPOINT`.
    Checkpoint,
    /// Asking the peers.
    Peers,
    /// Taking the mark of a bootstrap away.
    ClearMark,
    /// Asking the leader for its lineage.
    Lineage,
    /// Asking the members whether we may go on without etcd.
    AskFailsafe,
    /// `/hold`.
    ClientHold,
    /// Surveying, pausing or resuming the poolers.
    Poolers,
}

/// How short work ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// When.
    pub at: MonoTime,
    /// How.
    pub result: TaskResult,
}

/// How short work ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TaskResult {
    /// A transaction.
    Txn(TxnOutcome),
    /// Other work that succeeded.
    Done,
    /// Other work that failed.
    Failed(String),
    /// Another server is there and does not let us in: a password, a missing line in `pg_hba.conf`, a certificate.
    Refused(String),
    /// The promise is on disk, the stream is cut, and this is what it cut off.
    Promised(FencePromise),
    /// What the poolers responded.
    Poolers(super::PoolerReport),
    /// All members agreed, or not.
    Failsafe {
        /// Every one accepted.
        accepted: bool,
        /// When the first request was sent.
        sent_at: MonoTime,
    },
}

/// A heartbeat of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatSeen {
    /// When it came.
    pub at: MonoTime,
    /// After this long the next one is due.
    pub next: Duration,
    /// For how long its sender could still lead without another renewal.
    pub lease_left: Duration,
}

/// What a peer answered to `GET <api_url>`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PeerAnswer {
    /// When the question was sent.
    pub asked_at: MonoTime,
    /// The answer; `None` when there was none in time.
    pub status: Option<PeerStatus>,
    /// Without an answer: what became of the connection.
    #[serde(default)]
    pub host: Host,
}

/// What a connection to the REST port shows of a member that does not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Host {
    /// Nothing: the machine or the network may be down, or may have stalled.
    #[default]
    Silent,
    /// The machine runs and refuses the connection, so the agent is dead.
    Refuses,
    /// The kernel accepts the connection, so the agent exists and is slow or frozen.
    Accepts,
}

/// The part of a peer's answer that an election reads. No `xlog` in the answer
/// means no [`PeerStatus`]: the peer counts as unreachable.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// It runs as a primary.
    pub is_primary: bool,
    /// Its position.
    pub position: Lsn,
    /// It holds more WAL than `position` says, `SqlSample::lower_bound`. Patroni does not tell.
    #[serde(default)]
    pub lower_bound: bool,
    /// Its timeline.
    pub timeline: Option<Timeline>,
    /// Its tags.
    pub tags: Map<String, Value>,
    /// Its watchdog is required and unusable.
    pub watchdog_failed: bool,
    /// It receives WAL from its primary right now.
    pub streaming: bool,
    /// For how long it may still lead if its lease is not renewed. Only leaders of our kind tell.
    #[serde(default)]
    pub lease_left: Option<Duration>,
    /// The agent answered, but its PostgreSQL did not: it cannot vote, but the node is not dead.
    pub agent_only: bool,
    /// How old the position was when it was told. Patroni looks when it is asked: zero.
    #[serde(default)]
    pub age: Duration,
    /// The highest epoch that it knows of. A Patroni knows of none: zero.
    #[serde(default)]
    pub epoch: Epoch,
}

impl PeerAnswer {
    /// Whether the answer tells of a moment after this one: a position from before the lock was free may
    /// lack what the old primary acknowledged last (S3).
    pub fn tells_since(&self, since: MonoTime) -> bool {
        let age = self.status.as_ref().map_or(Duration::ZERO, |s| s.age);
        self.asked_at >= since + age
    }
}

/// Where the leader stands in the tree of timelines, asked of itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Lineage {
    /// Who was asked.
    pub leader: MemberName,
    /// When.
    pub at: MonoTime,
    /// Out of recovery.
    pub is_primary: bool,
    /// Its identifier.
    pub system_id: SystemId,
    /// Its timeline and ancestors.
    pub history: TimelineHistory,
}

/// A primary that lost etcd and asked this member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailsafeCaller {
    /// Who.
    pub name: MemberName,
    /// When the question arrived.
    pub at: MonoTime,
    /// Its addresses and slots.
    pub conn_url: String,
    /// Its REST URL.
    pub api_url: String,
    /// Its slots.
    pub slots: BTreeMap<String, u64>,
    /// For how long nobody else may lead; `None`: for `ttl`.
    #[serde(default)]
    pub hold: Option<Duration>,
}

impl FailsafeCaller {
    /// When the promise to it is over.
    pub fn until(&self, ttl: Duration) -> MonoTime {
        self.at + self.hold.unwrap_or(ttl)
    }
}
