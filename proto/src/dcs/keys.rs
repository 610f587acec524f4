//! Every key path, built and parsed in one place.

use crate::ids::MemberName;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A key below the cluster's prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Key {
    /// The leader's name, attached to its etcd lease.
    Leader,
    /// A member's published state, attached to its etcd lease.
    Member(MemberName),
    /// Empty while bootstrapping, then the system identifier.
    Initialize,
    /// The dynamic configuration.
    Config,
    /// The leader's WAL position, its replication slots, and the slots to retain.
    Status,
    /// The leader's WAL position alone, for Patroni before 2.1.
    LegacyOptime,
    /// One line for each finished timeline.
    History,
    /// Not in Patroni: the highest timeline reserved for a promotion.
    Timeline,
    /// A switchover or failover that was asked for.
    Failover,
    /// The members that may be promoted without losing an acknowledged commit.
    Sync,
    /// The members that the leader must reach while etcd is unavailable.
    Failsafe,
    /// Not in Patroni: the lease record, which is the leader lock if every member runs garden-agent.
    Record,
    /// Not in Patroni: records that a standby has disconnected from the leader, so that a failover
    /// with synchronous replication need not wait for the leader's lease to expire.
    Fence(MemberName),
    /// Not in Patroni: the poolers that are paused for a planned change of the primary.
    Hold,
    /// Not in Patroni: the members that have joined, for the defaults of synchronous commits.
    Joined,
    /// Not in Patroni: the members that `gardenctl forget` has removed, for each HAProxy. No rule reads it.
    Forgotten,
    /// Not in Patroni: the stage of `gardenctl upgrade` or `gardenctl restore`. No rule reads it.
    Procedure,
    /// Not in Patroni: the request with which those commands may check the members. No rule reads it.
    Rehearsal,
    /// Not in Patroni: the requests for backups and trial restores, and their outcomes. No rule reads it.
    Backup,
    /// Not in Patroni: the token by which a backup repository knows the cluster that writes to it. No rule reads it.
    BackupToken,
    /// Not in Patroni: a part of the list behind `gardenctl events`. No rule reads it.
    Events(String),
    /// Not in Patroni: what `gardenctl replace` and `add` have changed. No rule reads it.
    Hosts,
    /// Not in Patroni: the host whose turn it is in `gardenctl patch`. No rule reads it.
    Patch,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => f.write_str("leader"),
            Self::Member(name) => write!(f, "members/{name}"),
            Self::Initialize => f.write_str("initialize"),
            Self::Config => f.write_str("config"),
            Self::Status => f.write_str("status"),
            Self::LegacyOptime => f.write_str("optime/leader"),
            Self::History => f.write_str("history"),
            Self::Timeline => f.write_str("timeline"),
            Self::Failover => f.write_str("failover"),
            Self::Sync => f.write_str("sync"),
            Self::Failsafe => f.write_str("failsafe"),
            Self::Record => f.write_str("record"),
            Self::Hosts => f.write_str("hosts"),
            Self::Patch => f.write_str("patch"),
            Self::Hold => f.write_str("hold"),
            Self::Joined => f.write_str("joined"),
            Self::Forgotten => f.write_str("forgotten"),
            Self::Procedure => f.write_str("procedure"),
            Self::Rehearsal => f.write_str("rehearsal"),
            Self::Backup => f.write_str("backup"),
            Self::BackupToken => f.write_str("backup_token"),
            Self::Events(part) => write!(f, "events/{part}"),
            Self::Fence(name) => write!(f, "fence/{name}"),
        }
    }
}

impl Key {
    /// The key that a path below the cluster's prefix names; `None` for an unknown key.
    pub fn parse(suffix: &str) -> Option<Self> {
        let named = |rest: &str| (!rest.is_empty() && !rest.contains('/')).then(|| rest.into());
        if let Some(rest) = suffix.strip_prefix("members/") {
            return named(rest).map(Self::Member);
        }
        if let Some(rest) = suffix.strip_prefix("fence/") {
            return named(rest).map(Self::Fence);
        }
        if let Some(rest) = suffix.strip_prefix("events/") {
            return named(rest).map(|_| Self::Events(rest.to_owned()));
        }
        Some(match suffix {
            "leader" => Self::Leader,
            "initialize" => Self::Initialize,
            "config" => Self::Config,
            "status" => Self::Status,
            "optime/leader" => Self::LegacyOptime,
            "history" => Self::History,
            "timeline" => Self::Timeline,
            "failover" => Self::Failover,
            "sync" => Self::Sync,
            "failsafe" => Self::Failsafe,
            "record" => Self::Record,
            "hosts" => Self::Hosts,
            "patch" => Self::Patch,
            "hold" => Self::Hold,
            "joined" => Self::Joined,
            "forgotten" => Self::Forgotten,
            "procedure" => Self::Procedure,
            "rehearsal" => Self::Rehearsal,
            "backup" => Self::Backup,
            "backup_token" => Self::BackupToken,
            _ => return None,
        })
    }
}

/// The part of etcd that belongs to one cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyspace {
    prefix: String,
}

impl Keyspace {
    /// `/{namespace}/{scope}/` with runs of `/` collapsed, so that `service`, `/service` and
    /// `/service/` mean the same.
    pub fn new(namespace: &str, scope: &str) -> Self {
        let mut prefix = String::from("/");
        for part in namespace
            .split('/')
            .chain(scope.split('/'))
            .filter(|p| !p.is_empty())
        {
            prefix.push_str(part);
            prefix.push('/');
        }
        Self { prefix }
    }

    /// The prefix of every range, watch and delete, with its trailing `/`.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The full path of a key.
    pub fn path(&self, key: &Key) -> String {
        format!("{}{key}", self.prefix)
    }

    /// The part of a full path below the prefix.
    pub fn suffix<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.strip_prefix(self.prefix.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slashes_collapse() {
        for namespace in ["service", "/service", "/service/", "//service//"] {
            assert_eq!(
                Keyspace::new(namespace, "batman").prefix(),
                "/service/batman/"
            );
        }
    }

    #[test]
    fn keys_round_trip() {
        let all = [
            Key::Leader,
            Key::Member("a".into()),
            Key::Initialize,
            Key::Config,
            Key::Status,
            Key::LegacyOptime,
            Key::History,
            Key::Timeline,
            Key::Failover,
            Key::Sync,
            Key::Failsafe,
            Key::Record,
            Key::Hosts,
            Key::Patch,
            Key::Hold,
            Key::Joined,
            Key::Forgotten,
            Key::Procedure,
            Key::Rehearsal,
            Key::Backup,
            Key::BackupToken,
            Key::Events("seen".into()),
            Key::Fence("a".into()),
        ];
        for key in all {
            assert_eq!(Key::parse(&key.to_string()), Some(key));
        }
        for foreign in ["", "members/", "members/a/b", "x", "leader/", "fence/"] {
            assert_eq!(Key::parse(foreign), None, "{foreign:?}");
        }
    }
}
