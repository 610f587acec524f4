//! The space in a repository that is a directory.

use serde::{Deserialize, Serialize};

/// Backups leave 5 % of the file system to the WAL, but at most this many bytes.
const RESERVE_MAX: u64 = 1 << 30;

/// The file system of a repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Room {
    /// Its free bytes.
    pub free: u64,
    /// Its size; zero if it does not say.
    pub size: u64,
    /// The leader's data or WAL is on it, too.
    pub is_beside_data: bool,
}

impl Room {
    /// Whether this many more bytes of backups would take the space that the WAL needs.
    pub fn lacks(self, bytes: u64) -> bool {
        let reserve = (self.size / 20).min(RESERVE_MAX);
        self.size > 0 && self.free < reserve.saturating_add(bytes)
    }
}
