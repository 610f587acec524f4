//! `/leader`, `/record` and `/fence/*`: the leader's name, its lease, and the standbys that have disconnected from it.

use super::problem;
use crate::ids::{Epoch, LeaseId, MemberName, Revision};
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// `/leader`: the leader's name, and the etcd lease to which the key is attached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderRecord {
    /// The name of the leader.
    pub name: MemberName,
    /// The lease of the key.
    pub lease: LeaseId,
    /// The revision at which the key was created.
    pub created: Revision,
    /// The revision of the key's last change.
    pub modified: Revision,
}

/// The state of the leader lock in the etcd key `/record`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordState {
    /// The owner holds the leader lock.
    Held,
    /// The owner has released the lock, and its PostgreSQL can no longer write (S10).
    Released,
    /// `/leader` is the leader lock, because a member runs Patroni. `/record` only stores the
    /// epoch, so that the number keeps increasing when `/record` becomes the
    /// lock again (S4).
    Compatible,
}

/// `/record`: the leader lock of a cluster of only garden-agent members. It is not attached to an
/// etcd lease. The leader renews the key by compare-and-set. Another member may take the lock only
/// after seeing the key unchanged for longer than the leader's lease (the takeover wait).
///
/// If `challenge_ms` is set, the key is *quiet*: the leader rewrites it only on demand, and
/// otherwise just checks that it is unchanged. A member that suspects a leader failure *challenges*
/// the leader: it adds its own name and a shorter wait to the value. The leader must then renew the
/// key to keep the lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The format version.
    pub v: u32,
    /// The leadership number. It grows with every change of owner, never otherwise.
    pub epoch: Epoch,
    /// The name of the leader.
    pub owner: MemberName,
    /// The random id of the leader's guardian (PostgreSQL's parent process). It changes at a
    /// reboot, so a rebooted machine counts as a different owner of the lock.
    pub session: String,
    /// The REST URL of the leader, which distinguishes its restarted machine from a clone with the
    /// same member name. Older versions do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_url: Option<String>,
    /// Counts renewals, so that each one changes the key.
    pub seq: u64,
    /// Whether the leader lock is held or released.
    pub state: RecordState,
    /// The owner's lease length in milliseconds.
    pub l_ms: u64,
    /// How long a candidate must see `/record` unchanged before it may take the leader lock, in
    /// milliseconds.
    pub w_ms: u64,
    /// How long a candidate waits for the leader to renew `/record` after a member has demanded a
    /// renewal, in milliseconds. Set only if the leader renews on demand instead of periodically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub challenge_ms: Option<u64>,
    /// The leader may extend its lease without etcd if all `members` confirm that they have seen no
    /// demand for a renewal. This is allowed for this many milliseconds after the leader last
    /// checked `/record` in etcd. Any value also announces that the leader may continue in
    /// [failsafe mode](crate::core::judge::failsafe).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vouch_ms: Option<u64>,
    /// The member that suspects a leader failure and has demanded that the leader renews `/record`.
    /// The renewal clears the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub challenger: Option<MemberName>,
    /// The members that may take over: all that support `/record` as the leader lock.
    pub members: Vec<MemberName>,
    /// The timeline and end of WAL of the previous leader, if it shut down cleanly.
    #[serde(rename = "final", default, skip_serializing_if = "Option::is_none")]
    pub final_position: Option<(Timeline, Lsn)>,
    /// In a released record: how many leaders in a row gave way before their primary had worked.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub aborts: u32,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// [`LeaseRecord`] with its etcd metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordEntry {
    /// The value.
    pub record: LeaseRecord,
    /// The key's revision. A candidate may take over only if it stays unchanged for the whole wait.
    pub modified: Revision,
}

/// The format version of [`LeaseRecord`] and [`CutOffRecord`] that this version writes and
/// understands.
pub const RECORD_VERSION: u32 = 1;

impl RecordEntry {
    /// Parses a value. An unknown format version is an error and must not be treated as a missing
    /// leader lock.
    pub fn parse(value: &str, modified: Revision) -> Result<Self, String> {
        let record: LeaseRecord =
            serde_json::from_str(value).map_err(|err| problem("expected a lease record", err))?;
        if record.v != RECORD_VERSION {
            return Err(format!(
                "form {} of the lease record is not known here",
                record.v
            ));
        }
        Ok(Self { record, modified })
    }
}

impl LeaseRecord {
    /// The `/record` value that member `by` writes to make the leader renew its lease (a
    /// challenge). `None` if the leader renews regularly anyway, is already challenged, or no
    /// longer holds the lock.
    ///
    /// The wait in the new value, `w_ms`, applies to candidates that are not in `members`. It
    /// includes `vouch_ms`, because the listed members may miss the challenge and keep confirming
    /// the leader's lease for that long. `vouch_ms` is increased by 25 % in case the leader's clock
    /// runs slow.
    pub fn challenged(&self, by: &MemberName) -> Option<Self> {
        let vouched = self.vouch_ms.unwrap_or(0).saturating_mul(5) / 4;
        let wait = self.challenge_ms?.saturating_add(vouched);
        (self.state == RecordState::Held && self.challenger.is_none()).then(|| Self {
            w_ms: wait,
            challenger: Some(by.clone()),
            ..self.clone()
        })
    }

    /// How long `member` must see `/record` unchanged before it takes over, in milliseconds. Once a
    /// renewal has been demanded (`challenger`), a member listed in `members` waits less: the
    /// leader needs that member's confirmation to extend its lease without etcd, and no longer gets
    /// it.
    pub fn stands_ms(&self, member: &MemberName) -> u64 {
        let vouches = self.challenger.is_some() && self.members.contains(member);
        match self.vouch_ms {
            Some(_) if vouches => self.wait_ms(),
            _ => self.w_ms,
        }
    }

    /// How long a candidate must wait at least before the old primary is known to be stopped, in milliseconds.
    pub fn wait_ms(&self) -> u64 {
        self.challenge_ms.unwrap_or(self.w_ms)
    }

    /// The value to write.
    pub fn to_value(&self) -> String {
        serde_json::to_string(self).expect("plain fields with names as keys")
    }
}

/// The value of `/fence/<member>`, which a standby writes before a failover. The standby has
/// stopped streaming from the leader with this `epoch`, and has recorded that
/// decision on disk. Its WAL position is therefore final.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutOffRecord {
    /// The format version.
    pub v: u32,
    /// The epoch of the primary whose commits this standby no longer acknowledges.
    pub epoch: Epoch,
    /// The number of the newest leadership from which this standby has WAL. Standbys are compared
    /// by this number first, and then by WAL position.
    pub wal_epoch: Epoch,
    /// The timeline of `lsn`.
    pub timeline: Timeline,
    /// The standby's final WAL position after it has disconnected.
    pub lsn: Lsn,
    /// The bytes before `lsn` that the standby had not replayed.
    #[serde(default)]
    pub backlog: u64,
}

/// A standby's `/fence/<member>` key ([`CutOffRecord`]) with its etcd metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceEntry {
    /// The value.
    #[serde(rename = "promise")]
    pub cut_off: CutOffRecord,
    /// The key's revision. The transaction that takes the leader lock requires it to be unchanged.
    pub modified: Revision,
}

impl FenceEntry {
    /// Reads a value.
    pub fn parse(value: &str, modified: Revision) -> Result<Self, String> {
        let cut_off: CutOffRecord =
            serde_json::from_str(value).map_err(|err| problem("expected a cut-off", err))?;
        if cut_off.v != RECORD_VERSION {
            return Err(format!(
                "form {} of the cut-off is not known here",
                cut_off.v
            ));
        }
        Ok(Self { cut_off, modified })
    }
}

impl CutOffRecord {
    /// The value to write.
    pub fn to_value(&self) -> String {
        json!(self).to_string()
    }
}
