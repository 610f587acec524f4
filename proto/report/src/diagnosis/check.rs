//! The names of the checks. They are an interface: scripts, alerts and other members read them.

use serde::{Deserialize, Serialize};

macro_rules! checks {
    ($($variant:ident = $name:literal,)+) => {
        /// What a [`Finding`](super::Finding) is about.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Check {
            $(#[doc = concat!("`", $name, "`.")] #[serde(rename = $name)] $variant,)+
        }

        impl Check {
            /// The name that `doctor` prints.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

checks! {
    LocalConfiguration = "local configuration",
    Etcd = "etcd",
    Records = "records in etcd",
    Identifier = "system identifier",
    Dynamic = "dynamic configuration",
    SiteSwitchover = "site switchover",
    Procedure = "upgrade or restore",
    Leader = "leader",
    Lease = "lease",
    ClientPath = "client path",
    Agents = "agents",
    Machines = "machines",
    Patience = "patience",
    DataPages = "data pages",
    MemberList = "list of members",
    Standbys = "standbys",
    Failover = "failover",
    CrashRecovery = "crash recovery",
    PendingRestart = "pending restart",
    Schedule = "schedule",
    Replication = "replication",
    Commits = "synchronous commits",
    Sites = "sites",
    PreferredLeader = "preferred leader",
    NextLeader = "next leader",
    Databases = "databases",
    LostCommits = "lost commits",
    Slots = "replication slots",
    Archive = "archive",
    ArchivedWal = "WAL archive",
    Backups = "backups",
    Copies = "copies",
    Logins = "logins",
    Prerequisites = "prerequisites",
    Settings = "settings",
    Wraparound = "wraparound",
    NextStart = "next start",
    Version = "PostgreSQL version",
    Outdated = "outdated processes",
    PatchDay = "patch day",
    EtcdAccess = "access to etcd",
    RestAccess = "access to the REST API",
    PostgresAccess = "access to PostgreSQL",
    Passwords = "passwords",
    Rotation = "rotation of secrets",
    AccessRules = "access rules",
    Overrides = "overridden settings",
    Certificates = "certificates",
    Poolers = "poolers",
    Moving = "moving from Patroni",
    Notifications = "notifications",
    Diagnosis = "diagnosis",
}

impl Check {
    /// Whether the name of the check would show a stranger where to get in.
    pub fn is_about_security(self) -> bool {
        matches!(
            self,
            Self::EtcdAccess
                | Self::RestAccess
                | Self::PostgresAccess
                | Self::Passwords
                | Self::Rotation
                | Self::AccessRules
        )
    }
}
