//! The state file in the data directory, which survives a restart of the agent.

use super::files::{file_mode, write_durably};
use crate::clock;
use garden_client::disk::read_small;
use proto::core::seen::Remembered;
use proto::core::seen::{Led, StoredGrant};
use proto::ids::Epoch;
use proto::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The name of the file that holds [`DurableState`] (S19).
pub const STATE_FILE: &str = "garden.state";

/// The state that must survive a restart of the agent (S19).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurableState {
    /// The cut-off (a standby's disconnection before a failover): this member must not replicate
    /// from a leader whose epoch is this value or lower.
    #[serde(rename = "promised")]
    pub cut_off_epoch: Option<Epoch>,
    /// The epoch (leadership term) of the newest WAL that was received.
    pub wal_epoch: Epoch,
    /// The last epoch in which this server was the primary.
    #[serde(default)]
    pub led: Option<Led>,
    /// When this member last accepted a primary's failsafe request; `None` if this field was never written.
    #[serde(default)]
    #[serde(rename = "time_promised")]
    pub stored_grant: Option<KeptTime>,
}

/// When this member accepted a primary's failsafe request (a grant, [`StoredGrant`]), as stored on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptTime {
    /// The id of the boot during which the failsafe request was accepted ([`clock::boot`]).
    pub boot: Option<u64>,
    /// The monotonic time at which the failsafe request was accepted; `None` if none was.
    pub at: Option<MonoTime>,
}

impl KeptTime {
    /// Interprets the stored time of an accepted failsafe request. After a reboot the time is unknown, because the
    /// monotonic clock has restarted.
    pub fn now(kept: Option<Self>) -> StoredGrant {
        match kept {
            None => StoredGrant::Unknown,
            Some(Self { at: None, .. }) => StoredGrant::Nothing,
            Some(Self { boot, at: Some(at) }) if boot.is_some() && boot == clock::boot() => {
                StoredGrant::At(at)
            }
            Some(_) => StoredGrant::Unknown,
        }
    }
}

/// The result of reading the state file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundState {
    /// The file does not exist.
    Never,
    /// The file is corrupt or unreadable, which must not be treated as an empty state.
    Unknown,
    /// The file was read successfully.
    Known(DurableState),
}

impl FoundState {
    /// The state to act on. If the file is unreadable, the member follows no leader: the file may
    /// have recorded that this standby must stay disconnected from an old leader, and reconnecting
    /// could lose an acknowledged commit. The epoch of its WAL then counts as
    /// the lowest, which gives no advantage in an election.
    pub fn or_strictest(self) -> DurableState {
        match self {
            Self::Known(state) => state,
            Self::Never => DurableState::default(),
            Self::Unknown => DurableState {
                cut_off_epoch: Some(Epoch::UNKNOWN),
                wal_epoch: Epoch(0),
                led: None,
                stored_grant: None,
            },
        }
    }
}

/// Reads the state file.
pub fn read_state(dir: &Path) -> FoundState {
    match read_small(&dir.join(STATE_FILE)) {
        Ok(None) => FoundState::Never,
        Ok(Some(text)) => {
            serde_json::from_slice(&text).map_or(FoundState::Unknown, FoundState::Known)
        }
        Err(_) => FoundState::Unknown,
    }
}

/// Writes the state file atomically and durably.
pub fn save_state(dir: &Path, state: &DurableState) -> io::Result<()> {
    let text = serde_json::to_string(state)?;
    write_durably(&dir.join(STATE_FILE), text.as_bytes(), file_mode(dir))
}

/// The name of the file that holds [`Remembered`]. It is separate from [`STATE_FILE`], so that a cut-off never waits for
/// a write of it.
pub const CLUSTER_FILE: &str = "garden.cluster";

/// What the data directory remembers of the cluster; `None` if the file is missing or unreadable. It is then written
/// again from etcd.
pub fn read_cluster(dir: &Path) -> Option<Remembered> {
    serde_json::from_slice(&read_small(&dir.join(CLUSTER_FILE)).ok()??).ok()
}

/// Writes [`CLUSTER_FILE`] atomically and durably.
///
/// # Errors
/// The directory is missing, or the disk refuses the write.
pub fn save_cluster(dir: &Path, state: &Remembered) -> io::Result<()> {
    write_durably(
        &dir.join(CLUSTER_FILE),
        &serde_json::to_vec(state)?,
        file_mode(dir),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_truncated_state_file_is_unknown_rather_than_empty() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(read_state(dir.path()), FoundState::Never);
        let state = DurableState {
            cut_off_epoch: Some(Epoch(7)),
            wal_epoch: Epoch(6),
            led: Some(Led {
                epoch: Epoch(5),
                native: true,
            }),
            stored_grant: Some(KeptTime {
                boot: Some(u64::MAX),
                at: Some(MonoTime(7)),
            }),
        };
        save_state(dir.path(), &state).expect("save");
        assert_eq!(read_state(dir.path()), FoundState::Known(state));
        let path = dir.path().join(STATE_FILE);
        let whole = fs::read(&path).expect("read");
        for cut in 0..whole.len() {
            fs::write(&path, &whole[..cut]).expect("tear");
            assert_eq!(read_state(dir.path()), FoundState::Unknown, "cut at {cut}");
        }
        let strict = read_state(dir.path()).or_strictest();
        assert_eq!(strict.cut_off_epoch, Some(Epoch::UNKNOWN));
    }

    #[test]
    fn the_time_of_a_failsafe_grant_is_unknown_after_a_reboot() {
        let kept = |boot, at| KeptTime::now(Some(KeptTime { boot, at }));
        let at = Some(MonoTime(7));
        assert_eq!(KeptTime::now(None), StoredGrant::Unknown);
        assert_eq!(kept(None, None), StoredGrant::Nothing);
        assert_eq!(kept(clock::boot(), at), StoredGrant::At(MonoTime(7)));
        assert_eq!(
            kept(clock::boot().map(|boot| boot ^ 1), at),
            StoredGrant::Unknown
        );
        assert_eq!(kept(None, at), StoredGrant::Unknown);
        let before: DurableState =
            serde_json::from_str(r#"{"promised":null,"wal_epoch":3}"#).expect("the first form");
        assert_eq!(before.stored_grant, None);
    }
}
