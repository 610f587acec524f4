//! The leader's rounds, in the agent's order, and pgBackRest's part in them.

use crate::Former;
use crate::checks::Broken;
use crate::world::{DAY, SIZE, SYSTEM, Stored, World, file_name, stamp};
use garden_backup::coverage::{Contents, Coverage, Lineage};
use garden_backup::due::Schedules;
use garden_backup::expiry::{self, Plan};
use garden_backup::logbook::{Entry, Logbook, News, Outcome, Verification};
use garden_backup::record::{Assignment, TrialOrder};
use garden_backup::retention::{Keep, Setting};
use garden_backup::upkeep::{Occasion, Prover, Upkeep};
use garden_backup::{Backup, Kind, Schedule, Survey, Trial};
use proto::time::WallTime;
use proto::wal::Lsn;
use std::collections::BTreeSet;

const SCHEDULES: Schedules = Schedules {
    full: Schedule::FULL,
    incremental: Schedule::INCREMENTAL,
};

/// What the leader makes of a listing.
pub struct View {
    pub survey: Survey,
    pub coverage: Coverage,
    pub plan: Plan,
}

impl World {
    /// What the repository lists, before it is judged.
    pub fn survey(&self) -> Survey {
        let (catalog, shelf, logbook) = (self.catalog(), self.shelf(), self.logbook.clone());
        Survey {
            catalog,
            shelf,
            logbook,
            ..Survey::default()
        }
    }

    pub fn view(&self) -> View {
        let (mut survey, now) = (self.survey(), self.now());
        let spaces = |all: &BTreeSet<u32>| {
            if self.has(Former::IgnoresTablespaces) {
                BTreeSet::new()
            } else {
                all.clone()
            }
        };
        for label in survey.unexamined() {
            let tablespaces = spaces(&self.find(&label).expect("listed").tablespaces);
            survey.logbook.backups.insert(
                label,
                Entry {
                    tablespaces,
                    ..Entry::default()
                },
            );
        }
        let trial = self.record.last_trial.as_ref();
        let news = News {
            setting: Setting {
                keep: self.keep,
                source: self.writer.to_string(),
                ..Setting::default()
            },
            inherited_days: 0,
            proved: trial.and_then(|it| it.backup.clone()),
            outcome: self.outcome.clone(),
        };
        let forgotten = Logbook::default();
        survey.note(
            if self.has(Former::ForgetsTheRetention) {
                &forgotten
            } else {
                &self.logbook
            },
            &news,
            now,
        );
        let lineage = Lineage {
            system: SYSTEM,
            history: self.history.clone(),
            segment_bytes: SIZE,
            tablespaces: spaces(&self.tablespaces),
        };
        let contents = Contents {
            survey,
            timelines: self.timelines(),
            archived: Lsn(self.next * SIZE),
            ..Contents::default()
        };
        let coverage = Coverage::of(&lineage, &contents, None, now);
        let mut plan = expiry::plan(&contents.survey, &coverage.sound, now);
        if self.has(Former::ExpiresByAge) {
            plan = Plan {
                expired: self.expired_by_age(),
                ..Plan::default()
            };
        }
        View {
            survey: contents.survey,
            coverage,
            plan,
        }
    }

    fn expired_by_age(&self) -> Vec<String> {
        let full = Vec::from_iter(
            self.stored
                .iter()
                .filter(|it| it.is_full())
                .map(|it| &it.backup),
        );
        let count = match self.owed {
            Keep::Full(count) => full.len().saturating_sub(count as usize),
            Keep::Days(days) => full
                .iter()
                .rposition(|it| it.stop.millis_until(self.now()) > i64::from(days) * DAY)
                .unwrap_or(0),
        };
        full[..count].iter().map(|it| it.label.clone()).collect()
    }

    /// Whether the agent is killed now. It then loses what it has in memory.
    fn is_interrupted(&mut self) -> bool {
        let is_killed = self.rng.u8(..40) == 0;
        if is_killed {
            self.tell("the agent is killed");
            self.calm_days = 0;
            self.has_hidden_damage |= self.outcome.take().is_some();
        }
        is_killed
    }

    /// Works until nothing is due, or the agent is killed. What has failed is not repeated on the same day.
    pub fn lead(&mut self) -> Result<(), Broken> {
        let (mut has_failed, mut has_backed_up) = (false, false);
        self.record.redate(self.now());
        for _ in 0..30 {
            let (view, now) = (self.view(), self.now());
            let upkeep = Upkeep {
                schedule: self.trials,
                has_method: false,
                record: &self.record,
                survey: &view.survey,
                coverage: &view.coverage,
                plan: &view.plan,
            };
            let is_trial_due = upkeep.trial(&self.history, now).is_some_and(|at| at <= now);
            let proves = upkeep.prover() == Prover::Verification;
            let verification = upkeep.verification(now);
            let backup = SCHEDULES
                .due(&view.coverage, now, None, now)
                .filter(|(at, _)| *at <= now && !has_failed);
            let may_expire = has_backed_up || !self.has(Former::ExpiresOnlyAfterABackup);
            if self.is_interrupted() {
                return Ok(());
            } else if view.survey.logbook != self.logbook && !self.is_full {
                self.store(&view.survey.logbook);
            } else if !view.plan.expired.is_empty() && may_expire {
                self.expire(&view)?;
            } else if let Some(occasion) = verification {
                self.verify(&view, &occasion, proves);
            } else if let Some((_, kind)) = backup {
                has_backed_up = self.back_up(kind)?;
                has_failed = !has_backed_up;
            } else if is_trial_due {
                self.try_out(&view);
            } else {
                return self.check_thinned();
            }
        }
        Err(Broken::Restless)
    }

    fn store(&mut self, logbook: &Logbook) {
        self.logbook = logbook.clone();
        self.outcome = None;
        let is_new =
            |it: &Stored| it.real > self.clock.1 && logbook.dates.contains_key(&it.backup.label);
        self.is_clock_recorded |= self.stored.iter().any(is_new);
        let proved = logbook.backups.iter().filter(|(_, entry)| entry.is_proved);
        self.proved.extend(proved.map(|(label, _)| label.clone()));
    }

    /// pgBackRest takes backups without a manifest out of its catalog, with those that build on them.
    fn rebuild_catalog(&mut self) {
        let whole = BTreeSet::from_iter(
            self.stored
                .iter()
                .filter(|it| it.has_manifest)
                .map(|it| it.backup.label.clone()),
        );
        for it in &mut self.stored {
            it.is_listed =
                it.has_manifest && it.backup.needs.iter().all(|label| whole.contains(label));
        }
        self.stored
            .retain(|it| it.is_listed || (it.has_files && !it.has_manifest));
    }

    fn expire(&mut self, view: &View) -> Result<(), Broken> {
        let pillar = self.pillar(view);
        for label in &view.plan.expired {
            self.tell(format!("{label} expires"));
            self.check_expiry(label, pillar.as_ref())?;
            self.stored.retain(|it| it.backup.full_label() != label);
            self.rebuild_catalog();
            if self.is_interrupted() {
                return Ok(());
            }
        }
        if let Some(count) = expiry::backups_with_wal(&self.survey()) {
            let full = self.stored.iter().filter(|it| it.is_full());
            let first = full.rev().nth(count - 1).expect("a full backup").segment();
            let before = self
                .stored
                .iter()
                .filter(|it| it.is_listed)
                .map(|it| self.reach(it))
                .collect::<Vec<_>>();
            self.archive.retain(|name, _| *name >= first);
            let after = self
                .stored
                .iter()
                .filter(|it| it.is_listed)
                .map(|it| self.reach(it));
            if !after.eq(before) {
                return Err(Broken::NeededWalExpired);
            }
        }
        Ok(())
    }

    fn remove_unfinished(&mut self) {
        if !self.has(Former::LeavesRemains) {
            let unfinished = self.shelf().unfinished(&self.catalog());
            self.stored
                .retain(|it| !unfinished.contains(&it.backup.label));
        }
    }

    fn new_backup(&mut self, kind: Kind) -> Stored {
        let offset = if self.has(Former::NamesByTheClock) {
            0
        } else {
            self.shelf().label_offset(self.now())
        };
        let name = stamp(self.now().0 + offset * 1000)
            .strftime("%Y%m%d-%H%M%S")
            .to_string();
        let base = self
            .stored
            .iter()
            .rfind(|it| it.is_full() && kind == Kind::Incremental);
        let base = base.map(|it| it.backup.label.clone());
        let (start, (timeline, number)) = (self.now(), self.commit(false));
        let backup = Backup {
            label: base
                .as_ref()
                .map_or(format!("{name}F"), |base| format!("{base}_{name}D")),
            kind: if base.is_some() { kind } else { Kind::Full },
            start,
            stop: WallTime(self.now().0 - 60_000),
            timeline,
            start_lsn: Lsn(number * SIZE + 40),
            stop_lsn: Lsn(number * SIZE + 400),
            first_segment: String::new(),
            last_segment: String::new(),
            size: 1,
            stored: 1,
            system: SYSTEM,
            version: 15,
            has_damaged_pages: self.has_damaged_page,
            directory: "15-1".into(),
            needs: base.into_iter().collect(),
            flaw: None,
            is_misdated: false,
        };
        let (real, tablespaces) = (self.real, self.tablespaces.clone());
        Stored {
            backup,
            real,
            tablespaces,
            is_listed: false,
            has_manifest: false,
            has_files: true,
            is_corrupt: false,
        }
    }

    /// Returns whether there is a new backup.
    fn back_up(&mut self, kind: Kind) -> Result<bool, Broken> {
        self.rebuild_catalog();
        self.remove_unfinished();
        let new = self.new_backup(kind);
        let label = new.backup.label.clone();
        if label <= self.highest_label {
            return Err(Broken::ScheduleStopped);
        }
        self.stored.push(new);
        if self.is_interrupted() {
            return Ok(false);
        }
        if self.is_full {
            self.remove_unfinished();
            let has_remains = self.find(&label).is_some();
            return if has_remains {
                Err(Broken::Remains)
            } else {
                Ok(false)
            };
        }
        let new = self.stored.last_mut().expect("pushed");
        (new.is_listed, new.has_manifest) = (true, true);
        self.tell(format!("backup {label}"));
        self.highest_label = label;
        Ok(true)
    }

    fn try_out(&mut self, view: &View) {
        let backup = view.coverage.usable.last().expect("a trial needs a backup");
        let reach = self.reach(self.find(&backup.label).expect("listed"));
        let is_good = self.has_room_for_trials && self.is_intact(backup) && reach == self.next;
        let assigned = Some(Assignment {
            member: "a".into(),
            on_leader: false,
            timeline: self.history.timeline,
            must_reach: Some(Lsn(self.next * SIZE - 1)),
            backup: None,
            started: None,
        });
        self.real += 60_000;
        self.record.trial = Some(TrialOrder {
            assigned,
            ..TrialOrder::default()
        });
        self.record.end_trial(Trial {
            id: self.real.unsigned_abs(),
            member: "a".into(),
            at: self.now(),
            backup: is_good.then(|| backup.label.clone()),
            reached: None,
            seconds: 0,
            error: (!is_good).then(String::new),
            no_room: !self.has_room_for_trials,
        });
        self.tell(format!("trial of {}: {is_good}", backup.label));
    }

    fn verify(&mut self, view: &View, occasion: &Occasion, proves: bool) {
        let reads = !self.has(Former::NeverVerifies);
        let listed = view.survey.catalog.backups.iter();
        let damaged = self
            .archive
            .iter()
            .filter(|(_, is_intact)| !**is_intact && reads);
        self.outcome = Some(Outcome {
            verification: Verification {
                number: view.survey.logbook.verifications() + 1,
                trial: occasion.trial,
                at: self.now(),
                ..Verification::default()
            },
            backups: listed
                .map(|it| (it.label.clone(), self.is_intact(it) || !reads))
                .collect(),
            damaged_wal: damaged
                .map(|(name, _)| format!("15-1/{}", file_name(*name)))
                .collect(),
            proves,
        });
        self.has_hidden_damage = false;
        self.tell("a verification");
    }
}
