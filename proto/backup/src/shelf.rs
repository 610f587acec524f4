//! What lies in a repository's directory of backups, from the names and sizes of its files. The catalog only says what
//! pgBackRest has once stored there.

use crate::Catalog;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use proto::time::WallTime;
use std::collections::BTreeMap;

/// The directory of one backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Folder {
    /// pgBackRest writes the manifest last.
    pub has_manifest: bool,
    /// The bytes of the other files.
    pub bytes: u64,
}

/// The directories below `backup/STANZA`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shelf {
    /// By label.
    pub folders: BTreeMap<String, Folder>,
    /// The latest time in any label, read as UTC. Labels of expired backups count, as they do for pgBackRest.
    latest: Option<WallTime>,
    /// The highest label in pgBackRest's history of finished backups.
    last_finished: String,
}

/// The latest time in a label such as `20270108-174134F_20270109-020000D`; `None` for any other name.
fn time_of(label: &str) -> Option<WallTime> {
    let time = |part: &str| {
        let civil =
            DateTime::strptime("%Y%m%d-%H%M%S", part.strip_suffix(['F', 'D', 'I'])?).ok()?;
        Some(WallTime(
            Offset::UTC.to_timestamp(civil).ok()?.as_millisecond(),
        ))
    };
    let times: Option<Vec<WallTime>> = label.split('_').map(time).collect();
    times?.into_iter().max()
}

impl Shelf {
    /// Adds a file or a directory, by its path below `backup/STANZA`.
    pub fn add(&mut self, path: &str, bytes: u64) {
        let (first, rest) = path.split_once('/').unwrap_or((path, ""));
        if first == "backup.history" {
            let label = rest.split(['/', '.']).nth(1);
            self.latest = self.latest.max(label.and_then(time_of));
            if let Some(label) =
                label.filter(|it| time_of(it).is_some() && **it > *self.last_finished)
            {
                self.last_finished = label.to_owned();
            }
            return;
        }
        if !self.folders.contains_key(first) {
            let Some(time) = time_of(first) else {
                return;
            };
            self.latest = self.latest.max(Some(time));
        }
        let folder = self.folders.entry(first.to_owned()).or_default();
        match rest {
            "backup.manifest" => folder.has_manifest = bytes > 0,
            "backup.manifest.copy" => {}
            _ => folder.bytes = folder.bytes.saturating_add(bytes),
        }
    }

    /// The directories that failed backups have left. They may be removed while no backup runs.
    pub fn unfinished(&self, catalog: &Catalog) -> Vec<String> {
        let unlisted = self.unlisted(catalog);
        let unfinished = unlisted.filter(|(_, folder)| !folder.has_manifest);
        unfinished.map(|(label, _)| label.clone()).collect()
    }

    /// The directories that the catalog lacks. pgBackRest adds those with a manifest when it writes the catalog again.
    pub fn unlisted(&self, catalog: &Catalog) -> impl Iterator<Item = (&String, &Folder)> {
        let all = self.folders.iter();
        all.filter(|(label, _)| catalog.labels().all(|listed| listed != *label))
    }

    /// Whether a backup can still build on this full one. Its label would be below that of a later full backup, even
    /// of one that is gone.
    pub fn is_last_full(&self, label: &str) -> bool {
        self.last_finished.split('_').next() <= Some(label)
    }

    /// By how many seconds the next label must be ahead of UTC. pgBackRest refuses a label below an earlier one, which
    /// a wrong clock or another time zone may have given.
    pub fn label_offset(&self, now: WallTime) -> i64 {
        let ahead = self.latest.filter(|latest| *latest > now);
        ahead.map_or(0, |latest| now.millis_until(latest) / 1000 + 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shelf(paths: &[&str]) -> Shelf {
        let mut shelf = Shelf::default();
        paths.iter().for_each(|path| shelf.add(path, 10));
        shelf
    }

    #[test]
    fn only_an_unlisted_backup_without_a_manifest_is_unfinished() {
        let shelf = shelf(&[
            "20270101-020000F/bundle/1",
            "20270102-020000F/backup.manifest",
            "20270103-020000F/backup.manifest.copy",
            "20270103-020000F_20270104-020000D/bundle/1",
            "20270105-020000F.saved/bundle/1",
            "backup.history/2027/20270101-020000F.manifest.gz",
            "backup.info",
        ]);
        let catalog = Catalog {
            unplaced: vec!["20270101-020000F".into()],
            ..Catalog::default()
        };
        assert_eq!(
            shelf.unfinished(&catalog),
            ["20270103-020000F", "20270103-020000F_20270104-020000D"]
        );
    }

    #[test]
    fn the_next_label_follows_all_earlier_ones() {
        let now = WallTime::parse("2027-01-08 12:00:00Z").unwrap();
        for (path, offset) in [
            ("20270108-110000F/bundle/1", 0),
            ("20270108-130000F/bundle/1", 3602),
            ("20270101-020000F_20270108-120010D", 12),
            ("backup.history/2027/20270109-120000F.manifest.gz", 86_402),
        ] {
            assert_eq!(shelf(&[path]).label_offset(now), offset, "{path}");
        }
    }
}
