//! The guarantees B1 to B4, by the truth of the world.

use crate::leader::View;
use crate::world::{DAY, Stored, World, along, stamp};
use garden_backup::choice::Archive;
use garden_backup::retention::Keep;
use proto::time::WallTime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// A time in the printed range cannot be restored.
    FalseRange,
    /// Such a restore has other commits than those up to that time.
    WrongRows,
    IntactDataNotRestored,
    LastProvedExpired,
    ExpiredEarly,
    NeededWalExpired,
    /// A failed backup has left files.
    Remains,
    /// A repository keeps what may expire.
    NotThinned,
    ScheduleStopped,
    /// The leader never comes to rest.
    Restless,
}

impl World {
    pub fn check_restores(&mut self) -> Result<(), Broken> {
        let found = self.choices();
        let is_good = |it: &Stored| {
            it.is_listed
                && self.is_intact(&it.backup)
                && !it.backup.has_damaged_pages
                && self.reach(it) == self.next
        };
        if self.stored.iter().any(is_good)
            && !self
                .recover(&found, None)
                .is_some_and(|it| it.is_sound && it.end == self.next)
        {
            return Err(Broken::IntactDataNotRestored);
        }
        // While the clock is wrong, no time has a meaning.
        if self.has_hidden_damage || self.clock.0 != 0 {
            return Ok(());
        }
        let last = self.commits[&along(&self.history, self.next - 1)].dated;
        let Some(range) = self
            .view()
            .coverage
            .restorable(Some(WallTime(last)), self.now())
        else {
            return Ok(());
        };
        let (from, to) = (range.from.0, range.to.0);
        if self.unnoticed_clock > 0 && from < self.unnoticed_clock {
            return Ok(());
        }
        for target in [from, to, self.rng.i64(from.min(to)..=to)] {
            if let Err(broken) = self.check_time(&found, target) {
                self.tell(format!(
                    "{} in the range from {} to {}",
                    stamp(target),
                    stamp(from),
                    stamp(to)
                ));
                return Err(broken);
            }
        }
        Ok(())
    }

    fn check_time(&self, found: &Archive, target: i64) -> Result<(), Broken> {
        let copy = self
            .recover(found, Some(target))
            .filter(|it| it.is_sound)
            .ok_or(Broken::FalseRange)?;
        let then = self.commits.iter().filter(|(_, it)| it.real <= target);
        let expected = then.max_by_key(|(_, it)| it.real).map(|(name, _)| *name);
        // Right after a restore, the cluster has what the restore has left.
        let used = self
            .used
            .iter()
            .rfind(|(_, began, _)| *began <= target)
            .map(|it| &it.0);
        let left = used.filter(|it| Some(it.timeline) != expected.map(|name| name.0));
        let left = left.and_then(|it| {
            Some(along(
                it,
                it.switches.last()?.switch.0 / crate::world::SIZE - 1,
            ))
        });
        let is_right = Some(along(&copy.history, copy.end - 1)) == left.or(expected);
        is_right.then_some(()).ok_or(Broken::WrongRows)
    }

    /// The full backup of the newest one that was proved, and that nothing has discredited.
    pub fn pillar(&self, view: &View) -> Option<String> {
        let mut sound = view.coverage.sound.iter();
        let proved = sound.rfind(|it| {
            self.proved.contains(&it.label) || view.survey.logbook.is_proved(&it.label)
        });
        proved.map(|it| it.full_label().to_owned())
    }

    pub fn check_expiry(&self, label: &str, pillar: Option<&String>) -> Result<(), Broken> {
        if pillar.is_some_and(|pillar| pillar == label) {
            return Err(Broken::LastProvedExpired);
        }
        let later = self
            .stored
            .iter()
            .filter(|it| it.is_full() && it.has_files && *it.backup.label > *label);
        let later = Vec::from_iter(later);
        let is_replaced = match self.owed {
            Keep::Full(count) => later.len() >= count as usize,
            Keep::Days(days) => later
                .iter()
                .any(|it| self.real - it.real >= i64::from(days) * DAY),
        };
        is_replaced.then_some(()).ok_or(Broken::ExpiredEarly)
    }

    /// A full repository keeps no more than `keep` backups, if the newest is good and nothing else is wrong.
    pub fn check_thinned(&self) -> Result<(), Broken> {
        let (Some(Keep::Full(count)), 0, true) = (self.keep, self.writer, self.is_full) else {
            return Ok(());
        };
        let listed = || self.stored.iter().filter(|it| it.is_listed);
        let is_good = |it: &Stored| {
            self.is_intact(&it.backup)
                && !it.backup.has_damaged_pages
                && self.reach(it) == self.next
        };
        let is_too_many = listed().filter(|it| it.is_full()).count() > count as usize;
        let has_failed = self
            .record
            .last_trial
            .as_ref()
            .is_some_and(|it| it.error.is_some());
        match is_too_many && listed().all(is_good) && !has_failed {
            true => Err(Broken::NotThinned),
            false => Ok(()),
        }
    }

    /// After two calm days, there is a backup of today, and the range reaches the last commit.
    pub fn check_progress(&self) -> Result<(), Broken> {
        if self.calm_days < 2 {
            return Ok(());
        }
        let is_recent = self
            .stored
            .iter()
            .any(|it| it.is_listed && self.real - it.real < DAY);
        let range = self
            .view()
            .coverage
            .restorable(Some(self.now()), self.now());
        let is_open = range.is_some_and(|it| it.to == self.now());
        (is_recent && is_open)
            .then_some(())
            .ok_or(Broken::ScheduleStopped)
    }
}
