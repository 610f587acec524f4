//! What a member sees of its own PostgreSQL: data directory, processes, answers, control file, configuration.
//!
//! Each input of an election, a fence, a rewind or a removal is *known*, a *safe bound*, or *unknown*. Its comment says
//! which it is when the measurement fails. No other value is ever put in the place of one that is unknown.

use super::{Leftover, LeftoverKind, SyncState, Upstream};
use crate::ids::{Epoch, SystemId};
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataDir {
    /// Not checked yet.
    #[default]
    Unknown,
    /// Missing, or without a cluster in it.
    Empty,
    /// The directory exists but cannot be read; the text says why.
    Unreadable(String),
    /// Left by an interrupted operation, such as a rewind or clone. PostgreSQL must never be
    /// started on it (guarantee S18).
    Unfinished(Leftover),
    /// The directory holds a complete database cluster.
    Initialised,
}

impl DataDir {
    fn leftover(&self) -> Option<LeftoverKind> {
        match self {
            Self::Unfinished(what) => Some(what.kind()),
            _ => None,
        }
    }

    /// Whether the directory is left from this member's interrupted bootstrap or clone, which is repeated without a
    /// `remove_data_directory_*` setting.
    pub fn abandoned(&self) -> bool {
        self.leftover().is_some_and(|kind| match kind {
            LeftoverKind::Bootstrap | LeftoverKind::Overwrite | LeftoverKind::Partial => true,
            LeftoverKind::Rewind
            | LeftoverKind::Changed
            | LeftoverKind::NoControlFile
            | LeftoverKind::Replaced
            | LeftoverKind::Recovery => false,
        })
    }

    /// Whether the directory may hold data that no other member has, so that it is removed or overwritten only while
    /// another primary is running (guarantee S7).
    pub fn may_be_last_copy(&self) -> bool {
        match self {
            Self::Empty => false,
            Self::Unfinished(what) => !self.abandoned() || what.kind() == LeftoverKind::Overwrite,
            Self::Unknown | Self::Unreadable(_) | Self::Initialised => true,
        }
    }

    /// Whether the directory was mounted or moved over one that was in use.
    pub fn replaced(&self) -> bool {
        self.leftover() == Some(LeftoverKind::Replaced)
    }

    /// Whether a rewind was interrupted.
    pub fn half_rewound(&self) -> bool {
        self.leftover() == Some(LeftoverKind::Rewind)
    }

    /// Whether this member bootstrapped the directory and never published it in etcd.
    pub fn never_presented(&self) -> bool {
        self.leftover() == Some(LeftoverKind::Bootstrap)
    }
}

/// The text of [`DataDir::Unreadable`] when reading the directory has timed out.
pub const DISK_SILENT: &str = "the disk does not answer";

/// The postmaster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Process {
    /// Not checked yet, or the disk does not respond. Nothing is started, released or removed.
    #[default]
    Unknown,
    /// Neither a postmaster nor any of its child processes is running.
    Gone,
    /// The postmaster is gone, but some of its children are not: they can still commit.
    Orphans,
    /// Alive.
    Alive {
        /// The postmaster's process id.
        pid: i32,
    },
}

/// The result of querying the local PostgreSQL. Three things are distinguished: whether it runs ([`Process`]), accepts
/// connections, and responds to queries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Sql {
    /// No query was sent, because PostgreSQL is not running.
    #[default]
    None,
    /// The connection was refused.
    Refused,
    /// The server accepts a connection and says that it is starting up or shutting down.
    Rejecting,
    /// The server accepted the connection, but did not answer in time or has no connection left. Or a part of the
    /// sample could not be measured. Unknown: the server may accept writes, and has neither a position nor a vote.
    Silent,
    /// The monitoring query succeeded, or the disk shows the state of a [closed](SqlSample::closed) standby.
    Sample(Box<SqlSample>),
}

/// One answer of the monitoring query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SqlSample {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// The current timeline. On a standby it comes from the WAL receiver, else from the files in `pg_wal`. Known: if
    /// they cannot be read, there is no sample.
    pub timeline: Option<Timeline>,
    /// On a primary, the flushed WAL position.
    pub flush_lsn: Lsn,
    /// On a standby, the received WAL position: written or flushed, whichever is larger.
    pub receive_lsn: Lsn,
    /// On a standby, the replayed WAL position.
    pub replay_lsn: Lsn,
    /// The standby is still replaying its local WAL after a start, so `receive_lsn` and `replay_lsn` are only lower
    /// bounds. No WAL receiver runs yet. Also set while the end cannot be proved; a lower bound gives no vote.
    #[serde(default)]
    pub lower_bound: bool,
    /// The standby is consistent and waits for WAL, but accepts no connection. The sample was then read from the disk
    /// and the process list: `replay_lsn` is the end of its WAL, and slots and WAL senders are unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closed: bool,
    /// The standby is `closed` because it rejects the agent's login. It votes, but cannot be promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub locked_out: bool,
    /// Standby: replay is paused.
    pub replay_paused: bool,
    /// Standby: time of the last replayed transaction, as text with a blank and an offset.
    pub replayed_timestamp: Option<String>,
    /// Standby: a WAL receiver is streaming.
    pub receiver: Option<Receiver>,
    /// Standby: how long a WAL receiver has been waiting for the first answer of its source.
    #[serde(default)]
    pub connecting: Option<Duration>,
    /// Standby: a `restore_command` is set.
    pub has_restore_command: bool,
    /// `pg_postmaster_start_time()` as text.
    pub postmaster_start_time: String,
    /// The checkpointer's pid. It changes when the postmaster recovers from the crash of a backend.
    #[serde(default)]
    pub checkpointer: Option<i32>,
    /// For example 150018.
    pub server_version: u32,
    /// `synchronous_standby_names` as a fresh session sees it.
    pub synchronous_standby_names: String,
    /// Whether commits are known to wait for those standbys. The WAL positions were read after the proof.
    #[serde(default)]
    pub commit_wait: CommitWait,
    /// `synchronous_commit`.
    pub synchronous_commit: String,
    /// `pg_stat_replication`.
    pub wal_senders: Vec<WalSender>,
    /// `pg_replication_slots`.
    pub slots: Vec<SlotRow>,
    /// `recovery_target_timeline`, if it is a number. The server then does not follow its upstream
    /// to a newer timeline.
    #[serde(default)]
    pub target_timeline: Option<Timeline>,
    /// Settings that wait for a restart: name, old and new value in human units.
    pub pending_restart: BTreeMap<String, (String, String)>,
}

/// Whether the checkpointer has loaded a nonempty `synchronous_standby_names`. No commit waits before that, whatever
/// `pg_stat_replication` shows, and a busy checkpointer does not reload until its checkpoint ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommitWait {
    /// Commits wait, or will wait after a promotion.
    #[default]
    Proved,
    /// The setting is or was empty, and there has been no proof since.
    Pending,
    /// The setting was emptied, but the checkpointer is not known to have loaded it, so commits may still wait.
    Lingering,
    /// The agent has found the server running with a nonempty setting, and has no proof yet.
    Unknown,
}

crate::words::open_words! {
    /// `status` in `pg_stat_wal_receiver`, as far as rules read it. Any other status counts as unknown.
    ReceiverStatus {
        /// It receives WAL.
        Streaming = "streaming",
        /// It has reached the end of a timeline, and waits for orders.
        Waiting = "waiting",
    }
}

/// `pg_stat_wal_receiver`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiver {
    /// What the receiver does.
    pub status: ReceiverStatus,
    /// The host and port of the upstream server.
    pub sender: Option<(String, u16)>,
    /// The slot that it uses.
    pub slot: Option<String>,
    /// Timeline that it receives.
    pub timeline: Option<Timeline>,
    /// The leader's end of WAL as last reported to it.
    pub latest_end_lsn: Lsn,
}

impl Receiver {
    /// Whether it receives WAL.
    pub fn streams(&self) -> bool {
        self.status == ReceiverStatus::Streaming
    }
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalSender {
    /// Process id.
    pub pid: i32,
    /// User.
    pub usename: Option<String>,
    /// The standby's name.
    pub application_name: String,
    /// `client_addr`.
    pub client_addr: Option<String>,
    /// What the sender does.
    pub state: SenderState,
    /// Whether commits wait for the standby.
    pub sync_state: SyncState,
    /// `sync_priority`.
    pub sync_priority: i32,
    /// Written by the standby.
    pub write_lsn: Lsn,
    /// Flushed by the standby.
    pub flush_lsn: Lsn,
    /// Replayed by the standby.
    pub replay_lsn: Lsn,
    /// The process is not sleeping in its main loop, so it may be releasing commits by outdated settings.
    #[serde(default)]
    pub busy: bool,
    /// The standby reports more WAL than this primary has flushed, so that WAL is not this server's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ahead: bool,
    /// The slot that the sender holds; empty if it holds none. Unknown if `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<String>,
    /// The member's name that the client uses, if the sender does not count as that member's. `application_name` then
    /// matches no member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<String>,
}

impl WalSender {
    /// Whether its standby has caught up, and streams.
    pub fn streams(&self) -> bool {
        self.state == SenderState::Streaming
    }

    /// The name that the client has given itself.
    pub fn own_name(&self) -> &str {
        self.claims.as_deref().unwrap_or(&self.application_name)
    }

    /// Where the client connects from.
    pub fn address(&self) -> &str {
        self.client_addr.as_deref().unwrap_or("this machine")
    }
}

crate::words::open_words! {
    /// `state` in `pg_stat_replication`.
    SenderState {
        /// It has not begun to send.
        Startup = "startup",
        /// Its standby is catching up.
        Catchup = "catchup",
        /// Its standby has caught up.
        Streaming = "streaming",
        /// It sends a base backup.
        Backup = "backup",
        /// It is stopping.
        Stopping = "stopping",
    }
}

/// A row of `pg_replication_slots`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRow {
    /// The slot's name.
    pub name: String,
    /// Whether the slot is logical rather than physical.
    pub logical: bool,
    /// Database of a logical slot.
    pub database: Option<String>,
    /// Plugin of a logical slot.
    pub plugin: Option<String>,
    /// The slot is in use.
    pub active: bool,
    /// The slot holds back vacuum.
    pub has_xmin: bool,
    /// `restart_lsn`.
    pub restart_lsn: Lsn,
    /// `confirmed_flush_lsn` of a logical slot.
    pub confirmed_flush_lsn: Lsn,
    /// `wal_status` is `lost`, or the slot was invalidated.
    pub lost: bool,
    /// A failover slot of PostgreSQL 17 and later.
    pub failover: bool,
    /// Maintained by PostgreSQL's own slot synchronisation.
    pub synced: bool,
    /// The slot is dropped when its session ends.
    #[serde(default)]
    pub temporary: bool,
    /// The position at which the connected consumer of a logical slot has asked to start. `None` if it has named none,
    /// or that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_lsn: Option<Lsn>,
}

/// `pg_controldata`, as far as rules read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlData {
    /// `Database system identifier`.
    pub system_id: SystemId,
    /// `Database cluster state`.
    pub state: ControlState,
    /// `Latest checkpoint's TimeLineID`.
    pub timeline: Timeline,
    /// `Latest checkpoint location`.
    pub checkpoint: Lsn,
    /// `Latest checkpoint's REDO location`.
    pub redo: Lsn,
    /// End of the latest checkpoint record, which for a clean shutdown is the end of WAL. Read with
    /// `pg_waldump`; `None` when that did not work. Unknown: no final position is published, and the server is compared
    /// with the leader after its start.
    pub checkpoint_end: Option<Lsn>,
    /// `Minimum recovery ending location`.
    pub min_recovery_end: Lsn,
    /// `Min recovery ending loc's timeline`.
    pub min_recovery_timeline: Timeline,
    /// Whether a standby's WAL ends at the minimum recovery point, as after a rewind. It is read from the WAL while the
    /// server is stopped or starting; during a start it may be outdated. Safe bound: `false` if the WAL cannot be read, so
    /// that the server starts without an upstream.
    #[serde(default)]
    pub wal_ends_at_minimum: bool,
    /// An upper bound for the end of the WAL in `pg_wal`. It is read for a stopped primary, and for a base backup that is
    /// stopped or starting. `None` otherwise, or if the WAL cannot be read. Unknown: the server is not started as a
    /// primary, but recovers and is promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_ends_by: Option<Lsn>,
    /// The directory is a base backup whose recovery has not reached the end of the backup yet. Safe bound: `false` if
    /// that cannot be read, so that the server starts without an upstream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_backup: bool,
    /// `wal_log_hints setting` is on, or data pages have checksums: `pg_rewind` can work.
    pub rewindable: bool,
}

impl ControlData {
    /// The newest timeline that the file shows. Until the first checkpoint after a switch, only the minimum recovery
    /// point has it.
    pub fn last_timeline(&self) -> Timeline {
        self.timeline.max(self.min_recovery_timeline)
    }
}

/// `Database cluster state` of `pg_controldata`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlState {
    /// Something else.
    #[default]
    Unknown,
    /// `starting up`.
    StartingUp,
    /// `shut down`.
    ShutDown,
    /// `shut down in recovery`.
    ShutDownInRecovery,
    /// `shutting down`.
    ShuttingDown,
    /// `in crash recovery`.
    InCrashRecovery,
    /// `in archive recovery`.
    InArchiveRecovery,
    /// `in production`.
    InProduction,
}

impl ControlState {
    /// Whether the server runs as a primary, or did so last.
    pub fn is_of_a_primary(self) -> bool {
        matches!(
            self,
            Self::InProduction | Self::InCrashRecovery | Self::ShuttingDown | Self::ShutDown
        )
    }
}

/// The local PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LocalPostgres {
    /// The data directory.
    pub data_dir: DataDir,
    /// The postmaster.
    pub process: Process,
    /// The result of the last monitoring query.
    pub sql: Sql,
    /// When `sql` was taken; zero before the first check.
    pub sql_at: MonoTime,
    /// The control file; kept current while PostgreSQL is down. Unknown if `None`: the server is started only in
    /// recovery, and is not rewound. While it runs, the file may be outdated, which makes its positions lower bounds.
    pub control: Option<ControlData>,
    /// `standby.signal` or `recovery.signal` exists.
    pub signal_file: bool,
    /// Major version of the binaries, for example 15.
    pub major_version: u32,
    /// The configuration that is in force; `None` until this agent has started or reloaded PostgreSQL.
    pub conf: Option<AppliedConf>,
    /// `<timeline>.history` files that exist locally: the newest one, parsed, and its time as ISO text.
    pub history: Option<(TimelineHistory, String)>,
    /// `history` could not be read. Unknown: the server is neither connected to a new leader nor found to have diverged
    /// by its history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub history_unknown: bool,
    /// Stored on disk: this standby must not stream from the leader of this or an earlier epoch
    /// (guarantee S19). Safe bound: [`Epoch::UNKNOWN`], which forbids every leader, if the file cannot be read.
    #[serde(rename = "promised")]
    pub cut_off_epoch: Option<Epoch>,
    /// The epoch of the leader that wrote the newest received WAL, stored on disk. Safe bound: zero, which gives no
    /// vote in a quorum failover, if the file cannot be read.
    pub wal_epoch: Epoch,
    /// The last epoch in which this server was the primary, stored on disk. Safe bound: `None`, which proves no
    /// leadership, if the file cannot be read.
    #[serde(default)]
    pub led: Option<Led>,
    /// This member's last agreement not to take over (a failsafe grant), stored on disk.
    #[serde(default)]
    #[serde(rename = "time_promised")]
    pub stored_grant: StoredGrant,
    /// A job has found commits that the leader lacks, and the operator has yet to allow that they are discarded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_approval: bool,
    /// When `garden.auto_reinit` last removed the data.
    #[serde(default)]
    pub last_reinit: super::LastReinit,
    /// The agent has confirmed damaged pages in this data directory. Safe bound: false while a scan is running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// A checksum failure has been neither confirmed nor ruled out yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scans: bool,
    /// Whether a stopped primary may continue its timeline.
    #[serde(default, skip_serializing_if = "super::CleanStop::is_unknown")]
    pub clean_stop: super::CleanStop,
    /// A primary runs its crash recovery. Unlike [`Sql::Rejecting`], this excludes a shutdown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovers: bool,
    /// The guardian has refused to supervise this postmaster, so its deadline would not stop it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unguarded: bool,
    /// Transactions are read-only until the WAL has been advanced after a promotion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_advance: bool,
}

impl LocalPostgres {
    /// The upstream that this agent has configured. While `conf` is unknown, the server may still have an earlier one.
    pub fn upstream(&self) -> &Upstream {
        self.conf
            .as_ref()
            .map_or(&Upstream::None, |conf| &conf.upstream)
    }
}

/// Checks of a running PostgreSQL that its monitoring query cannot make. All `None`: nothing is wrong.
/// Safe bound: a check that cannot be made reports nothing, so it never causes a failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Since when a test write to PostgreSQL's disks has been hanging or failing.
    pub cannot_write_since: Option<MonoTime>,
    /// Since when a connection has been waiting for the postmaster.
    pub no_session_since: Option<MonoTime>,
    /// Since when one of PostgreSQL's disks has had no room for a WAL segment.
    pub full_since: Option<MonoTime>,
    /// Since when one of PostgreSQL's disks has been nearly full.
    pub nearly_full_since: Option<MonoTime>,
}

/// This member's last agreement not to take over (a failsafe grant), as stored on disk (guarantee
/// S20).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredGrant {
    /// Nothing is stored, or the grant predates the last reboot, so its age is unknown.
    #[default]
    Unknown,
    /// No grant is in force.
    Nothing,
    /// The last grant was given at this time.
    At(MonoTime),
}

/// A period in which this server was the leader. While `/record` is the lock, each epoch has one
/// leader (guarantee S4). So after etcd has lost its data, this value distinguishes the last
/// primary from a manually promoted standby (guarantee S23).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Led {
    /// The epoch of that period.
    pub epoch: Epoch,
    /// Whether `/record` was the lock. With `/leader` as the lock, other members may have led in the same epoch since.
    pub native: bool,
}

/// The configuration that the agent last wrote and PostgreSQL has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedConf {
    /// [`crate::config::Settings::conf_generation`] of the last write.
    pub generation: u64,
    /// Where a standby streams from.
    pub upstream: Upstream,
    /// `synchronous_standby_names` that was written.
    pub sync_names: String,
    /// Written for a primary.
    pub as_primary: bool,
    /// Written without `restore_command`.
    #[serde(default)]
    pub archive_off: bool,
}

impl SqlSample {
    /// Whether the server's `synchronous_commit` lets commits return without a standby.
    pub fn commits_locally(&self) -> bool {
        matches!(self.synchronous_commit.as_str(), "off" | "local")
    }
}
