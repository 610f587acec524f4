//! `gardenctl restore --copy`: the documents of `/garden/copy`, and what the search for a dropped table reads.

pub mod records;
mod table;

pub use table::{BadName, Table};

use proto::procedure::Label;
use proto::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// The moment that a copy shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Point {
    /// The end of the archive.
    Latest,
    /// A time, in microseconds since 1970.
    Time(i64),
    /// Just before the last commit that has dropped a table of this name.
    BeforeDrop(Table),
}

/// The body of `POST /garden/copy`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The moment to recover to.
    pub point: Point,
    /// The timeline to follow instead of the cluster's own history.
    pub timeline: Option<Timeline>,
    /// Whether the archive may end before `must_reach`.
    #[serde(default)]
    pub accept_short: bool,
    /// The only backup that may be used.
    pub backup: Option<Label>,
    /// Whether the copy may have damaged pages.
    #[serde(default)]
    pub accept_damage: bool,
    /// How far the primary had written when the copy was requested.
    pub must_reach: Option<Lsn>,
    /// How many backups [`Point::BeforeDrop`] searches at most. Default: [`SEARCHED_BACKUPS`].
    #[serde(default)]
    pub backups: Option<u32>,
}

/// Each backup of a search is restored in full. With daily backups, these cover at least two days.
pub const SEARCHED_BACKUPS: u32 = 3;

/// The response to `POST /garden/copy/archive`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    /// The end of the primary's WAL when the request arrived.
    pub position: Lsn,
    /// Why the archive may lack some of that WAL.
    pub error: Option<String>,
}

/// The body of `POST /garden/copy/dump`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpRequest {
    /// [`Status::id`].
    pub id: u64,
    /// The table to write.
    pub table: Table,
}

/// A member's copy. `GET /garden/copy` responds with this, or with `null`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Distinguishes this copy from earlier and later ones.
    pub id: u64,
    /// The moment that was requested.
    pub point: Point,
    /// [`Request::timeline`].
    pub timeline: Option<Timeline>,
    /// [`Request::accept_short`].
    pub accept_short: bool,
    /// [`Request::backup`].
    pub backup: Option<Label>,
    /// [`Request::accept_damage`].
    #[serde(default)]
    pub accept_damage: bool,
    /// How far the copy is.
    pub stage: Stage,
    /// What the operator should know about its data.
    pub notes: Vec<String>,
    /// A sentence for each backup that was searched in vain.
    #[serde(default)]
    pub searched: Vec<String>,
    /// The table that [`Point::BeforeDrop`] has found, with its database and schema.
    pub dropped: Option<Table>,
    /// The result of the last dump.
    pub dump: Option<Result<Dump, String>>,
}

impl Status {
    /// Whether the copy takes room on the member's disk.
    pub fn exists(&self) -> bool {
        !matches!(self.stage, Stage::Removed(_))
    }
}

/// How far a copy is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// It is being made or dumped. The text is for a progress line.
    Working(String),
    /// It accepts queries.
    Open {
        /// The shell command that connects to it on the member.
        psql: String,
        /// When the agent removes it.
        until: String,
    },
    /// Its files cannot be removed, for this reason. The agent keeps trying.
    Stuck(String),
    /// It has failed or was removed, for this reason.
    Removed(String),
}

/// A table as an SQL script, which `GET /garden/copy/dump` returns in parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dump {
    /// Distinguishes this dump from others of the same copy.
    pub id: u64,
    /// The table, with its database and schema.
    pub table: Table,
    /// Its rows, including those of its partitions.
    pub rows: u64,
    /// The size of the script.
    pub bytes: u64,
}
