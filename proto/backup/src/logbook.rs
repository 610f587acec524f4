//! The file in which the writing cluster records what it has learnt about a repository. It lies in the repository, so a
//! restore after the loss of all hosts knows which backups are sound, and the next writer knows the retention.

use crate::retention::{Recorded, Setting};
use proto::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Of more damaged segments, only the newest are recorded. No restore passes those anyway.
const DAMAGED_MAX: usize = 1000;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Logbook {
    /// `None` until a leader has recorded it.
    pub retention: Option<Recorded>,
    /// The backups whose manifests have been read, by label.
    pub backups: BTreeMap<String, Entry>,
    /// When the last backups have ended, by label. Those that have expired still show that a clock was wrong.
    pub dates: BTreeMap<String, WallTime>,
    /// The segments that differ from their checksums, such as `15-1/000000010000000000000007`.
    pub damaged_wal: BTreeSet<String>,
    /// The last verification.
    pub verification: Option<Verification>,
}

/// What is known about one backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// The OIDs of its tablespaces.
    pub tablespaces: BTreeSet<u32>,
    /// A trial has restored it, or a verification has stood in for the trial.
    pub is_proved: bool,
    /// The last verification of its files has found damage.
    pub is_corrupt: bool,
    /// The [`Verification::number`] of that verification; zero before the first.
    pub verified_in: u64,
}

/// One reading of the files of backups and of WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// Counts the verifications of this repository.
    pub number: u64,
    /// The id of the last trial before it.
    pub trial: Option<u64>,
    /// When it ended.
    pub at: WallTime,
    /// How long it took.
    pub seconds: u64,
    /// It has read the whole repository, not only a share.
    pub is_whole: bool,
    /// The segment after which the next share begins.
    pub cursor: Option<String>,
    /// The bytes that were read beyond the shares. The next shares are smaller by as much.
    pub overdrawn: u64,
}

/// A verification, and what it has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The verification.
    pub verification: Verification,
    /// Whether each backup that was read is intact.
    pub backups: BTreeMap<String, bool>,
    /// All segments that are damaged now. Those that were known to be have been read again.
    pub damaged_wal: BTreeSet<String>,
    /// No trial can prove a backup, so an intact one counts as proved.
    pub proves: bool,
}

/// What a leader knows, and the logbook may lack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct News {
    /// Its settings.
    pub setting: Setting,
    /// See [`crate::ownership::OwnerRecord::inherited_days`].
    pub inherited_days: u32,
    /// The backup that the last trial has restored.
    pub proved: Option<String>,
    /// Its last verification.
    pub outcome: Option<Outcome>,
}

impl Logbook {
    /// Stands in for a damaged logbook. Nothing is proved, and nothing expires unless `keep` is set.
    pub fn lost() -> Self {
        Self {
            retention: Some(Recorded::default()),
            ..Self::default()
        }
    }

    /// Records a verification, unless it or a later one is recorded.
    pub fn note_verification(&mut self, outcome: &Outcome) {
        let number = outcome.verification.number;
        if self.verifications() >= number {
            return;
        }
        for (label, is_intact) in &outcome.backups {
            if let Some(entry) = self.backups.get_mut(label) {
                (entry.is_corrupt, entry.verified_in) = (!is_intact, number);
                entry.is_proved = *is_intact && (entry.is_proved || outcome.proves);
            }
        }
        let newest = outcome.damaged_wal.iter().rev().take(DAMAGED_MAX);
        self.damaged_wal = newest.cloned().collect();
        self.verification = Some(outcome.verification.clone());
    }

    /// Records that a trial has restored this backup.
    pub fn note_trial(&mut self, label: &str) {
        if let Some(entry) = self.backups.get_mut(label) {
            entry.is_proved |= !entry.is_corrupt;
        }
    }

    /// How many verifications have ended.
    pub fn verifications(&self) -> u64 {
        self.verification.as_ref().map_or(0, |last| last.number)
    }

    /// Whether this backup has been proved.
    pub fn is_proved(&self, label: &str) -> bool {
        self.backups.get(label).is_some_and(|entry| entry.is_proved)
    }
}
