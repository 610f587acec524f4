//! What happens to a cluster and its repository. A clock is wrong at most once within the longest retention.

use crate::world::{DAY, SIZE, World, along, stamp};
use garden_backup::choice::replacement;
use garden_backup::record::Record;
use garden_backup::retention::Keep;
use proto::wal::{Lsn, Switch, TimelineHistory};

impl World {
    pub fn happen(&mut self) {
        self.recover_from_faults();
        let what = match self.rng.u32(..130) {
            0..4 => self.fail_over(),
            4 => self.restore_cluster(),
            5 => self.lose_cluster(),
            6..10 => self.damage_backup(),
            10..13 => self.damage_wal(),
            13 => self.set(|it| it.has_damaged_page = true, "a page is damaged"),
            14..16 => self.set(|it| it.is_full = true, "the repository is full"),
            16 => self.set(|it| it.has_room_for_trials = false, "trials have no room"),
            17..19 => self.step_clock(),
            19 => self.create_tablespace(),
            20..22 => self.change_keep(),
            22..60 if self.is_full => self.lower_keep(),
            _ => None,
        };
        if let Some(what) = what {
            self.tell(what);
            self.calm_days = 0;
        }
    }

    fn recover_from_faults(&mut self) {
        if self.has_damaged_page || self.is_full || self.clock.0 != 0 {
            self.calm_days = 0;
        }
        self.has_damaged_page &= self.rng.u8(..25) != 0;
        let last = self.stored.iter().map(|it| it.real).max().unwrap_or(0);
        self.is_full &= self.rng.u8(..6) != 0 && self.real - last < 10 * DAY;
        self.has_room_for_trials |= self.rng.u8(..20) == 0;
        if self.clock.0 != 0 && (self.rng.u8(..3) == 0 || self.real - self.clock.1 > 8 * DAY) {
            if !self.is_clock_recorded {
                self.unnoticed_clock = self.real;
            }
            self.clock = (0, self.real);
            self.tell("the clock is corrected");
        }
    }

    fn set(&mut self, change: fn(&mut Self), what: &str) -> Option<String> {
        change(self);
        Some(what.into())
    }

    /// Begins a timeline that leaves `followed` in this segment.
    fn fork(&mut self, followed: &TimelineHistory, number: u64, reason: String) {
        let (parent, switch) = (along(followed, number).0, Lsn(number * SIZE + 10));
        let earlier = followed.switches.iter().filter(|it| it.parent < parent);
        let switches = earlier
            .cloned()
            .chain([Switch {
                parent,
                switch,
                reason,
            }])
            .collect();
        self.history = TimelineHistory {
            timeline: self.history.timeline.next(),
            switches,
        };
        self.next = number;
        self.has_hidden_damage |= self.outcome.take().is_some();
    }

    fn note_timeline(&mut self) {
        self.used
            .push((self.history.clone(), self.real, self.now().0));
    }

    fn fail_over(&mut self) -> Option<String> {
        self.fork(&self.history.clone(), self.next, String::new());
        self.note_timeline();
        Some("a failover".into())
    }

    fn restore_cluster(&mut self) -> Option<String> {
        let target = self.real - self.rng.i64(1..10 * DAY);
        let copy = self
            .recover(&self.choices(), Some(target))
            .filter(|it| it.is_sound && self.clock.0 == 0)?;
        let left_out = self.commits.get(&along(&copy.history, copy.end))?.dated;
        let replaced = self.history.timeline;
        self.fork(
            &copy.history,
            copy.end,
            format!("before {}", stamp(left_out)),
        );
        replacement::record(&mut self.history, replaced, stamp(self.real));
        self.tablespaces = copy.tablespaces;
        self.note_timeline();
        Some(format!("a restore to {}", stamp(target)))
    }

    /// A second cluster takes over, without the settings and the keys of the first.
    fn lose_cluster(&mut self) -> Option<String> {
        let recorded = self.logbook.retention.as_ref()?.applied?;
        (recorded.and(self.owed) == recorded).then_some(())?;
        self.fail_over();
        (self.writer, self.record) = (self.writer + 1, Record::default());
        self.keep = self.rng.choice([None, None, Some(Keep::Days(3))]).flatten();
        Some(format!(
            "another cluster takes over, with keep {:?}",
            self.keep
        ))
    }

    fn damage_backup(&mut self) -> Option<String> {
        let index = self.rng.choice(0..self.stored.len())?;
        let index = if self.rng.bool() {
            index
        } else {
            self.stored.len() - 1
        };
        let it = &mut self.stored[index];
        let what = match self.rng.u8(..4) {
            0 => {
                (it.has_files, it.has_manifest) = (false, false);
                "is deleted"
            }
            1 => {
                it.has_files = false;
                "loses its files"
            }
            _ => {
                (it.is_corrupt, self.has_hidden_damage) = (true, true);
                "is corrupt"
            }
        };
        Some(format!("{} {what}", it.backup.label))
    }

    fn damage_wal(&mut self) -> Option<String> {
        let name = self
            .rng
            .choice(Vec::from_iter(self.archive.keys().copied()))?;
        if self.rng.bool() {
            self.archive.remove(&name);
            return Some(format!("{name:?} is deleted"));
        }
        self.archive.insert(name, false);
        self.has_hidden_damage = true;
        Some(format!("{name:?} is damaged"))
    }

    fn step_clock(&mut self) -> Option<String> {
        let was_right = !self.logbook.dates.is_empty();
        (was_right && self.clock.0 == 0 && self.real - self.clock.1 > 100 * DAY).then_some(())?;
        let days = self.rng.choice([-365, -20, 20, 365])?;
        (self.clock, self.is_clock_recorded) = ((days * DAY, self.real), false);
        Some(format!("the clock steps by {days} days"))
    }

    fn create_tablespace(&mut self) -> Option<String> {
        self.tablespaces
            .insert(u32::try_from(self.commits.len()).ok()?);
        self.commit(true);
        Some("a tablespace is created".into())
    }

    fn lower_keep(&mut self) -> Option<String> {
        let applied = self.logbook.retention.as_ref()?.applied;
        (self.writer == 0 && applied == Some(self.owed.into())).then_some(())?;
        (self.keep, self.owed) = (Some(Keep::Full(1)), Keep::Full(1));
        Some("keep is lowered".into())
    }

    fn change_keep(&mut self) -> Option<String> {
        let keep =
            self.rng
                .choice([Keep::Days(7), Keep::Days(40), Keep::Full(1), Keep::Full(4)])?;
        // The owner sees the recorded retention before changing it again.
        (Some(keep) != self.keep && self.calm_days > 1).then_some(())?;
        (self.keep, self.owed) = (Some(keep), keep);
        Some(format!("keep is set to {keep:?}"))
    }
}
