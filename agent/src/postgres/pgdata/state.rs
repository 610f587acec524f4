//! What must survive a restart of the agent, in a file in the data directory.

use super::files::{file_mode, write_durably};
use crate::clock;
use garden_client::disk::read_small;
use proto::core::seen::{Led, TimePromised};
use proto::ids::Epoch;
use proto::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// Promise and WAL epoch (S19).
pub const STATE_FILE: &str = "garden.state";

/// What must survive a restart of the agent: promise and WAL epoch (S19).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurableState {
    /// Follow no epoch at or below this one.
    pub promised: Option<Epoch>,
    /// The epoch of the newest WAL that was received.
    pub wal_epoch: Epoch,
    /// The tenure in which this server was the primary last.
    #[serde(default)]
    pub led: Option<Led>,
    /// Time that was promised to a primary without etcd; `None` where it was never kept.
    #[serde(default)]
    pub time_promised: Option<KeptTime>,
}

/// [`TimePromised`] on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptTime {
    /// The life of the machine in which it was promised, [`clock::boot`].
    pub boot: Option<u64>,
    /// When, on the clock of that life; `None`: nothing is promised.
    pub at: Option<MonoTime>,
}

impl KeptTime {
    /// What it means in this life of the machine. The clock of another one cannot be compared with ours.
    pub fn now(kept: Option<Self>) -> TimePromised {
        match kept {
            None => TimePromised::Unknown,
            Some(Self { at: None, .. }) => TimePromised::Nothing,
            Some(Self { boot, at: Some(at) }) if boot.is_some() && boot == clock::boot() => {
                TimePromised::At(at)
            }
            Some(_) => TimePromised::Unknown,
        }
    }
}

/// The durable state as it was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundState {
    /// Nothing was ever stored here.
    Never,
    /// Something is there, but it is torn or cannot be read: not the same as zero.
    Unknown,
    /// As stored.
    Known(DurableState),
}

impl FoundState {
    /// The state to act on. An unreadable promise counts as a promise against every epoch, since
    /// forgetting one can lose an acknowledged commit; the unknown epoch counts as
    /// the lowest, so that this member wins no election by it.
    pub fn or_strictest(self) -> DurableState {
        match self {
            Self::Known(state) => state,
            Self::Never => DurableState::default(),
            Self::Unknown => DurableState {
                promised: Some(Epoch(u64::MAX)),
                wal_epoch: Epoch(0),
                led: None,
                time_promised: None,
            },
        }
    }
}

/// Reads promise and WAL epoch.
pub fn read_state(dir: &Path) -> FoundState {
    match read_small(&dir.join(STATE_FILE)) {
        Ok(None) => FoundState::Never,
        Ok(Some(text)) => {
            serde_json::from_slice(&text).map_or(FoundState::Unknown, FoundState::Known)
        }
        Err(_) => FoundState::Unknown,
    }
}

/// Stores promise and WAL epoch: temporary file, fsync, rename, fsync of the directory.
pub fn save_state(dir: &Path, state: &DurableState) -> io::Result<()> {
    let text = serde_json::to_string(state)?;
    write_durably(&dir.join(STATE_FILE), text.as_bytes(), file_mode(dir))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn durable_state_is_unknown_when_torn_and_never_zero() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(read_state(dir.path()), FoundState::Never);
        let state = DurableState {
            promised: Some(Epoch(7)),
            wal_epoch: Epoch(6),
            led: Some(Led {
                epoch: Epoch(5),
                native: true,
            }),
            time_promised: Some(KeptTime {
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
        assert_eq!(strict.promised, Some(Epoch(u64::MAX)));
    }

    #[test]
    fn time_that_was_promised_before_a_reboot_is_unknown() {
        let kept = |boot, at| KeptTime::now(Some(KeptTime { boot, at }));
        let at = Some(MonoTime(7));
        assert_eq!(KeptTime::now(None), TimePromised::Unknown);
        assert_eq!(kept(None, None), TimePromised::Nothing);
        assert_eq!(kept(clock::boot(), at), TimePromised::At(MonoTime(7)));
        assert_eq!(
            kept(clock::boot().map(|boot| boot ^ 1), at),
            TimePromised::Unknown
        );
        assert_eq!(kept(None, at), TimePromised::Unknown);
        let before: DurableState =
            serde_json::from_str(r#"{"promised":null,"wal_epoch":3}"#).expect("the first form");
        assert_eq!(before.time_promised, None);
    }
}
