//! WAL that a member has discarded, or is about to discard, because the leader does not have it.
//!
//! A [`Tail`] is the report about one such piece of WAL. [`waldump`] counts its transactions.

pub mod fork;
pub mod waldump;

use proto::ids::MemberName;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// A report about a member's WAL after the point where it diverges from the leader's. `timeline`,
/// `fork` and `end_timeline` identify the report. The same JSON is stored on disk and sent by the
/// REST API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tail {
    /// The member that had the WAL.
    pub member: MemberName,
    /// The last timeline that the member shares with the leader.
    pub timeline: Timeline,
    /// The LSN at which the leader's history forks off `timeline`, as listed in `/history`.
    pub fork: Lsn,
    /// The timeline on which the WAL ends; later than `timeline` if the member has followed or made another promotion.
    pub end_timeline: Timeline,
    /// The start LSN of the last WAL record that was read.
    pub end: Lsn,
    /// Committed transactions, including prepared ones. Subtransactions belong to their parent.
    pub commits: u64,
    /// Transactions that were prepared after the fork and neither committed nor rolled back.
    pub prepared: u64,
    /// How many of `commits` changed nothing but system catalogs, as `ANALYZE` and `GRANT` do.
    pub catalog_commits: u64,
    /// How many of `commits` may have changed tables that are not listed in `tables`. These
    /// transactions began before the timelines forked, removed files, or logged no row changes.
    pub commits_with_unknown_tables: u64,
    /// The earliest commit, by the clock of the primary that wrote it.
    pub first_commit: Option<WallTime>,
    /// The latest commit.
    pub last_commit: Option<WallTime>,
    /// Whether the WAL was read to its end. Otherwise all counts are lower bounds, and 0 commits means "unknown".
    pub complete: bool,
    /// The changes of the committed transactions, most commits first, without system catalogs. Empty in unauthenticated
    /// responses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<Table>,
    /// Why the WAL was not saved, or only in part; `None` if all of it was. Contains no path.
    pub not_kept: Option<String>,
    /// The directory with the saved segments, on the member's machine. `None` if there are none, and in unauthenticated
    /// responses.
    pub directory: Option<String>,
    /// A shell command that prints the saved WAL records. `None` whenever `directory` is.
    pub inspect: Option<String>,
    /// The size of the saved segments in bytes.
    pub saved_bytes: u64,
    /// When this report was created.
    pub recorded: WallTime,
    /// When this report and the saved WAL segments are removed. They are kept longer while the
    /// member waits for an operator's approval to discard the WAL.
    pub expires: WallTime,
    /// The WAL is still in the data directory, and the member waits for approval to discard it.
    pub awaits_approval: bool,
    /// The operator has allowed the member to discard this WAL.
    pub approved: bool,
}

/// What the committed transactions in discarded WAL (a [`Tail`]) did to one table. Indexes are not
/// listed, and TOAST tables only if their names are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Table {
    /// `tablespace/database/filenode`, as `pg_waldump` prints it.
    pub file: String,
    /// `database.schema.table`, if it is known.
    pub name: Option<String>,
    /// Transactions that changed the table.
    pub commits: u64,
    /// Inserted rows.
    pub inserts: u64,
    /// Updated rows.
    pub updates: u64,
    /// Deleted rows.
    pub deletes: u64,
}

impl Table {
    /// The table's name if it is known, otherwise `tablespace/database/filenode`.
    pub fn label(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.file)
    }
}

impl Tail {
    /// A copy of this report without table names and paths, for routes that need no authentication.
    #[must_use]
    pub fn public(&self) -> Self {
        Self {
            tables: Vec::new(),
            directory: None,
            inspect: None,
            ..self.clone()
        }
    }

    /// Whether discarding this WAL loses commits, or may do so. A prepared transaction counts, because a transaction
    /// manager relies on being able to commit it.
    pub fn may_hold_commits(&self) -> bool {
        self.commits > 0 || self.prepared > 0 || !self.complete
    }
}
