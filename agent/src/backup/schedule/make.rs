//! Makes the backups that are due or requested, on the primary.

use super::job::{Job, Timer};
use super::{Service, described, reading};
use crate::backup::repository::Progress;
use crate::clock;
use crate::postgres::PgContext;
use anyhow::{Result, ensure};
use garden_backup::due::Schedules;
use garden_backup::record::Record;
use garden_backup::{Access, Attempt, Kind, Running, Work};
use garden_client::etcd::EtcdClient;
use garden_report::rest::Published;
use proto::time::WallTime;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The first and the longest pause between two backups that nobody has requested.
const PAUSES: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(3600));

#[derive(Default)]
pub(super) struct Maker {
    running: Option<Making>,
    /// Also holds back a backup that is still due after its success.
    pause: Timer,
    /// An outcome that etcd does not have yet.
    unsaved: Option<Attempt>,
    /// When the last backup has succeeded.
    made: Option<WallTime>,
    /// When it was last true that no backup was due.
    content_at: WallTime,
    /// When a listing has last shown that. Without a listing no backup is due either, although one may be missing.
    covered_at: Option<WallTime>,
    /// That success is reported only together with a listing that has the backup.
    pub awaits_listing: bool,
}

struct Making {
    shown: watch::Receiver<Running>,
    /// Gives the new backup's label; `None` after an interruption.
    job: Job<Option<String>>,
}

impl Maker {
    /// Ends the running backup, which stays due.
    pub fn cancel(&mut self) {
        if self.running.take().is_some() {
            tracing::info!("the backup is interrupted, and will be repeated");
        }
        self.retry_now();
    }

    pub fn retry_now(&mut self) {
        self.pause = Timer::default();
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn last_attempt(&self, record: &Record) -> Option<Attempt> {
        let stored = record.last_backup_attempt.as_ref();
        let unsaved = self.unsaved.as_ref().filter(|_| !self.awaits_listing);
        unsaved.or(stored).cloned()
    }
}

/// Whether the primary is about to stop. A backup would compete with its checkpoints for the disk.
fn must_yield(status: &Published) -> bool {
    !super::is_primary(status) || status.requests.shutdown || status.preparation.is_some()
}

async fn back_up(
    (ctx, etcd): (PgContext, EtcdClient),
    kind: Kind,
    shown: watch::Sender<Running>,
    cancel: &CancellationToken,
) -> Result<String> {
    let repository = reading::open(&ctx.config())?;
    let access = repository.claim(&ctx, &etcd, false, cancel).await?;
    ensure!(
        access == Access::Writes,
        "this cluster does not write to the repository"
    );
    let progress = |progress: Progress| {
        shown.send_modify(|shown| {
            shown.done_bytes = progress.done_bytes;
            shown.total_bytes = Some(progress.total_bytes);
        });
    };
    repository.backup(&ctx, kind, &progress, cancel).await
}

impl Service {
    pub(super) fn next_backup(&self) -> Option<(WallTime, Kind)> {
        let (server, coverage) = (self.primary.server()?, self.coverage.as_ref()?);
        let schedules = Schedules {
            full: self.config.backup.full,
            incremental: self.config.backup.incremental,
        };
        // While listings fail, the last one lacks that backup, which must not be made again and again.
        if let Some(made) = self.maker.made.filter(|_| self.reader.has_failed()) {
            return schedules.next(Some((made, made)), made, clock::wall());
        }
        schedules.due(
            coverage,
            server.since.max(self.maker.content_at),
            self.maker.covered_at,
            clock::wall(),
        )
    }

    pub(super) fn running_backup(&self) -> Option<Running> {
        let making = self.maker.running.as_ref()?;
        Some(making.shown.borrow().clone())
    }

    pub(super) async fn collect_backup(&mut self) {
        if self.store.in_procedure {
            self.maker.cancel();
        }
        let making = self.maker.running.as_mut();
        if let Some((id, result)) = making.and_then(|m| Some((m.shown.borrow().id, m.job.ended()?)))
        {
            match result.transpose() {
                None => self.maker.cancel(),
                Some(Err(_)) if must_yield(&self.status) => self.maker.cancel(),
                Some(result) => self.end_backup(id, result),
            }
        }
        // A former leader's outcome could replace a newer one.
        self.maker
            .unsaved
            .take_if(|_| self.primary.server().is_none());
        if let Some(attempt) = self.maker.unsaved.clone()
            && !self.maker.awaits_listing
            && self.status.view.is_some()
            && self.store.update(|r| r.end_backup(attempt.clone())).await
        {
            self.maker.unsaved = None;
        }
    }

    fn end_backup(&mut self, id: u64, result: Result<String>) {
        let (backup, error) = match result {
            Ok(label) => {
                tracing::info!("backup {label} is complete");
                self.reader.list_again();
                (self.maker.made, self.maker.awaits_listing) = (Some(clock::wall()), true);
                (Some(label), None)
            }
            Err(error) => {
                let text = described(&error);
                tracing::warn!("the backup has failed: {text}");
                // The cluster may have lost the repository.
                self.reader.look_again();
                (None, Some(text))
            }
        };
        self.maker.running = None;
        self.maker.pause.back_off(PAUSES);
        self.maker.unsaved = Some(Attempt {
            id,
            at: clock::wall(),
            backup,
            error,
        });
    }

    /// Only the listing shows whether the backup that has just ended has met damaged pages.
    pub(super) fn note_listed_backup(&mut self) {
        if !self.reader.is_settled() || !std::mem::take(&mut self.maker.awaits_listing) {
            return;
        }
        let newest =
            (self.reader.contents()).and_then(|listed| listed.survey.catalog.backups.last());
        if newest.is_some_and(|backup| backup.has_damaged_pages) {
            self.ctx.damage.suspect(None);
        }
    }

    pub(super) fn start_backup(&mut self) {
        let is_free =
            !self.maker.is_running() && !self.keeper.is_expiring() && !self.store.in_procedure;
        let archives = self.primary.server().is_some_and(|server| server.archives);
        if !is_free || !archives || !self.reader.is_settled() || must_yield(&self.status) {
            return;
        }
        let answered = self.maker.unsaved.as_ref().map(|attempt| attempt.id);
        let order = self.store.record.backup;
        let order = order.filter(|order| Some(order.id) > answered);
        let due = self.next_backup().filter(|(at, _)| *at <= clock::wall());
        if due.is_none() {
            self.maker.content_at = clock::wall();
            self.maker.covered_at = self.coverage.as_ref().map(|_| clock::wall());
            self.maker.retry_now();
        }
        let has_base = self.coverage.as_ref().is_some_and(|c| c.last.is_some());
        let (id, kind) = match (order, due) {
            (Some(order), _) if has_base => (order.id, order.kind),
            (Some(order), _) => (order.id, Kind::Full),
            (None, Some((_, kind)))
                if self.maker.pause.is_due() && !self.ctx.archiving.is_stuck() =>
            {
                (self.store.new_id(), kind)
            }
            (None, _) => return,
        };
        tracing::info!("starting a backup: {kind}");
        let (progress, shown) = watch::channel(Running {
            id,
            what: Work::Backup,
            member: self.status.settings.me.clone(),
            since: clock::wall(),
            activity: format!("{kind} backup"),
            done_bytes: 0,
            total_bytes: None,
        });
        let tools = (self.ctx.clone(), self.store.etcd.client().clone());
        let mut published = self.published.clone();
        // The job watches the status itself, because a round may be waiting for etcd. A backup that stalls ends by itself.
        let job = Job::spawn(&self.wake, Duration::MAX, |cancel| async move {
            let yields = async { drop(published.wait_for(|now| must_yield(now)).await) };
            tokio::select! {
                result = back_up(tools, kind, progress, &cancel) => result.map(Some),
                () = yields => Ok(None),
            }
        });
        self.maker.running = Some(Making { shown, job });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_outlasts_a_doubt_of_the_leader_but_not_its_lock() {
        let settings = support::rest::settings(Default::default());
        let mut status = Published::starting(settings.into(), clock::now());
        (status.writable, status.leader_until) = (true, Some(clock::now()));
        assert!(!must_yield(&status));
        status.leader_until = None;
        assert!(must_yield(&status));
    }
}
