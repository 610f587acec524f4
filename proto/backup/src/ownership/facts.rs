//! What a member knows during one round, and what it can be told to do.

use super::{Dropped, Note, OwnerRecord, Primary};
use crate::Access;
use crate::catalog::{ArchivedTimeline, Catalog};
use proto::archive::WalFile;
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::Timeline;
use std::collections::BTreeMap;

/// Why a member runs a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// The primary makes its cluster the writer, unless another one is.
    Lead,
    /// The primary replaces that cluster, or starts again in a repository that has lost its content.
    TakeOver,
    /// Any other member stores the cluster's claim, and checks that it sees the leader's repository.
    Follow,
}

/// The member's settings at the beginning of the round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The name of the cluster.
    pub scope: String,
    /// All that the operator changes to move to another repository.
    pub place: String,
    /// The repository is set in the member's own file.
    pub is_local: bool,
    /// The cluster replicates another one.
    pub is_standby_cluster: bool,
}

/// What the member has on its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// Its note.
    pub note: Option<Note>,
    /// Whether the data directory has a database.
    pub has_data: bool,
}

/// One reading of etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The text of `/backup_token`.
    pub claim: Option<String>,
    /// `/initialize`.
    pub system: Option<SystemId>,
    /// The leader's timeline, if the leader is a primary.
    pub timeline: Option<Timeline>,
    /// This member is the leader.
    pub leads: bool,
}

/// All that a round has found out. Each [`Read`] adds to the field that it names, and nothing is ever replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// Why the round runs.
    pub task: Task,
    /// The member's settings.
    pub settings: Settings,
    /// A random text, in case the cluster needs a token.
    pub new_token: String,
    /// A random text, in case the repository needs an `id`.
    pub new_id: String,
    /// How many [`Change`]s have succeeded.
    pub changes: usize,
    /// From [`Read::Disk`].
    pub disk: Option<Disk>,
    /// From [`Read::Keys`].
    pub keys: Option<Keys>,
    /// From [`Read::Clock`].
    pub now: Option<WallTime>,
    /// From each [`Read::Primary`].
    pub primaries: Vec<Primary>,
    /// From [`Read::Catalog`].
    pub catalog: Option<Catalog>,
    /// From each [`Read::Record`]: the record, if there is one, and the directory of the archive that has it.
    pub records: Vec<Option<(OwnerRecord, String)>>,
    /// From [`Read::Archive`].
    pub archive: Option<Vec<ArchivedTimeline>>,
    /// From [`Read::Dropped`].
    pub dropped: Option<Option<Dropped>>,
    /// From [`Read::HistoryTimes`].
    pub history_times: Option<BTreeMap<Timeline, WallTime>>,
    /// From [`Read::Comparison`]: `true` if the files are equal, `false` if `pg_wal` has none, or pgBackRest's error.
    pub comparison: Option<Result<bool, String>>,
}

impl Facts {
    /// The facts before the first step.
    pub fn new(task: Task, settings: Settings, new_token: String, new_id: String) -> Self {
        Self {
            task,
            settings,
            new_token,
            new_id,
            changes: 0,
            disk: None,
            keys: None,
            now: None,
            primaries: Vec::new(),
            catalog: None,
            records: Vec::new(),
            archive: None,
            dropped: None,
            history_times: None,
            comparison: None,
        }
    }
}

/// What a member does next. If a step fails, or its outcome is unknown, the round ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add this to the facts.
    Read(Read),
    /// Do this, and count it in [`Facts::changes`].
    Change(Change),
    /// The round has ended.
    Done(Access),
    /// The round has ended, and PostgreSQL keeps its WAL.
    Fail(Refusal),
}

/// A fact that is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// The member's files.
    Disk,
    /// etcd.
    Keys,
    /// The time.
    Clock,
    /// The member's PostgreSQL. This fails on a standby.
    Primary,
    /// The stanza, which is empty in an unmounted directory.
    Catalog,
    /// The repository's record.
    Record,
    /// The archived timelines of this system. This lists all their files.
    Archive(SystemId),
    /// The last segment that `wal_limit` has made this member drop.
    Dropped,
    /// When the history files of these timelines were written in `pg_wal`.
    HistoryTimes(Vec<Timeline>),
    /// Archives this segment again, which pgBackRest accepts only if the content is the same.
    Comparison(String),
}

/// Something to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Write `/backup_token`.
    PutClaim {
        /// The write must fail unless the key still has this value.
        expected: Option<String>,
        /// The new value.
        text: String,
    },
    /// Write the file that marks a reader, with the writer's token; `None` removes it.
    WriteReader(Option<String>),
    /// Write the member's note.
    WriteNote(Note),
    /// Create the stanza.
    CreateStanza,
    /// Make the stanza accept the primary's database.
    UpgradeStanza,
    /// Archive the history file of this timeline, if `pg_wal` has it.
    PushHistory(Timeline),
    /// Tell the member's [`proto::archive::Ledger`] that the archive ends with this segment. The members then keep the
    /// later ones, and archive them when the gate opens. A failure does not matter.
    OweAfter(WalFile),
    /// Replace the repository's record.
    PutRecord(OwnerRecord),
    /// Wait for [`super::gate::PERMIT`], so that the former writer begins no further file.
    AwaitPermits,
    /// Log that the cluster has become the writer.
    LogWriter,
    /// Log that the cluster has become a reader.
    LogReader {
        /// The name of the writer.
        owner: String,
    },
    /// Make PostgreSQL offer its waiting files at once. A failure does not matter.
    WakeArchiver,
}

/// Why the cluster cannot use the repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// `/backup_token` cannot be parsed, for this reason.
    DamagedKey(String),
    /// etcd has lost the claim, and does not say yet which data the cluster has.
    NoSystem,
    /// This is not the repository that the cluster has used.
    Elsewhere,
    /// The stanza has another database.
    OtherDatabase {
        /// The name of its writer.
        owner: Option<String>,
    },
    /// The archive has another timeline with this number.
    Collision(Timeline),
    /// The archive has WAL of the primary's timeline that the primary cannot compare with its own.
    SharedTimeline(Timeline),
    /// That comparison has failed.
    Unconfirmed {
        /// The compared file.
        segment: String,
        /// pgBackRest's error.
        why: String,
    },
    /// Another cluster has replaced the record that this one has just written.
    Overtaken,
}
