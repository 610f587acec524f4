//! Jobs: long, cancellable operations on the local PostgreSQL. One runs at a time, and the next observation has its
//! result.

use super::Phase;
use crate::ids::{Epoch, JobId, MemberName, SystemId};
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Where a standby streams from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upstream {
    /// No streaming. The standby recovers from the archive, if there is one.
    #[default]
    None,
    /// A member of this cluster.
    Member {
        /// The member's name.
        name: MemberName,
        /// The member's `conn_url`.
        conn_url: String,
    },
    /// A standby that has the last commits during an election, but cannot lead. It may have no slot for this member.
    Voter {
        /// The member's name.
        name: MemberName,
        /// The member's `conn_url`.
        conn_url: String,
    },
    /// The remote primary of a standby cluster.
    Remote {
        /// One or several hosts.
        host: Option<String>,
        /// The remote primary's port.
        port: Option<String>,
        /// The slot to use there.
        slot: Option<String>,
    },
}

impl Upstream {
    /// The upstream that may actually be configured. A recorded disconnection from the leader
    /// (`cut_off`) forbids streaming until it is withdrawn (guarantee S19).
    pub fn allowed(&self, standby: bool, cut_off: bool) -> Self {
        match standby && !cut_off {
            true => self.clone(),
            false => Self::None,
        }
    }

    /// Whether WAL can be streamed from this upstream. A remote source may be only an archive.
    pub fn streams(&self) -> bool {
        match self {
            Self::None
            | Self::Remote {
                host: None,
                port: None,
                ..
            } => false,
            Self::Member { .. } | Self::Voter { .. } | Self::Remote { .. } => true,
        }
    }
}

/// The shutdown mode (PostgreSQL documentation, "Shutting Down the Server").
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopMode {
    /// SIGTERM: waits for sessions.
    Smart,
    /// SIGINT: ends sessions, writes a shutdown checkpoint.
    Fast,
    /// SIGQUIT: no checkpoint; recovery at the next start.
    Immediate,
}

/// A long operation on the local PostgreSQL.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Job {
    /// `initdb` or a custom method, first start, roles, `post_bootstrap`. The new cluster is a primary at the end, and
    /// its directory still carries the marker file for unfinished work: it is not published yet, so a restarted agent
    /// that finds the marker bootstraps again.
    Bootstrap,
    /// Fill an empty data directory from a source (`None`: by a method that needs none), and start it
    /// as a standby that follows it.
    Clone {
        /// The server to clone.
        source: Option<Upstream>,
        /// The upstream to stream from afterwards.
        follow: Upstream,
        /// Use only `pg_basebackup`, no other replica method.
        basebackup_only: bool,
    },
    /// Clone over an existing data directory, which must have passed every check of guarantee S7.
    Reinitialize {
        /// The server to clone.
        source: Upstream,
        /// The upstream to stream from afterwards.
        follow: Upstream,
        /// Use only `pg_basebackup`, no other replica method.
        basebackup_only: bool,
        /// The id of the operator's request, if there is one.
        #[serde(rename = "wish")]
        request: Option<u64>,
        /// For `garden.auto_reinit`, the standbys of which one must prove to be a second copy. Otherwise empty.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        second_copies: Vec<Upstream>,
    },
    /// Start without signal files: crash recovery on the same timeline. The guardian process must
    /// already have a deadline for killing PostgreSQL.
    StartPrimary {
        /// The time limit for the start.
        timeout: Duration,
    },
    /// Start in recovery.
    StartStandby {
        /// The upstream from which the standby streams.
        follow: Upstream,
        /// After this time the job ends, but PostgreSQL continues to start.
        timeout: Duration,
    },
    /// Stop; ends when no process is left (guarantee S10).
    Stop {
        /// The shutdown mode.
        mode: StopMode,
        /// `CHECKPOINT` first, while clients are still served.
        checkpoint_first: bool,
        /// After this time: SIGQUIT, then every process is killed. `None`: no limit.
        timeout: Option<Duration>,
        /// The reason, which is part of the operation's name in the REST API.
        why: StopReason,
    },
    /// `pre_promote`, then promotion; ends when PostgreSQL is out of recovery.
    Promote {
        /// Our epoch from `/record`; zero while the cluster uses Patroni's `/leader` key as the lock.
        epoch: Epoch,
        /// The new timeline must be higher than this number, because all numbers up to it are taken
        /// ([`crate::core::judge::history::claim`]).
        above: Timeline,
        /// Before clients may write, the WAL must be advanced well past the fork and past this position, up to which the
        /// old leader is known to have written ([`crate::core::judge::slots::advance_past`]).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        advance_past: Option<Lsn>,
    },
    /// Stop fast and start again in the same role.
    Restart {
        /// The time limit for the start.
        timeout: Duration,
        /// The id of the operator's request, if there is one.
        #[serde(rename = "wish")]
        request: Option<u64>,
        /// The upstream from which the standby streams.
        follow: Upstream,
    },
    /// Change where a standby streams from: a reload where the version allows, else a restart.
    Follow {
        /// The upstream from which the standby streams.
        follow: Upstream,
    },
    /// Read logical slots from the leader, stop, write their files, and start again in recovery: PostgreSQL reads slots
    /// only when it starts. There is no restart if the leader has no usable slot.
    CopySlots {
        /// The names of the slots.
        slots: Vec<String>,
        /// The leader.
        leader: Upstream,
        /// The upstream to stream from afterwards.
        follow: Upstream,
        /// The time limit for the start.
        timeout: Duration,
    },
    /// Stop if needed, then `pg_rewind` from the leader.
    Rewind {
        /// The leader.
        source: Upstream,
    },
    /// Stop a cluster that we bootstrapped but never published, and move its directory aside as after a failed
    /// bootstrap.
    SetAside {
        /// The system identifier that the directory must have. With `None`, it must carry the bootstrap marker.
        system: Option<SystemId>,
    },
}

/// Why PostgreSQL is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopReason {
    /// A planned switchover.
    Switchover,
    /// A failover that an operator, or a stalled leader, has requested.
    ManualFailover,
    /// The lock is lost, or cannot be kept.
    LostLock,
    /// etcd is unreachable, and the leader's lease is about to expire.
    Offline,
    /// A start or a recovery took too long.
    TooSlow,
    /// The agent is shutting down.
    Shutdown,
    /// The data directory is gone under a running server.
    DataDirGone,
    /// The cluster became a standby cluster.
    DemoteCluster,
    /// A standby cannot finish its start without WAL from another source.
    OtherSource,
}

impl Job {
    /// The job's phase until it reports another.
    pub fn first_phase(&self) -> Phase {
        match self {
            Self::Reinitialize { .. } => Phase::CheckingSource,
            _ => "begun".into(),
        }
    }

    /// Whether the job only starts a stopped server.
    pub fn is_start(&self) -> bool {
        matches!(self, Self::StartPrimary { .. } | Self::StartStandby { .. })
    }

    /// Whether the job fills the data directory with other files.
    pub fn replaces_data(&self) -> bool {
        matches!(
            self,
            Self::Bootstrap
                | Self::Clone { .. }
                | Self::Reinitialize { .. }
                | Self::Rewind { .. }
                | Self::SetAside { .. }
        )
    }

    /// The name that REST shows before `already in progress`.
    pub fn label(&self) -> String {
        let named = |verb: &str, from: &Upstream| match from {
            Upstream::Member { name, .. } | Upstream::Voter { name, .. } => {
                format!("{verb} '{name}'")
            }
            Upstream::Remote { .. } => format!("{verb} remote member"),
            Upstream::None => verb.to_owned(),
        };
        match self {
            Self::Bootstrap => "bootstrap".into(),
            Self::Clone { source: None, .. } => "bootstrap (without leader)".into(),
            Self::Clone {
                source: Some(source),
                follow,
                ..
            } if source == follow => named("bootstrap from leader", source),
            Self::Clone {
                source: Some(source),
                ..
            } => named("bootstrap from replica", source),
            Self::Reinitialize { .. } => "reinitialize".into(),
            Self::StartPrimary { .. } => "starting primary after failure".into(),
            Self::StartStandby { .. } => "restarting after failure".into(),
            Self::Stop { why, .. } => match why {
                StopReason::Switchover => "switchover: demote".into(),
                StopReason::ManualFailover => "failover: demote".into(),
                StopReason::DemoteCluster => "demoting to a standby cluster".into(),
                StopReason::OtherSource => "stopping to change primary_conninfo".into(),
                StopReason::LostLock
                | StopReason::Offline
                | StopReason::TooSlow
                | StopReason::Shutdown
                | StopReason::DataDirGone => "demote".into(),
            },
            Self::Promote { .. } => "promote".into(),
            Self::Restart { .. } => "restart".into(),
            Self::Follow { .. } => "changing primary_conninfo and restarting".into(),
            Self::CopySlots { .. } => "copy_logical_slots".into(),
            Self::Rewind { source } => match source {
                Upstream::Member { name, .. } => format!("running pg_rewind from {name}"),
                _ => "running pg_rewind".into(),
            },
            Self::SetAside { .. } => "setting a bootstrap aside".into(),
        }
    }
}

/// A job that ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Finished {
    /// The id of the job.
    pub id: JobId,
    /// The operation.
    pub job: Job,
    /// When it ended.
    pub at: MonoTime,
    /// The result.
    pub end: JobEnd,
}

/// How a job ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobEnd {
    /// The job succeeded.
    Done,
    /// PostgreSQL has stopped. After a clean shutdown, the end of WAL is known.
    Stopped {
        /// End of the shutdown checkpoint and its timeline.
        shutdown: Option<(Timeline, Lsn)>,
    },
    /// PostgreSQL is running, but does not accept connections yet.
    StillStarting,
    /// The job was cancelled, or needs an operator's approval. A cancelled clone may be incomplete.
    Cancelled,
    /// The job failed.
    Failed(Failure),
}

/// Why a job failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Failure {
    /// The `pre_promote` script failed.
    PrePromote(String),
    /// The source could not be reached or was no primary; nothing was changed.
    SourceUnavailable(String),
    /// A rewind began but did not complete, so PostgreSQL must not be started on this data
    /// directory (guarantee S18).
    HalfDone(String),
    /// The data directory cannot be used as it is, and only a person can change that.
    Place(String),
    /// Everything else.
    Other(String),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::PrePromote(why) => write!(f, "pre_promote: {why}"),
            Self::SourceUnavailable(why) => write!(f, "the source is not available: {why}"),
            Self::HalfDone(why) => write!(f, "left half done: {why}"),
            Self::Place(why) | Self::Other(why) => f.write_str(why),
        }
    }
}
