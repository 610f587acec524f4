//! Compares the catalog with the files and the logbook. The printed range, the choice of a backup and the expiry all
//! take the condition of a backup from here.

use crate::logbook::Logbook;
use crate::shelf::Shelf;
use crate::{Backup, Catalog, Flaw, clock};
use proto::time::WallTime;
use std::collections::BTreeSet;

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
}

impl Survey {
    /// Sets [`Backup::flaw`] and [`Backup::is_misdated`].
    pub fn judge(&mut self, now: WallTime) {
        let backups = &self.catalog.backups;
        let ends = Vec::from_iter(backups.iter().map(|backup| backup.stop));
        let incomplete = backups.iter().filter(|backup| self.is_incomplete(backup));
        let incomplete = BTreeSet::from_iter(incomplete.map(|backup| &backup.label));
        let flaws = Vec::from_iter(backups.iter().map(|backup| self.flaw(backup, &incomplete)));
        let verdicts = flaws.into_iter().zip(clock::misdated(&ends, now));
        for (backup, verdict) in self.catalog.backups.iter_mut().zip(verdicts) {
            (backup.flaw, backup.is_misdated) = verdict;
        }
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
        let entry = |label: &String| self.logbook.backups.get(label);
        // A backup need not take the damaged file from a corrupt one, but only its own verification shows that.
        let verified_in = entry(&backup.label).map_or(0, |own| own.verified_in);
        let is_corrupt = |label: &String| {
            entry(label).is_some_and(|it| {
                it.is_corrupt && (it.verified_in > verified_in || *label == backup.label)
            })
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
