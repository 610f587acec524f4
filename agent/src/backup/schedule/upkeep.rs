//! The leader's care for what the repository holds: it verifies files, keeps the logbook, and removes what has expired.
//!
//! An expiry runs alone. A verification runs beside backups, because it can take hours. The worst case: while the
//! logbook cannot be written, only this agent knows what the last verification has found.

use super::job::{Job, Timer};
use super::{Service, described, reading};
use crate::clock;
use anyhow::ensure;
use garden_backup::coverage::{Contents, Coverage};
use garden_backup::expiry::{self, Plan};
use garden_backup::logbook::{Logbook, News, Outcome};
use garden_backup::retention::{Retention, Setting};
use garden_backup::upkeep::{Occasion, Prover, Upkeep};
use garden_backup::{Access, Running, State, Work};
use proto::time::WallTime;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The first and the longest pause after a failed expiry, and after a verification that has not helped.
const EXPIRY_PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));
const VERIFY_PAUSES: (Duration, Duration) = (Duration::from_secs(30), Duration::from_hours(6));

#[derive(Default)]
pub(super) struct Keeper {
    plan: Plan,
    /// The listing has more than the repository's logbook.
    has_news: bool,
    expiring: Option<Job<()>>,
    next_expiry: Timer,
    expiry_error: Option<String>,
    verifying: Option<(WallTime, Job<Outcome>)>,
    next_verification: Timer,
    verification_error: Option<String>,
    /// Why the last verification was begun.
    occasion: Occasion,
    outcome: Option<Outcome>,
}

impl Keeper {
    pub fn is_expiring(&self) -> bool {
        self.expiring.is_some()
    }

    pub fn retry_now(&mut self) {
        (self.next_expiry, self.next_verification) = Default::default();
    }
}

impl Service {
    /// What the logbook should have besides its present content.
    fn news(&self, contents: &Contents) -> News {
        let (backup, local) = (&self.config.backup, &self.config.overrides.local);
        let is_own = local.iter().any(|key| key == "garden.backup.keep");
        let member = if is_own {
            self.status.settings.me.as_str()
        } else {
            ""
        };
        let trial = self.store.record.last_trial.as_ref();
        News {
            setting: Setting {
                keep: backup.keep,
                source: format!("{} {member}", contents.writer),
                has_options: backup.has_retention_options,
                of_options: backup.former_keep,
                is_switched_off: backup
                    .ignored_options
                    .iter()
                    .any(|(name, _)| name == "expire-auto"),
            },
            inherited_days: contents.inherited_days,
            proved: trial
                .filter(|it| it.error.is_none())
                .and_then(|it| it.backup.clone()),
            outcome: self.keeper.outcome.clone(),
        }
    }

    /// Judges the last listing by all that is known now.
    pub(super) fn judge(&mut self) -> Option<Coverage> {
        let now = clock::wall();
        (self.keeper.plan, self.keeper.has_news) = Default::default();
        let news = self.news(self.reader.contents()?);
        let (contents, stored) = self.reader.contents_mut()?;
        // A mistake in the section may hide `keep`.
        if self.config.backup.problem.is_none() {
            contents.survey.note(stored, &news, now);
        }
        let has_news = contents.survey.logbook != *stored;
        let coverage = self.reader.coverage(self.primary.lineage()?)?;
        self.keeper.plan = expiry::plan(&self.reader.contents()?.survey, &coverage.sound, now);
        self.keeper.has_news = has_news;
        Some(coverage)
    }

    pub(super) fn upkeep(&self) -> Option<Upkeep<'_>> {
        Some(Upkeep {
            schedule: self.config.backup.verify,
            has_method: self.config.commands.restore_method.is_some(),
            record: &self.store.record,
            survey: &self.reader.contents()?.survey,
            coverage: self.coverage.as_ref()?,
            plan: &self.keeper.plan,
        })
    }

    fn occasion(&self) -> Option<Occasion> {
        self.upkeep()?.verification(clock::wall())
    }

    pub(super) fn collect_upkeep(&mut self) {
        let keeper = &mut self.keeper;
        if self.store.in_procedure {
            (keeper.expiring, keeper.verifying) = (None, None);
        }
        if let Some(result) = keeper.expiring.as_mut().and_then(Job::ended) {
            keeper.expiring = None;
            keeper.expiry_error = result.as_ref().err().map(described);
            match &keeper.expiry_error {
                Some(text) => {
                    tracing::warn!("the upkeep of the repository has failed: {text}");
                    keeper.next_expiry.back_off(EXPIRY_PAUSES);
                }
                None => keeper.next_expiry.set(Duration::ZERO),
            }
            self.reader.list_again();
        }
        if let Some(result) = keeper.verifying.as_mut().and_then(|(_, job)| job.ended()) {
            keeper.verifying = None;
            keeper.verification_error = result.as_ref().err().map(described);
            keeper.next_verification.back_off(VERIFY_PAUSES);
            match result {
                Ok(outcome) => keeper.outcome = Some(outcome),
                Err(error) => tracing::warn!("the verification has failed: {error:#}"),
            }
            self.reader.list_again();
        }
    }

    pub(super) fn start_upkeep(&mut self) {
        if self.store.in_procedure || !self.reader.is_settled() || self.keeper.is_expiring() {
            return;
        }
        let keeper = &self.keeper;
        // A trial may be reading what would expire.
        let is_tried = self
            .store
            .record
            .trial
            .as_ref()
            .is_some_and(|it| it.assigned.is_some());
        let removes = !keeper.plan.expired.is_empty() && !is_tried;
        if (removes || keeper.has_news) && keeper.next_expiry.is_due() && !self.maker.is_running() {
            return self.start_expiry(removes);
        }
        if self.coverage.is_some() && !removes && !keeper.has_news {
            self.keeper.expiry_error = None;
        }
        let Some(occasion) = self.occasion().filter(|_| self.keeper.verifying.is_none()) else {
            return;
        };
        if occasion != self.keeper.occasion {
            self.keeper.next_verification = Timer::default();
        }
        if self.keeper.next_verification.is_due() {
            self.start_verification(occasion);
        }
    }

    fn start_expiry(&mut self, removes: bool) {
        let (Some(contents), Some(server)) = (self.reader.contents(), self.primary.server()) else {
            return;
        };
        let (news, own) = (
            self.news(contents),
            (server.lineage.clone(), server.archived),
        );
        // A verification would take the removed files for damage. It stays due.
        if removes && self.keeper.verifying.take().is_some() {
            self.keeper.next_verification = Timer::default();
        }
        let (ctx, etcd) = (self.ctx.clone(), self.store.etcd.client().clone());
        let (config, known) = (self.config.clone(), self.reader.logbook());
        let work = move |cancel: CancellationToken| async move {
            let repository = reading::open(&config)?;
            let access = repository.claim(&ctx, &etcd, false, &cancel).await?;
            ensure!(
                access == Access::Writes,
                "this cluster does not write to the repository"
            );
            // Nothing is removed by an old listing.
            let (mut contents, stored) =
                reading::list(&config, Some((own.0.system, own.1)), &known, &cancel).await?;
            let now = clock::wall();
            contents.survey.note(&stored, &news, now);
            let coverage = Coverage::of(&own.0, &contents, None, now);
            let plan = expiry::plan(&contents.survey, &coverage.sound, now);
            let store =
                || repository.store_logbook(&contents.survey.logbook, ctx.data_dir(), &cancel);
            if !removes || plan.expired.is_empty() {
                return store().await;
            }
            // A full repository takes the logbook only after the expiry.
            let is_stored = store().await.is_ok();
            repository.remove_expired(&plan.expired, &cancel).await?;
            if is_stored { Ok(()) } else { store().await }
        };
        self.keeper.expiring = Some(Job::spawn(&self.wake, Duration::MAX, work));
    }

    fn start_verification(&mut self, occasion: Occasion) {
        let Some(survey) = self.reader.contents().map(|it| it.survey.clone()) else {
            return;
        };
        let (config, data_dir) = (self.config.clone(), self.ctx.data_dir());
        let proves = self.upkeep().map(Upkeep::prover) == Some(Prover::Verification);
        let Occasion { trial, urgent } = occasion.clone();
        tracing::info!("verifying the files of the repository");
        let job = Job::spawn(&self.wake, Duration::MAX, |cancel| async move {
            let (repository, began) = (reading::open(&config)?, clock::now());
            let mut outcome = repository
                .verify(&survey, (urgent.as_deref(), &data_dir), &cancel)
                .await?;
            let done = &mut outcome.verification;
            (done.trial, done.at, done.seconds) =
                (trial, clock::wall(), clock::now().since(began).as_secs());
            tracing::info!("the verification has ended after {} s", done.seconds);
            Ok(Outcome { proves, ..outcome })
        });
        (self.keeper.occasion, self.keeper.verifying) = (occasion, Some((clock::wall(), job)));
    }

    /// A verification is shown as the last step of its trial.
    pub(super) fn running_verification(&self) -> Option<Running> {
        Some(Running {
            id: self.keeper.occasion.trial.unwrap_or_default(),
            what: Work::Trial,
            member: self.status.settings.me.clone(),
            since: self.keeper.verifying.as_ref()?.0,
            activity: "verifying the files of the repository".into(),
            done_bytes: 0,
            total_bytes: None,
        })
    }

    pub(super) fn describe_upkeep(&self, state: &mut State) {
        let (keeper, backup) = (&self.keeper, &self.config.backup);
        let ignored = backup.ignored_options.iter();
        state.ignored_options = ignored
            .map(|(name, advice)| (name.clone(), (*advice).to_owned()))
            .collect();
        let Some(logbook) = self
            .coverage
            .as_ref()
            .and(self.reader.contents())
            .map(|it| &it.survey.logbook)
        else {
            return;
        };
        let Logbook {
            retention,
            verification,
            ..
        } = logbook;
        state.last_verification.clone_from(verification);
        state
            .verification_error
            .clone_from(&keeper.verification_error);
        let has_failed = keeper.verification_error.is_some()
            && self.occasion().as_ref() == Some(&keeper.occasion);
        // A restore learns the result only from the logbook, which a running backup delays.
        let stored = self.reader.stored().verifications();
        let is_unsaved = keeper
            .outcome
            .as_ref()
            .is_some_and(|it| it.verification.number > stored);
        let is_saving = is_unsaved
            && keeper.expiry_error.is_none()
            && !self.maker.is_running()
            && !self.reader.has_failed();
        state.verification_is_due =
            is_saving || keeper.verifying.is_some() || (self.occasion().is_some() && !has_failed);
        state.retention = retention.as_ref().and_then(|it| it.applied);
        state.awaits_keep = retention.is_some() && state.retention.is_none();
        state.keep_is_ignored = backup
            .keep
            .zip(state.retention)
            .is_some_and(|(keep, it)| Retention::from(keep) != it);
        state.expiry_is_held = self.upkeep().is_some_and(Upkeep::is_stuck);
        let errors = [
            &keeper.expiry_error,
            &self.marker.error,
            &self.settings.error,
        ];
        state.expiry_error = errors.into_iter().find_map(Clone::clone);
    }
}
