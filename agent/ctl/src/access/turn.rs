//! `/patch`: the host whose turn it is on patch day. The key has no lease, so a host that does not return keeps it.

use super::cluster::Cluster;
use garden_report::text::utc;
use proto::dcs::{Compare, Key, Op, Txn};
use proto::ids::{MemberName, Revision};
use proto::time::WallTime;
use serde::{Deserialize, Serialize};

/// The value of the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// The member on that host.
    pub member: MemberName,
    /// When the turn began, by that host's clock.
    pub since: WallTime,
    /// The units that ran then, and must run again before the turn ends.
    pub units: Vec<String>,
    #[serde(skip)]
    modified: Revision,
}

impl Turn {
    /// Reads the key.
    ///
    /// # Errors
    /// The value is not in this format.
    pub fn read(cluster: &Cluster) -> Result<Option<Self>, String> {
        let Some(entry) = cluster.snapshot.entries.get(&Key::Patch.to_string()) else {
            return Ok(None);
        };
        let turn: Self = serde_json::from_str(&entry.value).map_err(|err| {
            format!("/patch in etcd is damaged: {err}. Delete that key with etcdctl")
        })?;
        Ok(Some(Self {
            modified: entry.modified,
            ..turn
        }))
    }

    /// The transaction that begins a turn, unless a host has one.
    pub fn take(member: &MemberName, units: Vec<String>) -> Txn {
        let turn = Self {
            member: member.clone(),
            since: WallTime(jiff::Timestamp::now().as_millisecond()),
            units,
            modified: Revision::default(),
        };
        let put = Op::put(Key::Patch, serde_json::json!(turn).to_string());
        Txn::when(vec![Compare::Absent(Key::Patch)], vec![put])
    }

    /// The transaction that ends this turn, and no later one.
    pub fn release(&self) -> Txn {
        let unchanged = Compare::Unchanged(Key::Patch, self.modified);
        Txn::when(vec![unchanged], vec![Op::Delete(Key::Patch)])
    }

    /// Whether `patch` has taken the turn. The steps of `rotate` take it, too, and name no units.
    pub fn is_of_patch(&self) -> bool {
        !self.units.is_empty()
    }

    /// Says whose turn it is.
    pub fn describe(&self) -> String {
        let (member, since) = (&self.member, utc(self.since));
        match self.is_of_patch() {
            true => format!("{member} has been patching since {since}"),
            false => format!("{member} has been replacing its secrets since {since}"),
        }
    }

    /// Says how a turn ends whose command was interrupted.
    pub fn advice(&self) -> String {
        let member = &self.member;
        let command = if self.is_of_patch() {
            "patch"
        } else {
            "rotate"
        };
        format!(
            "If no command runs there, repeat `gardenctl {command}` on {member}, or end its turn with `gardenctl patch --release {member}`"
        )
    }
}
