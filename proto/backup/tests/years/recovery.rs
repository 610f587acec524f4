//! A recovery: the real choice of a backup, and PostgreSQL's replay.

use crate::Former;
use crate::world::{SIZE, SYSTEM, Stored, World, along, stamp};
use garden_backup::choice::{Archive, Base, Branch, Damage, History, choose};
use proto::wal::{Lsn, TimelineHistory};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// The result of a recovery.
pub struct Restored {
    pub history: TimelineHistory,
    /// The number of the first segment whose commit it lacks.
    pub end: u64,
    pub is_sound: bool,
    pub tablespaces: BTreeSet<u32>,
}

impl World {
    /// The first segment that a recovery from this backup along the present history cannot read.
    pub fn reach(&self, stored: &Stored) -> u64 {
        let (backup, first) = (&stored.backup, stored.segment().1);
        if !self.history.contains(backup.timeline, backup.stop_lsn) {
            return 0;
        }
        let is_lost =
            |number: &u64| self.archive.get(&along(&self.history, *number)) != Some(&true);
        (first..self.next).find(is_lost).unwrap_or(self.next)
    }

    /// What a recovery reads from the repository.
    pub fn choices(&self) -> Archive {
        let branch = |(history, _, began): &(TimelineHistory, i64, i64)| {
            let timeline = history.timeline;
            let last = self
                .archive
                .range((timeline, 0)..(timeline.next(), 0))
                .next_back();
            Branch {
                timeline,
                history: (!history.switches.is_empty()).then(|| history.clone()),
                began: Some(stamp(*began)),
                last: last.map(|(name, _)| Lsn(name.1 * SIZE)),
                last_at: last.map(|(name, _)| stamp(self.commits[name].dated)),
            }
        };
        let mut survey = self.survey();
        survey.judge(self.now());
        let mut backups = Vec::from_iter(survey.catalog.backups.iter().map(Base::from));
        if self.has(Former::InsistsOnTheNewest) {
            backups.iter_mut().for_each(|base| base.damage = None);
        }
        Archive {
            backups,
            branches: self.used.iter().map(branch).collect(),
            led: self
                .used
                .iter()
                .map(|(it, _, began)| (it.timeline, stamp(*began)))
                .collect(),
        }
    }

    /// Recovers a copy to this time, or else to the end. `None` if that fails.
    pub fn recover(&self, found: &Archive, target: Option<i64>) -> Option<Restored> {
        let whose = History::Own {
            system: SYSTEM,
            history: self.history.clone(),
            must_reach: None,
        };
        let mut archive = Cow::Borrowed(found);
        loop {
            let plan = choose(&archive, &whose, target.map(stamp), None).ok()?;
            let stored = self.find(&plan.backup.label)?;
            if self.is_intact(&stored.backup) {
                return self.replay(stored, plan.history, target);
            }
            (!self.has(Former::InsistsOnTheNewest)).then_some(())?;
            let failed = archive
                .to_mut()
                .backups
                .iter_mut()
                .find(|it| it.label == plan.backup.label)?;
            failed.damage = Some(Damage::Failed(String::new()));
        }
    }

    fn replay(
        &self,
        stored: &Stored,
        history: TimelineHistory,
        target: Option<i64>,
    ) -> Option<Restored> {
        let first = stored.segment().1;
        let mut end = first;
        while let Some(commit) = self.commits.get(&along(&history, end)) {
            let is_beyond = target.is_some_and(|target| commit.dated > target);
            if is_beyond && end > first {
                break;
            }
            // PostgreSQL cannot stop inside the backup, and a copy cannot create a tablespace.
            let is_refused = is_beyond || (commit.creates_tablespace && target.is_some());
            (self.archive.get(&along(&history, end)) == Some(&true) && !is_refused).then_some(())?;
            end += 1;
        }
        Some(Restored {
            history,
            end,
            is_sound: !stored.backup.has_damaged_pages,
            tablespaces: stored.tablespaces.clone(),
        })
    }
}
