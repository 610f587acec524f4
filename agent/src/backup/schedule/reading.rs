//! Finds out whether the cluster writes to its repository, and what the repository holds.
//!
//! An idle member reads a few small files every five minutes. Only the leader lists the repository: after each event that
//! may have changed it, and otherwise every three hours.

use super::handle::Reply;
use super::job::{Job, Timer};
use super::{Service, described};
use crate::backup::repository::Repository;
use crate::clock;
use anyhow::{Context, Result};
use garden_backup::coverage::{Contents, Coverage, Lineage};
use garden_backup::logbook::Logbook;
use garden_backup::ownership::Dropped;
use garden_backup::{Access, State};
use garden_config::AgentConfig;
use proto::ids::{Revision, SystemId};
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const CLAIM_EVERY: Duration = Duration::from_secs(300);

const LIST_EVERY: Duration = Duration::from_hours(3);

/// The first and the longest pause after a failure. The primary keeps its WAL until a claim succeeds.
const CLAIM_PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

const LIST_PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));

/// While `wal_limit` keeps dropping WAL, the listings are this far apart.
const DROP_MILLIS: i64 = 10_000;

/// The time limit of a claim or a listing.
const LIMIT: Duration = Duration::from_mins(30);

#[derive(Default)]
pub(super) struct Reader {
    pub access: Access,
    claiming: Option<Job<Access>>,
    /// The running claim is a take-over.
    takes_over: bool,
    next_claim: Timer,
    /// The outcome of the last claim.
    claimed: Option<Result<WallTime, String>>,
    /// The revision of the token and the leader's timeline, which a standby keeps beside its data.
    followed: (Option<Revision>, Option<Timeline>),
    listing: Option<Job<(Contents, Logbook)>>,
    next_listing: Timer,
    /// The error of the last listing.
    unlisted: Option<String>,
    contents: Option<(WallTime, Contents)>,
    /// The logbook as that listing has found it.
    stored: Logbook,
    dropped: Option<Dropped>,
    /// Whether archiving fails, and whether former leaders owe WAL.
    trouble: (bool, bool),
    /// The requests that wait for the next listing, for the running one, and for the end of the round.
    waiters: [Vec<Reply>; 3],
}

pub(super) fn open(config: &AgentConfig) -> Result<Repository> {
    Repository::of(config)?.context("garden.backup.repository is not set")
}

/// Reads the repository, and returns also its logbook as it is stored. `own` is the writer's system, and how far that has
/// archived. `known` saves reading manifests again.
pub(super) async fn list(
    config: &AgentConfig,
    own: Option<(SystemId, Lsn)>,
    known: &Logbook,
    cancel: &CancellationToken,
) -> Result<(Contents, Logbook)> {
    let repository = open(config)?;
    let Some((system, archived)) = own else {
        let survey = repository.survey(cancel).await?;
        let stored = survey.logbook.clone();
        return Ok((
            Contents {
                survey,
                ..Contents::default()
            },
            stored,
        ));
    };
    let ((survey, stored), owner) =
        tokio::try_join!(repository.examine(known, cancel), repository.owner(cancel))?;
    let owner = owner.unwrap_or_default();
    let contents = Contents {
        timelines: repository
            .timelines_in(&survey.catalog, system, cancel)
            .await?,
        room: repository.room(config.postgresql.data_dir.clone()).await?,
        survey,
        writer: owner.token,
        inherited_days: owner.inherited_days,
        complete_since: owner.complete_since,
        archived,
        dropped: None,
    };
    Ok((contents, stored))
}

impl Reader {
    /// Forgets everything, because the repository or the member's role has changed.
    pub fn start_over(&mut self) {
        let waiters = std::mem::take(&mut self.waiters);
        *self = Self::default();
        self.waiters[0].extend(waiters.into_iter().flatten());
    }

    /// Claims and lists at once.
    pub fn look_again(&mut self) {
        if !self.takes_over {
            (self.claiming, self.next_claim) = Default::default();
        }
        self.list_again();
    }

    /// Lists at once. A listing that is running may be outdated.
    pub fn list_again(&mut self) {
        (self.listing, self.next_listing) = Default::default();
        let [next, running, _] = &mut self.waiters;
        next.append(running);
    }

    /// The last listing, if this cluster is the writer.
    pub fn contents(&self) -> Option<&Contents> {
        let (_, contents) = self.contents.as_ref()?;
        (self.access == Access::Writes && !contents.writer.is_empty()).then_some(contents)
    }

    /// The same, with the logbook as it is stored.
    pub fn contents_mut(&mut self) -> Option<(&mut Contents, &Logbook)> {
        Some((&mut self.contents.as_mut()?.1, &self.stored))
    }

    /// The logbook as it is stored.
    pub fn stored(&self) -> &Logbook {
        &self.stored
    }

    /// All that is known about the backups.
    pub fn logbook(&self) -> Logbook {
        self.contents()
            .map(|it| it.survey.logbook.clone())
            .unwrap_or_default()
    }

    /// Replies when a listing that begins after now has ended. A failed claim is repeated first, because its error
    /// would outlast a repair by up to a minute.
    pub fn refresh(&mut self, reply: Reply) {
        if matches!(self.claimed, Some(Err(_))) {
            self.look_again();
        }
        self.waiters[0].retain(|waiter| !waiter.is_closed());
        self.waiters[0].push(reply);
    }

    pub fn release_waiters(&mut self) {
        for waiter in self.waiters[2].drain(..) {
            // The caller may have given up.
            let _ = waiter.send(Ok(0));
        }
    }

    /// Whether the last listing has failed.
    pub fn has_failed(&self) -> bool {
        self.unlisted.is_some()
    }

    /// Whether no listing is running or about to begin.
    pub fn is_settled(&self) -> bool {
        self.listing.is_none() && !self.next_listing.is_due()
    }

    pub fn coverage(&self, lineage: &Lineage) -> Option<Coverage> {
        Some(Coverage::of(
            lineage,
            self.contents()?,
            self.dropped.as_ref(),
            clock::wall(),
        ))
    }

    pub fn describe(&self, state: &mut State) {
        state.access = self.access.clone();
        let unclaimed = self.claimed.clone().and_then(Result::err);
        state.error = state.error.take().or(unclaimed).or(self.unlisted.clone());
        match &self.contents {
            Some((at, contents)) => {
                state.read_at = Some(*at);
                state.backups.clone_from(&contents.survey.catalog.backups);
                state.room = contents.room;
            }
            None if !state.leads => state.read_at = self.claimed.clone().and_then(Result::ok),
            None => {}
        }
    }

    fn collect_claim(&mut self) {
        let Some(result) = self.claiming.as_mut().and_then(Job::ended) else {
            return;
        };
        let was_take_over = std::mem::take(&mut self.takes_over);
        let had_failed = matches!(self.claimed, Some(Err(_)));
        self.claiming = None;
        match result {
            Ok(access) => {
                match access {
                    Access::Unknown => self.next_claim.back_off((CLAIM_PAUSES.0, CLAIM_EVERY)),
                    _ => self.next_claim.set(CLAIM_EVERY),
                }
                if access != self.access {
                    self.contents = None;
                }
                if access != self.access || had_failed {
                    self.list_again();
                }
                (self.access, self.claimed) = (access, Some(Ok(clock::wall())));
            }
            Err(error) => {
                let text = described(&error);
                if !had_failed {
                    tracing::warn!("cannot use the backup repository: {text}");
                }
                match was_take_over {
                    // The operator's command must find the error.
                    true => self.next_claim.set(CLAIM_PAUSES.1),
                    false => self.next_claim.back_off(CLAIM_PAUSES),
                }
                self.claimed = Some(Err(text));
            }
        }
    }

    fn collect_listing(&mut self) {
        let Some(result) = self.listing.as_mut().and_then(Job::ended) else {
            return;
        };
        self.listing = None;
        let [_, running, done] = &mut self.waiters;
        done.append(running);
        match result {
            Ok((contents, stored)) => {
                self.stored = stored;
                self.next_listing.set(LIST_EVERY);
                (self.contents, self.unlisted) = (Some((clock::wall(), contents)), None);
            }
            Err(error) => {
                let text = described(&error);
                if self.unlisted.is_none() && matches!(self.claimed, Some(Ok(_))) {
                    tracing::warn!("cannot list the backup repository: {text}");
                }
                self.next_listing.back_off(LIST_PAUSES);
                self.unlisted = Some(text);
            }
        }
    }
}

impl Service {
    pub(super) async fn read(&mut self) {
        self.reader.collect_claim();
        let was_listing = self.reader.listing.is_some();
        self.reader.collect_listing();
        let has_listed = was_listing && self.reader.listing.is_none();
        let has_repository = self.config.backup.repository.is_some();
        let leads = super::leads(&self.status);
        if has_repository {
            self.note_events().await;
            if self.reader.claiming.is_none() && self.reader.next_claim.is_due() {
                self.claim(false);
            }
        }
        if has_repository && leads && has_listed {
            // Work starts only between two listings, which frequent requests must not prevent.
            self.wake.notify_one();
        } else if has_repository && leads {
            self.start_listing();
        } else {
            let [next, running, done] = &mut self.reader.waiters;
            done.extend(next.drain(..).chain(running.drain(..)));
            (self.reader.listing, self.reader.contents) = (None, None);
            (self.reader.next_listing, self.reader.unlisted) = Default::default();
        }
    }

    /// Brings the next claim or listing forward after an event that may have changed its result.
    async fn note_events(&mut self) {
        let reader = &mut self.reader;
        if self.primary.server().is_none() {
            let view = self.status.last_view.as_ref();
            let leader = view.and_then(|view| view.member(view.leader_name()?));
            let timeline = leader.and_then(|leader| leader.timeline);
            let followed = (self.store.token, timeline.or(reader.followed.1));
            if std::mem::replace(&mut reader.followed, followed) != followed {
                reader.look_again();
            }
            return;
        }
        // `gardenctl join` may tell a restored cluster to take over.
        let is_told =
            std::mem::replace(&mut reader.followed.0, self.store.token) != self.store.token;
        if is_told && matches!(reader.access, Access::Reads { .. }) {
            reader.look_again();
        }
        let archiving = &self.ctx.archiving;
        let trouble = (archiving.trouble().is_some(), archiving.gap().is_some());
        let before = std::mem::replace(&mut reader.trouble, trouble);
        if let Ok(repository) = open(&self.config)
            && let Ok(dropped) = repository.dropped().await
        {
            reader.dropped = dropped;
        }
        let is_behind = reader.contents.as_ref().is_some_and(|(at, listed)| {
            listed.dropped != reader.dropped && at.millis_until(clock::wall()) >= DROP_MILLIS
        });
        let has_recovered = before.0 && !trouble.0;
        let has_failed = reader.unlisted.is_some() || matches!(reader.claimed, Some(Err(_)));
        // The gate of a former writer fails until a claim has confirmed the take-over.
        let may_be_replaced =
            trouble.0 && !before.0 && !matches!(reader.access, Access::Reads { .. });
        if (has_recovered && has_failed) || may_be_replaced {
            reader.look_again();
        } else if before.1 != trouble.1 || (is_behind && !has_failed && reader.is_settled()) {
            reader.list_again();
        }
    }

    /// The primary claims the repository. Any other member checks that it sees the same one.
    pub(super) fn claim(&mut self, take_over: bool) {
        let is_primary = self.primary.server().is_some();
        let (settings, view) = (&self.status.settings, self.status.last_view.as_ref());
        let will_be_primary = settings.cluster.standby_cluster.is_none()
            && view.is_none_or(|view| view.leader_name() == Some(&settings.me));
        if will_be_primary && !is_primary {
            return;
        }
        let (ctx, etcd) = (self.ctx.clone(), self.store.etcd.client().clone());
        let config = self.config.clone();
        let job = Job::spawn(&self.wake, LIMIT, |cancel| async move {
            let repository = open(&config)?;
            match is_primary {
                true => repository.claim(&ctx, &etcd, take_over, &cancel).await,
                false => repository.follow(&ctx, &etcd, &cancel).await,
            }
        });
        (self.reader.claiming, self.reader.takes_over) = (Some(job), take_over);
        if take_over {
            (self.reader.claimed, self.reader.unlisted) = (None, None);
        }
    }

    fn start_listing(&mut self) {
        let (reader, server) = (&mut self.reader, self.primary.server());
        let is_wanted = reader.next_listing.is_due() || !reader.waiters[0].is_empty();
        let is_early = reader.claimed.is_none()
            || self.keeper.is_expiring()
            || (reader.claiming.is_some() && matches!(reader.claimed, Some(Err(_))))
            || server.is_some_and(|server| server.awaits_handover(&self.ctx));
        if !is_wanted || is_early || reader.listing.is_some() {
            return;
        }
        let own = server.filter(|_| reader.access == Access::Writes);
        // A listing up to `archived` would not show a drop beyond it.
        let is_passed = |dropped: &Dropped| server.is_none_or(|server| server.has_passed(dropped));
        let dropped = reader.dropped.clone().filter(is_passed);
        let own = own.map(|server| (server.lineage.system, server.archived));
        let (config, known) = (self.config.clone(), reader.logbook());
        reader.listing = Some(Job::spawn(&self.wake, LIMIT, |cancel| async move {
            let (contents, stored) = list(&config, own, &known, &cancel).await?;
            Ok((
                Contents {
                    dropped,
                    ..contents
                },
                stored,
            ))
        }));
        let [next, running, _] = &mut reader.waiters;
        running.append(next);
    }
}
