//! What a member sees of its own PostgreSQL: data directory, processes, answers, control file, configuration.

use super::Upstream;
use crate::ids::{Epoch, SystemId};
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataDir {
    /// Not looked at yet.
    #[default]
    Unknown,
    /// Missing, or without a cluster in it.
    Empty,
    /// There, but it cannot be read; the text says why.
    Unreadable(String),
    /// Left behind by work that did not end (a rewind, a clone): never to be started (S18).
    Unfinished(String),
    /// A cluster.
    Initialised,
}

impl DataDir {
    /// What is there was begun by a bootstrap or a copy of ours that did not end: nothing in it is not
    /// elsewhere. A rewind that did not end may have left the last copy, and so may a lost control file.
    pub fn abandoned(&self) -> bool {
        matches!(self, Self::Unfinished(what) if what != NO_CONTROL_FILE && !what.starts_with(CHANGED_MARK))
            && !self.half_rewound()
    }

    /// A rewind did not end.
    pub fn half_rewound(&self) -> bool {
        matches!(self, Self::Unfinished(what) if what.starts_with(REWIND_MARK))
    }

    /// What is there was made by a bootstrap of this member, and never was in etcd.
    pub fn never_presented(&self) -> bool {
        matches!(self, Self::Unfinished(what) if what.starts_with(BOOTSTRAP_MARK))
    }
}

/// The text of [`DataDir::Unreadable`] when nothing was refused, but no answer came in time.
pub const DISK_SILENT: &str = "the disk does not answer";

/// The beginning of the text of [`DataDir::Unfinished`] that a rewind leaves.
pub const REWIND_MARK: &str = "rewind";

/// The text of [`DataDir::Unfinished`] for parts of a cluster that carry no mark: whoever left them so was not us.
pub const NO_CONTROL_FILE: &str = "no global/pg_control";

/// The beginning of the text for data that has changed since the agent last watched an operator's script fill it. It may
/// be incomplete, or an operator may have restored it.
pub const CHANGED_MARK: &str = "changed after an interrupted";

/// The beginning of the text for a bootstrap, until its cluster is presented.
pub const BOOTSTRAP_MARK: &str = "bootstrap";

/// The postmaster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Process {
    /// Not looked at yet.
    #[default]
    Unknown,
    /// None, and no descendant of one is left.
    Gone,
    /// The postmaster is gone, but some of its children are not: they can still commit.
    Orphans,
    /// Alive.
    Alive {
        /// Its process id.
        pid: i32,
    },
}

/// What a session to the local PostgreSQL says. Three verdicts, not one: the process lives
/// ([`Process`]), it accepts connections, it answers queries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Sql {
    /// Nobody asked, since no process lives.
    #[default]
    None,
    /// The port refuses.
    Refused,
    /// It accepts a connection and says that it is starting up or shutting down.
    Rejecting,
    /// It accepted, but did not answer in time or has no connection left. Counts as alive.
    Silent,
    /// It answered.
    Sample(Box<SqlSample>),
}

/// One answer of the monitoring query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SqlSample {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// Primary: current. Standby: of the receiver, else of the last checkpoint or `IDENTIFY_SYSTEM`.
    pub timeline: Option<Timeline>,
    /// Primary: flushed.
    pub flush_lsn: Lsn,
    /// Standby: received (written or flushed, the larger).
    pub receive_lsn: Lsn,
    /// Standby: replayed.
    pub replay_lsn: Lsn,
    /// Standby: replay has not reached the end of the WAL on the server's own disk since it was started. It holds more
    /// than both positions say, and no WAL receiver runs before.
    #[serde(default)]
    pub lower_bound: bool,
    /// Standby: replay is paused.
    pub replay_paused: bool,
    /// Standby: time of the last replayed transaction, as text with a blank and an offset.
    pub replayed_timestamp: Option<String>,
    /// Standby: a WAL receiver is streaming.
    pub receiver: Option<Receiver>,
    /// Standby: so long a WAL receiver has been waiting for the first answer of its source.
    #[serde(default)]
    pub connecting: Option<Duration>,
    /// Standby: a `restore_command` is set.
    pub has_restore_command: bool,
    /// `pg_postmaster_start_time()` as text.
    pub postmaster_start_time: String,
    /// For example 150018.
    pub server_version: u32,
    /// `synchronous_standby_names` as a fresh session sees it.
    pub synchronous_standby_names: String,
    /// `synchronous_commit`.
    pub synchronous_commit: String,
    /// `pg_stat_replication`.
    pub wal_senders: Vec<WalSender>,
    /// `pg_replication_slots`.
    pub slots: Vec<SlotRow>,
    /// `recovery_target_timeline`, where it is a number: the server does not follow anybody to a newer timeline.
    #[serde(default)]
    pub target_timeline: Option<Timeline>,
    /// Settings that wait for a restart: name, old and new value in human units.
    pub pending_restart: BTreeMap<String, (String, String)>,
}

/// `pg_stat_wal_receiver`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiver {
    /// `streaming` and others.
    pub status: String,
    /// Where it connects to: host and port.
    pub sender: Option<(String, u16)>,
    /// The slot that it uses.
    pub slot: Option<String>,
    /// Timeline that it receives.
    pub timeline: Option<Timeline>,
    /// The leader's end of WAL as last reported to it.
    pub latest_end_lsn: Lsn,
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
    /// `streaming`, `catchup`, …
    pub state: String,
    /// `sync`, `quorum`, `potential`, `async`.
    pub sync_state: String,
    /// `sync_priority`.
    pub sync_priority: i32,
    /// Written by the standby.
    pub write_lsn: Lsn,
    /// Flushed by the standby.
    pub flush_lsn: Lsn,
    /// Replayed by the standby.
    pub replay_lsn: Lsn,
}

/// A row of `pg_replication_slots`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRow {
    /// Its name.
    pub name: String,
    /// `physical` or `logical`.
    pub logical: bool,
    /// Database of a logical slot.
    pub database: Option<String>,
    /// Plugin of a logical slot.
    pub plugin: Option<String>,
    /// Somebody uses it.
    pub active: bool,
    /// It holds back vacuum.
    pub has_xmin: bool,
    /// `restart_lsn`.
    pub restart_lsn: Lsn,
    /// `confirmed_flush_lsn` of a logical slot.
    pub confirmed_flush_lsn: Lsn,
    /// `wal_status` is `lost`, or the slot was invalidated.
    pub lost: bool,
    /// A failover slot of PostgreSQL 17 and later.
    pub failover: bool,
    /// Kept up by PostgreSQL's own slot synchronisation.
    pub synced: bool,
    /// It ends with its session.
    #[serde(default)]
    pub temporary: bool,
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
    /// `pg_waldump`; `None` when that did not work.
    pub checkpoint_end: Option<Lsn>,
    /// `Minimum recovery ending location`.
    pub min_recovery_end: Lsn,
    /// `Min recovery ending loc's timeline`.
    pub min_recovery_timeline: Timeline,
    /// A standby has no WAL record beyond that location, as after a rewind. It is read from the WAL while the server is
    /// stopped or starting, and may be out of date in the second case.
    #[serde(default)]
    pub wal_ends_at_minimum: bool,
    /// `wal_log_hints setting` is on, or data pages have checksums: `pg_rewind` can work.
    pub rewindable: bool,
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

/// The local PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LocalPostgres {
    /// The data directory.
    pub data_dir: DataDir,
    /// The postmaster.
    pub process: Process,
    /// What it says.
    pub sql: Sql,
    /// When `sql` was taken.
    pub sql_at: MonoTime,
    /// The control file; kept current while PostgreSQL is down.
    pub control: Option<ControlData>,
    /// `standby.signal` or `recovery.signal` exists.
    pub signal_file: bool,
    /// Major version of the binaries, for example 15.
    pub major_version: u32,
    /// The configuration that is in force.
    pub conf: AppliedConf,
    /// `<timeline>.history` files that exist locally: the newest one, parsed, and its time as ISO text.
    pub history: Option<(TimelineHistory, String)>,
    /// What a promise on disk says: follow no epoch at or below this one (S19).
    pub promised: Option<Epoch>,
    /// The epoch of the newest WAL that was received, kept on disk.
    pub wal_epoch: Epoch,
    /// The tenure in which this data was written by its primary last, kept on disk.
    #[serde(default)]
    pub led: Option<Led>,
    /// What was promised to a primary without etcd, kept on disk.
    #[serde(default)]
    pub time_promised: TimePromised,
    /// A job has found commits that the leader lacks, and the owner has yet to allow that they are discarded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_approval: bool,
}

/// Checks of a running PostgreSQL that its monitoring query cannot make. All `None`: nothing is wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Since when a small write to its disks has been hanging or failing.
    pub cannot_write_since: Option<MonoTime>,
    /// Since when a connection has been waiting for the postmaster.
    pub no_session_since: Option<MonoTime>,
    /// Since when one of its disks has had no room for a WAL segment.
    pub full_since: Option<MonoTime>,
    /// Since when one of its disks has been nearly full.
    pub nearly_full_since: Option<MonoTime>,
}

/// What the disk knows of time that was promised to a primary without etcd (S20).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimePromised {
    /// Nothing was ever kept, or it was promised before this machine was started: nobody can tell how long ago.
    #[default]
    Unknown,
    /// None stands.
    Nothing,
    /// At this moment, last.
    At(MonoTime),
}

/// A tenure that a server has led in. An epoch of a native cluster has one leader (S4), so where etcd has forgotten
/// who it was, this tells the last primary from a standby that somebody promoted by hand (S23).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Led {
    /// Which one.
    pub epoch: Epoch,
    /// By record. Under `/leader` alone others may have led in the same epoch since.
    pub native: bool,
}

/// What the driver last wrote and PostgreSQL loaded.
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
}
