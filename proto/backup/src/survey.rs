//! Compares the catalog with the files and the logbook. The printed range, the choice of a backup and the expiry all
//! take the condition of a backup from here.

use crate::logbook::{Logbook, News};
use crate::retention::{self, Recorded};
use crate::shelf::Shelf;
use crate::{Backup, Catalog, Flaw, clock};
use proto::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// The logbook keeps the dates of this many backups before the oldest one.
const EARLIER_DATES: usize = 30;

/// One reading of a repository's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// What pgBackRest lists.
    pub catalog: Catalog,
    /// What is there.
    pub shelf: Shelf,
    /// What earlier checks have found.
    pub logbook: Logbook,
    /// The labels of the backups whose manifests could not be read.
    pub unreadable: BTreeSet<String>,
    /// The labels of the backups that a wrong clock has dated, also of some that have expired.
    pub misdated: BTreeSet<String>,
}

impl Survey {
    /// Sets [`Backup::flaw`] and [`Backup::is_misdated`].
    pub fn judge(&mut self, now: WallTime) {
        let backups = &self.catalog.backups;
        let dates = self.dates();
        let wrong = clock::misdated(&Vec::from_iter(dates.values().copied()), now);
        let wrong = dates
            .into_keys()
            .zip(wrong)
            .filter(|(_, is_wrong)| *is_wrong);
        self.misdated = wrong.map(|(label, _)| label).collect();
        let incomplete = backups.iter().filter(|backup| self.is_incomplete(backup));
        let incomplete = BTreeSet::from_iter(incomplete.map(|backup| &backup.label));
        let flaws = Vec::from_iter(backups.iter().map(|backup| self.flaw(backup, &incomplete)));
        for (backup, flaw) in self.catalog.backups.iter_mut().zip(flaws) {
            (backup.flaw, backup.is_misdated) = (flaw, self.misdated.contains(&backup.label));
        }
    }

    fn dates(&self) -> BTreeMap<String, WallTime> {
        let listed = self
            .catalog
            .backups
            .iter()
            .map(|it| (it.label.clone(), it.stop));
        self.logbook
            .dates
            .clone()
            .into_iter()
            .chain(listed)
            .collect()
    }

    /// Brings the logbook up to date, and judges the backups by it. `stored` is the logbook in the repository.
    pub fn note(&mut self, stored: &Logbook, news: &News, now: WallTime) {
        let dates = self.dates();
        let oldest = self.catalog.labels().min();
        let gone = dates
            .keys()
            .take_while(|label| Some(*label) < oldest)
            .count();
        self.logbook.dates = dates
            .into_iter()
            .skip(gone.saturating_sub(EARLIER_DATES))
            .collect();
        let (logbook, catalog) = (&mut self.logbook, &self.catalog);
        let listed = BTreeSet::from_iter(catalog.labels());
        logbook.backups.retain(|label, _| listed.contains(label));
        let days = retention::evident_days(catalog, now).max(news.inherited_days);
        logbook.retention = Some(Recorded::next(
            stored.retention.as_ref(),
            &news.setting,
            days,
        ));
        news.outcome
            .iter()
            .for_each(|outcome| logbook.note_verification(outcome));
        news.proved
            .iter()
            .for_each(|label| logbook.note_trial(label));
        self.judge(now);
    }

    /// Whether there is a backup to verify.
    pub fn has_files(&self) -> bool {
        self.catalog
            .backups
            .iter()
            .any(|it| !self.is_incomplete(it))
    }

    /// The labels of the backups whose manifests are there, but have not been read yet.
    pub fn unexamined(&self) -> Vec<String> {
        let complete = self
            .catalog
            .backups
            .iter()
            .filter(|it| !self.is_incomplete(it));
        let labels = complete.map(|backup| backup.label.clone());
        labels
            .filter(|label| !self.logbook.backups.contains_key(label))
            .collect()
    }

    fn is_incomplete(&self, backup: &Backup) -> bool {
        let folder = self.shelf.folders.get(&backup.label);
        folder.is_none_or(|folder| !folder.has_manifest || folder.bytes < backup.stored)
    }

    fn flaw(&self, backup: &Backup, incomplete: &BTreeSet<&String>) -> Option<Flaw> {
        let is_lost =
            |label: &String| incomplete.contains(label) || !self.shelf.folders.contains_key(label);
        // pgBackRest 2.60 calls a backup valid although it takes a damaged file from an earlier one.
        let is_corrupt = |label| {
            self.logbook
                .backups
                .get(label)
                .is_some_and(|it| it.is_corrupt)
        };
        if incomplete.contains(&backup.label) {
            Some(Flaw::Incomplete)
        } else if backup.needs.iter().any(is_lost) {
            Some(Flaw::Orphaned)
        } else if self.unreadable.contains(&backup.label) {
            Some(Flaw::Unreadable)
        } else {
            let mut parts = backup.needs.iter().chain([&backup.label]);
            parts.any(is_corrupt).then_some(Flaw::Corrupt)
        }
    }
}
