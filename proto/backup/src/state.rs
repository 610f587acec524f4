//! The response to `GET /backup`.
//!
//! Only the leader's response is complete. Every time is in milliseconds since 1970.

use super::catalog::{Backup, Kind};
use super::logbook::Verification;
use super::retention::Retention;
use super::room::Room;
use proto::ids::MemberName;
use proto::time::WallTime;
use serde::{Deserialize, Serialize};

/// What a member knows about the cluster's backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// Whether this member leads. A standby reads no repository: it knows only the settings and the last outcomes.
    pub leads: bool,
    /// `garden.backup.repository`.
    pub repository: Option<String>,
    /// Whether `garden.restore_method` is set. Trial restores then use it, also without a repository.
    pub restore_method: bool,
    /// `garden.backup.check`: whether missing, old or unproved backups are findings.
    pub check: bool,
    /// `garden.backup.same_disk`: whether the repository may be on the disk of the data.
    pub same_disk: bool,
    /// Whether this cluster writes to the repository.
    pub access: Access,
    /// The repository is set, but the primary still runs with `archive_mode = off`.
    pub awaits_restart: bool,
    /// A restart would not help, because the owner has set `archive_mode` to `off`.
    pub archive_mode_is_off: bool,
    /// The owner has set `archive_command` or `archive_library`, and the agent has left it as it is.
    pub own_archive_command: bool,
    /// Why the repository could not be read or claimed the last time. `backups` is then as of `read_at`.
    pub error: Option<String>,
    /// When the repository was last read. Before that, an empty `backups` means nothing.
    pub read_at: Option<WallTime>,
    /// All backups in the repository, oldest first.
    pub backups: Vec<Backup>,
    /// The labels of those that are not in the cluster's present history, as after a restore or an upgrade.
    pub abandoned: Vec<String>,
    /// The newest period in which every moment can be restored.
    pub restorable: Option<Restorable>,
    /// The backups have not been compared with the cluster's history, which needs a running primary. `restorable` is
    /// then empty, and means nothing.
    pub is_unjudged: bool,
    /// The last gap in the archive, while backups from before it are kept.
    pub gap: Option<Gap>,
    /// When the next backup is due. It stays in the past while that backup runs or fails.
    pub next_backup: Option<WallTime>,
    /// When the next trial restore is due, likewise.
    pub next_trial: Option<WallTime>,
    /// The backup or trial restore that is running in the cluster.
    pub running: Option<Running>,
    /// The last backup that has ended, with or without success.
    pub last_backup_attempt: Option<Attempt>,
    /// The last trial restore that has ended, with or without success.
    pub last_trial: Option<Trial>,
    /// When a trial restore last succeeded.
    pub last_proved: Option<WallTime>,
    /// The last verification of the repository's files that has ended.
    pub last_verification: Option<Verification>,
    /// A verification is due or running. One follows each trial restore.
    pub verification_is_due: bool,
    /// Why the last verification has not ended.
    pub verification_error: Option<String>,
    /// The retention that the repository has recorded. `None`: nothing expires.
    pub retention: Option<Retention>,
    /// `garden.backup.keep` is shorter than that, but was not changed by this cluster.
    pub keep_is_ignored: bool,
    /// Nothing expires until `garden.backup.keep` is set.
    pub awaits_keep: bool,
    /// Backups beyond the retention stay, because no later one is both sound and proved.
    pub expiry_is_held: bool,
    /// Why the last expiry has failed, or one of the agent's files was not written.
    pub expiry_error: Option<String>,
    /// The names in `garden.backup.options` that are ignored, each with advice.
    pub ignored_options: Vec<(String, String)>,
    /// The space in a repository that is a directory, as of `read_at`.
    pub room: Option<Room>,
    /// The WAL on the primary that waits for `archive_command`.
    pub waiting_wal_bytes: u64,
    /// Since when WAL has waited while nothing was archived. Set only if `archive_command` fails or hangs.
    pub archiving_fails_since: Option<WallTime>,
    /// Seconds until the waiting WAL fills the disk at the recent rate. Set only while archiving fails and WAL is written.
    pub disk_full_in: Option<u64>,
}

/// Whether this cluster writes to its repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    /// Not confirmed yet. PostgreSQL keeps its WAL meanwhile.
    #[default]
    Unknown,
    /// The repository names this cluster.
    Writes,
    /// The repository names another cluster, so this one neither archives nor makes backups.
    Reads {
        /// That cluster's scope.
        owner: String,
    },
}

/// A period in which every moment can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restorable {
    /// The end of the oldest usable backup.
    pub from: WallTime,
    /// Every commit up to this time is in the archive. It does not advance while the cluster is idle.
    pub to: WallTime,
}

/// WAL that the archive lacks. No recovery can pass it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The end of the last backup before it. The gap begins at some later time.
    pub at: WallTime,
    /// What is missing and why, as part of a sentence.
    pub cause: String,
    /// Whether a backup has been made after it, so that later times can be restored again.
    pub has_backup_after: bool,
    /// The file is there, but damaged.
    #[serde(default)]
    pub is_damage: bool,
}

/// What the task is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Work {
    /// A backup.
    Backup,
    /// A trial restore.
    Trial,
}

/// A backup or trial restore that is running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// Identifies the work; see [`Accepted`].
    pub id: u64,
    /// What it is.
    pub what: Work,
    /// Where it runs.
    pub member: MemberName,
    /// When it began.
    pub since: WallTime,
    /// The current step, such as `full backup` or `checking the copy`.
    pub activity: String,
    /// Bytes that this step has copied.
    pub done_bytes: u64,
    /// Bytes to copy, if known.
    pub total_bytes: Option<u64>,
}

/// A backup that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Identifies the work; see [`Accepted`].
    pub id: u64,
    /// When it ended.
    pub at: WallTime,
    /// The label of the new backup. `None` after a failure.
    pub backup: Option<String>,
    /// Why it failed.
    pub error: Option<String>,
}

/// A trial restore that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// Identifies the work; see [`Accepted`].
    pub id: u64,
    /// Where it ran.
    pub member: MemberName,
    /// When it ended.
    pub at: WallTime,
    /// The label of the backup that was restored. Unknown with `garden.restore_method`, and after a failure.
    pub backup: Option<String>,
    /// The time of the last commit that was replayed, if there was one after the backup.
    pub reached: Option<WallTime>,
    /// How long the restore and the check took.
    pub seconds: u64,
    /// Why it failed.
    pub error: Option<String>,
    /// It failed because no member has room for the copy, which says nothing about the backup.
    #[serde(default)]
    pub no_room: bool,
}

/// The body of `POST /backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupRequest {
    /// `None` is an incremental backup. Without a usable full backup, the backup is always full.
    pub kind: Option<Kind>,
}

/// The body of `POST /backup/verify`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TrialRequest {
    /// Where the trial restore runs. `None` lets the leader choose.
    pub member: Option<MemberName>,
}

/// The body of the response 202 to both requests. The request is stored in etcd, so the next leader continues it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {
    /// The work has ended when [`State::last_backup_attempt`] or [`State::last_trial`] has this id or a higher one.
    pub id: u64,
}
