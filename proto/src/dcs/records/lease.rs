//! `/leader`, `/record` and `/fence/*`: the leader's name, its lease, and the standbys that have disconnected from it.

use super::problem;
use crate::ids::{Epoch, LeaseId, MemberName, Revision};
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// `/leader`: the leader's name, and the etcd lease to which the key is attached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderRecord {
    /// The member.
    pub name: MemberName,
    /// The lease of the key.
    pub lease: LeaseId,
    /// When the key was created.
    pub created: Revision,
    /// The revision of the key's last change.
    pub modified: Revision,
}

/// The state of the lease record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordState {
    /// The owner holds the leader lock.
    Held,
    /// The owner has released the lock, and its PostgreSQL can no longer write (S10).
    Released,
    /// `/leader` is the lock, since a member is Patroni. The record only keeps the epoch, so that epochs go on
    /// increasing when `/record` is the lock again (S4).
    Compatible,
}

/// `/record`: the leader lock of a cluster of only garden-agent members. It is not attached to an etcd lease; its owner
/// renews it by compare-and-set, and another may take it only after seeing it unchanged for the takeover wait.
///
/// With `challenge_ms` it is *quiet*: its owner writes it only on demand, and checks meanwhile that it is unchanged. A
/// member that suspects the owner challenges it: it writes the same record with its own name and the shorter wait. The
/// owner answers by renewing the record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The format version.
    pub v: u32,
    /// The leadership number. It grows with every change of owner, never otherwise.
    pub epoch: Epoch,
    /// The name of the leader.
    pub owner: MemberName,
    /// The id of the owner's guardian process, so that a rebooted machine counts as a different owner.
    pub session: String,
    /// The REST URL of the owner, which tells a restarted machine from a copy of it. Older versions do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_url: Option<String>,
    /// Counts renewals, so that each one changes the key.
    pub seq: u64,
    /// Held or released.
    pub state: RecordState,
    /// The owner's lease length in milliseconds.
    pub l_ms: u64,
    /// The takeover wait: how long a candidate must see the record unchanged, in milliseconds.
    pub w_ms: u64,
    /// Set if the leader renews only on request (a challenge): how long a candidate waits for that renewal, in
    /// milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub challenge_ms: Option<u64>,
    /// For how long after a check in etcd a confirmation from all `members` may extend the leader's lease, in
    /// milliseconds. Only with `challenge_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vouch_ms: Option<u64>,
    /// The member that suspects the leader and has asked it to renew this record. The renewal clears the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub challenger: Option<MemberName>,
    /// Who may take over: all members that speak this protocol.
    pub members: Vec<MemberName>,
    /// Timeline and end of WAL of the epoch that is over, after a clean shutdown.
    #[serde(rename = "final", default, skip_serializing_if = "Option::is_none")]
    pub final_position: Option<(Timeline, Lsn)>,
}

/// [`LeaseRecord`] with its etcd metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordEntry {
    /// The value.
    pub record: LeaseRecord,
    /// The revision, which must remain unchanged during the takeover wait.
    pub modified: Revision,
}

/// The form of [`LeaseRecord`] and [`FencePromise`] that this version writes and understands.
pub const RECORD_VERSION: u32 = 1;

impl RecordEntry {
    /// Parses a value. An unknown format version is an error and must not be treated as a missing record.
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
    /// The value that member `by` writes to make the leader renew its lease (a challenge). `None` if the leader renews
    /// regularly anyway, is already challenged, or no longer holds the lock.
    ///
    /// Its `w_ms` applies to candidates outside `members`, and is longer: the listed members may miss the challenge,
    /// and keep confirming the lease until the leader's next check in etcd. A quarter more allows for a slewed clock on
    /// the leader.
    pub fn challenged(&self, by: &MemberName) -> Option<Self> {
        let vouched = self.vouch_ms.unwrap_or(0).saturating_mul(5) / 4;
        let wait = self.challenge_ms?.saturating_add(vouched);
        (self.state == RecordState::Held && self.challenger.is_none()).then(|| Self {
            w_ms: wait,
            challenger: Some(by.clone()),
            ..self.clone()
        })
    }

    /// How long `member` must see this revision unchanged before it takes over, in milliseconds. A member that the
    /// record lists waits less, because it stopped confirming the leader's lease when it saw `challenger` set.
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

/// `/fence/<member>`: a cut-off. The member has stored on disk that it no longer follows the leader of `epoch`, and has
/// stopped streaming, so its WAL position is final.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencePromise {
    /// The format version.
    pub v: u32,
    /// The epoch whose primary gets no further acknowledgement from this member.
    pub epoch: Epoch,
    /// The newest epoch whose WAL this member holds. Positions order by it first.
    pub wal_epoch: Epoch,
    /// The timeline of `lsn`.
    pub timeline: Timeline,
    /// The standby's final WAL position after it has disconnected.
    pub lsn: Lsn,
}

/// [`FencePromise`] with its etcd metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceEntry {
    /// The value.
    pub promise: FencePromise,
    /// Its revision, which the takeover compares.
    pub modified: Revision,
}

impl FenceEntry {
    /// Reads a value.
    pub fn parse(value: &str, modified: Revision) -> Result<Self, String> {
        let promise: FencePromise =
            serde_json::from_str(value).map_err(|err| problem("expected a fence promise", err))?;
        if promise.v != RECORD_VERSION {
            return Err(format!(
                "form {} of the fence promise is not known here",
                promise.v
            ));
        }
        Ok(Self { promise, modified })
    }
}

impl FencePromise {
    /// The value to write.
    pub fn to_value(&self) -> String {
        json!(self).to_string()
    }
}
