//! Lets one look at the repository's record serve a whole backlog for a few seconds, because that look costs more than
//! half as much as the archiving itself. A take-over waits as long, so the former writer begins no file after its end.
//!
//! The worst case: another repository of the same database is mounted at the same path, and gets WAL for those seconds.
//! All functions do blocking I/O.

use super::conf;
use garden_backup::ownership::gate::PERMIT;
use garden_config::layout::BACKUP_TOKEN_FILE;
use proto::time::MonoTime;
use std::fs;
use std::path::{Path, PathBuf};

/// The permit for a look that begins now.
pub(super) struct Permit {
    file: PathBuf,
    /// Changes with the settings, the member's note, the postmaster if one runs, and each boot.
    subject: String,
    now: MonoTime,
}

impl Permit {
    pub fn new(home: &Path, data_dir: &Path, stanza: &str, now: MonoTime) -> Self {
        let files = [
            home.join(conf::FILE),
            home.join(BACKUP_TOKEN_FILE),
            data_dir.join("postmaster.pid"),
        ];
        let written = files.map(|file| fs::metadata(file).and_then(|meta| meta.modified()).ok());
        Self {
            file: home.join("archive_permit"),
            subject: format!("{stanza} {written:?} {:?}", garden_guardian::clock::boot()),
            now,
        }
    }

    /// Whether an earlier look still counts.
    pub fn is_granted(&self) -> bool {
        let text = fs::read(&self.file).unwrap_or_default();
        serde_json::from_slice::<(MonoTime, String)>(&text).is_ok_and(|(at, subject)| {
            subject == self.subject && at <= self.now && self.now.since(at) < PERMIT
        })
    }

    /// A failure only costs the next file a look of its own.
    pub fn grant(&self) {
        let text = serde_json::to_vec(&(self.now, &self.subject));
        let _ = fs::write(&self.file, text.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permit_ends_with_its_time_or_with_other_settings() {
        let temp = tempfile::tempdir().expect("a directory");
        let (dir, start) = (temp.path(), MonoTime(0) + PERMIT);
        let permit = |stanza, now| Permit::new(dir, dir, stanza, now);
        assert!(!permit("a", start).is_granted());
        permit("a", start).grant();
        assert!(permit("a", start + PERMIT / 2).is_granted());
        for (stanza, now) in [("a", start + PERMIT), ("a", MonoTime(0)), ("b", start)] {
            assert!(!permit(stanza, now).is_granted(), "{stanza} {now:?}");
        }
        fs::write(dir.join(conf::FILE), "").expect("written");
        assert!(!permit("a", start).is_granted());
    }
}
