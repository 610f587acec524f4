//! The causes of failures. A cause is determined once, where the failure arises: from an SQLSTATE, the kind of an error or
//! PostgreSQL's output. Advice and the metric `garden_agent_failure` follow from it, never from the words of a message.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! causes {
    ($($variant:ident = $id:literal, $meaning:literal, $advice:literal;)+) => {
        /// Why something does not work.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Cause {
            $(#[doc = $meaning] #[serde(rename = $id)] $variant,)+
        }

        impl Cause {
            /// All causes, for the reference page.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The stable name in `GET /garden` and in the metric.
            pub fn id(self) -> &'static str {
                match self { $(Self::$variant => $id,)+ }
            }

            /// What has happened, as a sentence.
            pub fn meaning(self) -> &'static str {
                match self { $(Self::$variant => $meaning,)+ }
            }

            /// What to do, without a full stop. `{scope}` and `{member}` stand for the cluster and the member.
            pub const fn advice(self) -> &'static str {
                match self { $(Self::$variant => $advice,)+ }
            }
        }
    };
}

causes! {
    WrongPassword = "wrong-password", "PostgreSQL refuses the password (SQLSTATE 28P01).",
        "Write the password that the database has into postgresql.authentication of each member, then run `gardenctl \
         reload {scope}`";
    LoginRejected = "login-rejected", "No `pg_hba.conf` rule admits the user, or the user does not exist (SQLSTATE 28000).",
        "Add a line for this user to postgresql.pg_hba of the member that refuses the connection, then run `gardenctl reload \
         {scope}`. The user has to exist, too";
    NoDatabase = "no-database", "The database does not exist (SQLSTATE 3D000).",
        "Set postgresql.database to a database that exists, then run `gardenctl reload {scope}`";
    TooManyConnections = "too-many-connections", "The server has no connection left (SQLSTATE 53300).",
        "Close sessions, or raise max_connections and max_wal_senders with `gardenctl edit-config {scope}`";
    Certificate = "certificate", "A TLS handshake has failed.",
        "Renew the certificate, issue it for the host name that clients use, or correct the file with the trusted CAs";
    SourceUnreachable = "source-unreachable", "The server from which a standby streams does not respond.",
        "Check the member that this standby replicates from: `gardenctl explain`";
    WalRemoved = "wal-removed", "WAL that this member needs has been removed.",
        "Run `gardenctl reinit {scope} {member}`, which clones the member again";
    ReinitPending = "reinit-pending", "This member cannot rejoin or has damaged pages. `garden.auto_reinit` will reinitialize it when its conditions have held for `garden.auto_reinit_after`.",
        "No action is needed. `gardenctl reinit {scope} {member}` clones the member at once";
    SlotUnusable = "slot-unusable", "The replication slot of a standby is missing or in use.",
        "Check pg_replication_slots on the member that this standby replicates from";
    ApplyDelay = "apply-delay", "A standby does not stream, because its replay waits for `recovery_min_apply_delay`.",
        "No action is needed: the standby streams again when it has replayed the WAL that it has";
    DelayedNotStreaming = "delayed-not-streaming", "A standby with `recovery_min_apply_delay` does not stream, for an unknown reason.",
        "See the log of PostgreSQL on this member";
    NotStreaming = "not-streaming", "A standby does not stream, for an unknown reason.",
        "See the log of PostgreSQL on this member. `gardenctl reinit {scope} {member}` clones the member again";
    Forked = "forked", "This data directory has run as a second primary on the leader's timeline, for example when a backup was started as a test. `pg_rewind` cannot repair that.",
        "Back up any data that only this member has. Then run `gardenctl reinit {scope} {member}`, which replaces its data \
         with a new clone";
    DiskFull = "disk-full", "A file system is full.",
        "The agent retries automatically as soon as there is free space. For room to drop a table, run `gardenctl release-reserve {scope}`";
    OutOfMemory = "out-of-memory", "PostgreSQL cannot get its shared memory.",
        "Lower shared_buffers with `gardenctl edit-config {scope}`, or in the file of this member";
    MissingLibrary = "missing-library", "PostgreSQL cannot load a library.",
        "Install the library, or remove it from shared_preload_libraries";
    BadConfiguration = "bad-configuration", "PostgreSQL refuses a setting or a line in a configuration file.",
        "Correct that setting. The agent then retries automatically";
    PortInUse = "port-in-use", "PostgreSQL cannot listen, mostly because its port is in use.",
        "Stop the process that uses the port, or correct postgresql.listen";
    NotReloaded = "not-reloaded", "PostgreSQL's configuration cannot be reloaded, for an unknown reason.",
        "See the logs of the agent and of PostgreSQL on this member";
    DirectoryNotEmpty = "directory-not-empty", "The directory of a tablespace or of the WAL is not empty.",
        "Empty that directory if it holds only the remains of an interrupted clone. The agent then retries automatically";
    SocketInDataDir = "socket-in-data-dir", "`pg_rewind` would fail, because the source server has a Unix socket in its data directory.",
        "Set unix_socket_directories to a directory outside data_dir on all members. That takes a restart of \
         PostgreSQL; `gardenctl reinit {scope} {member}` clones this member without that restart";
    AwaitsApproval = "awaits-approval", "Rejoining would discard commits, and `garden.rewind_needs_approval` is on.",
        "See the commits with `gardenctl lost {scope}`. To discard them, run `gardenctl lost {scope} --approve {member}`";
    ArchiveBacklog = "archive-backlog", "WAL is not archived. This cause only provides advice: it is never in the field `cause` or in the metric.",
        "Correct archive_command or the archive before the disk is full";
    RestoreHangs = "restore-hangs", "The `restore_command` hangs on a file that recovery needs.",
        "Make the WAL archive reachable. This member has no other source for that file";
    RestoreFailed = "restore-failed", "The `restore_command` fails in a way that ends recovery.",
        "Correct restore_command, or the archive. PostgreSQL is then restarted automatically";
    ForeignTimeline = "foreign-timeline", "A member of a standby cluster cannot start, because the latest timeline in its archive does not continue its WAL. A promoted copy of the cluster may have archived that timeline.",
        "Make standby_cluster.host reachable, so that this member follows the timeline of its source. Or, if a copy has \
         archived that timeline, remove its history file from the archive and from pg_wal";
    SessionsFail = "sessions-fail", "PostgreSQL runs, but its new sessions fail, for example because a library is gone.",
        "Correct that error, for example by installing the package that has a missing file. No restart is needed";
    NoFailoverTag = "nofailover", "There is no leader, and this member has the tag `nofailover`, or a `failover_priority` of 0 or less.",
        "Start another member. Or remove the tag from the configuration file of this member, and run `gardenctl reload {scope} {member}`";
    WatchdogUnusable = "watchdog-unusable", "There is no leader, and the required watchdog does not work.",
        "Repair watchdog.device, or set watchdog.mode to automatic, then run `gardenctl reload {scope} {member}`";
    GuardianUnfit = "guardian-unfit", "There is no leader, and this member cannot take over: its guardian process would be unable to kill PostgreSQL when the leader lease expires.",
        "See the lines with `guardian:` in the log of this agent. If the host is overloaded, reduce its load or raise ttl";
    NotLastPrimary = "not-last-primary", "etcd has lost the cluster's keys or was restored from a backup, and this member was not the last primary.",
        "Start the last primary. `gardenctl explain` ends with the next step";
    NotSynchronous = "not-synchronous", "There is no leader, and this member was not a synchronous standby, so it may lack acknowledged commits.",
        "Start a member that was synchronous. `gardenctl explain` ends with the next step";
    NotInFailsafe = "not-in-failsafe", "There is no leader, and the key `/failsafe` does not list this member. The last leader needs only the consent of the listed members to continue without etcd.",
        "The last leader may still take writes without etcd. Let it reach etcd again, or start a member that is listed in /failsafe. \
         `gardenctl explain` ends with the next step";
    Lagging = "lagging", "There is no leader, and this member lags by more than `maximum_lag_on_failover`.",
        "Start a member with more WAL. `gardenctl explain` ends with the next step";
    LacksCommits = "lacks-commits", "This member lacks acknowledged commits, as after a revert of its disk to a snapshot.",
        "Start a member that has all commits. `gardenctl explain` ends with the next step";
    OldTimeline = "old-timeline", "There is no leader. This member's WAL has diverged from the last leader's, or `check_timeline` is on and this member is on an old timeline.",
        "Start a member on the newer timeline. `gardenctl explain` ends with the next step";
    NotEnoughVotes = "not-enough-votes", "There is no leader, and too few synchronous standbys respond.",
        "Start the other synchronous standbys. `gardenctl explain` ends with the next step";
}

/// The message of a failure, with its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The cause; `None` if the agent does not recognize the failure.
    pub cause: Option<Cause>,
    /// What has happened, quoting PostgreSQL's message if there is one. No code may depend on the wording.
    pub text: String,
}

impl Diagnosis {
    /// A failure whose cause is known.
    pub fn new(cause: Cause, text: impl Into<String>) -> Self {
        Self {
            cause: Some(cause),
            text: text.into(),
        }
    }

    /// Prefixes the message with `beginning` and a colon.
    #[must_use]
    pub fn after(self, beginning: impl fmt::Display) -> Self {
        Self {
            text: format!("{beginning}: {}", self.text),
            ..self
        }
    }
}
