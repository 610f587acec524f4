//! `/sync` and `/failsafe`: the members that may be promoted, and the members that the leader must
//! reach while etcd is unavailable.

use super::{number, object, text};
use crate::ids::{MemberName, Revision};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// `/sync`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRecord {
    /// The primary that maintains `/sync`; `None` means that synchronous mode is not active.
    pub leader: Option<MemberName>,
    /// The synchronous standbys, which may be promoted, sorted by name. In quorum mode, the
    /// standbys that count towards the quorum (the voters).
    pub standbys: Vec<String>,
    /// In quorum mode: how many other listed standbys must confirm that they are not ahead before a
    /// listed standby may be promoted.
    pub quorum: u32,
    /// For compare-and-set; `None` when the key does not exist.
    pub modified: Option<Revision>,
}

impl SyncRecord {
    /// Reads a value.
    pub fn parse(value: &str, modified: Revision) -> Result<Self, String> {
        let map = object(value)?;
        let leader = text(&map, "leader")
            .filter(|l| !l.is_empty())
            .map(MemberName::new);
        let mut standbys: Vec<String> = text(&map, "sync_standby")
            .map(|list| list.split(',').map(|n| n.trim().to_owned()).collect())
            .unwrap_or_default();
        standbys.retain(|name| !name.is_empty());
        standbys.sort();
        let quorum = number(&map, "quorum")
            .and_then(|q| u32::try_from(q).ok())
            .unwrap_or(0);
        let active = leader.is_some();
        Ok(Self {
            leader,
            standbys: if active { standbys } else { Vec::new() },
            quorum: if active { quorum } else { 0 },
            modified: Some(modified),
        })
    }

    /// The value to write to `/sync`. Standby names are sorted and joined without spaces; an empty
    /// list is `null`.
    pub fn value(leader: &MemberName, standbys: &[String], quorum: u32) -> String {
        let mut names: Vec<&str> = standbys.iter().map(String::as_str).collect();
        names.sort_unstable();
        let list = (!names.is_empty()).then(|| names.join(","));
        json!({"leader": leader, "quorum": quorum, "sync_standby": list}).to_string()
    }

    /// Whether synchronous mode is in force in this key.
    pub fn is_active(&self) -> bool {
        self.leader.is_some()
    }

    /// Whether `name` is listed as a standby.
    pub fn lists(&self, name: &MemberName) -> bool {
        self.standbys.iter().any(|s| name.same_standby(s))
    }

    /// Whether `name` is listed as a standby or as the leader.
    pub fn involves(&self, name: &MemberName) -> bool {
        self.lists(name)
            || self
                .leader
                .as_ref()
                .is_some_and(|l| l.same_standby(name.as_str()))
    }
}

/// `/failsafe`: member and its REST URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailsafeRecord {
    /// The REST URL of each member.
    pub members: BTreeMap<MemberName, String>,
    /// The key's revision, for compare-and-set.
    #[serde(default)]
    pub modified: Revision,
}

impl FailsafeRecord {
    /// Reads a value.
    pub fn parse(value: &str, modified: Revision) -> Result<Self, String> {
        let members = object(value)?
            .into_iter()
            .filter_map(|(name, url)| Some((MemberName::new(name), url.as_str()?.to_owned())))
            .collect();
        Ok(Self { members, modified })
    }

    /// The value to write.
    pub fn to_value(&self) -> String {
        json!(self.members).to_string()
    }
}
