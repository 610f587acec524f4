//! `/patch`: the host whose turn it is on patch day. The key has no lease, so a host that does not return keeps it.

use super::cluster::Cluster;
use garden_report::text::utc;
use proto::dcs::{Compare, Key, Op, Txn};
use proto::ids::{MemberName, Revision};
use proto::time::WallTime;
use serde::{Deserialize, Serialize};

/// The command that has taken a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Job {
    /// `gardenctl patch`.
    Patch,
    /// A step of `gardenctl rotate`.
    Rotate,
}

/// The value of the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// The member on that host.
    pub member: MemberName,
    /// When the turn began, by that host's clock.
    pub since: WallTime,
    /// The units that ran then, and must run again before the turn ends.
    pub units: Vec<String>,
    job: Option<Job>,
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
    pub fn take(member: &MemberName, job: Job, units: Vec<String>) -> Txn {
        let turn = Self {
            member: member.clone(),
            since: WallTime(jiff::Timestamp::now().as_millisecond()),
            units,
            job: Some(job),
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

    /// The command that has taken the turn. In a value that does not name it, only `patch` has listed units.
    pub fn job(&self) -> Job {
        self.job.unwrap_or(match self.units.is_empty() {
            true => Job::Rotate,
            false => Job::Patch,
        })
    }

    /// Says whose turn it is.
    pub fn describe(&self) -> String {
        let (member, since) = (&self.member, utc(self.since));
        match self.job() {
            Job::Patch => format!("{member} has been patching since {since}"),
            Job::Rotate => format!("{member} has been replacing its secrets since {since}"),
        }
    }

    /// Says how a turn ends whose command was interrupted.
    pub fn advice(&self) -> String {
        let member = &self.member;
        let command = match self.job() {
            Job::Patch => "patch",
            Job::Rotate => "rotate",
        };
        format!(
            "If no command runs there, repeat `gardenctl {command}` on {member}, or end its turn with `gardenctl patch --release {member}`"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(value: &str) -> Job {
        serde_json::from_str::<Turn>(value).expect("a turn").job()
    }

    #[test]
    fn a_patch_of_a_host_without_running_units_is_no_rotation() {
        let txn = Turn::take(&"a".into(), Job::Patch, Vec::new());
        let Op::Put { value, .. } = &txn.then[0] else {
            panic!("no write")
        };
        assert_eq!(job(value), Job::Patch);
        assert_eq!(
            job(r#"{"member": "a", "since": 1, "units": ["x"]}"#),
            Job::Patch
        );
        assert_eq!(
            job(r#"{"member": "a", "since": 1, "units": []}"#),
            Job::Rotate
        );
    }
}
