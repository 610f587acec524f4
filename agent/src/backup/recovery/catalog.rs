//! Chooses a backup from the repository's catalog before anything changes, and restores its files.

use super::{
    Attempts, Programs, Purpose, Request, damaged_wal, fallback, files, fits, systems, tablespaces,
};
use crate::backup::repository::{Destination, Progress, Repository, Unreadable};
use crate::postgres::pgdata::controldata;
use crate::postgres::pgdata::wal_end::segment;
use anyhow::{Context, Result, bail, ensure};
use garden_backup::Backup;
use garden_backup::catalog::{ArchivedTimeline, Catalog};
use garden_backup::choice::{Archive, Base, Branch, Damage, Plan, Refusal, choose_with};
use garden_backup::clock::is_future;
use garden_backup::mark::Mark;
use jiff::Timestamp;
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline};

/// What the repository has of one system identifier.
struct Found {
    backups: Vec<Backup>,
    timelines: Vec<ArchivedTimeline>,
    led: Vec<(Timeline, Timestamp)>,
}

/// What [`restore`] would do.
pub(super) async fn plan(
    programs: &Programs,
    repository: &Repository,
    request: &Request,
) -> Result<Plan> {
    let found = read(programs, repository, request).await?;
    fitting(
        programs,
        repository,
        request,
        (&found, &Attempts::default()),
    )
    .await
}

/// Restores the right backup, and returns the plan and the `restore_command`.
pub(super) async fn restore(
    programs: &Programs,
    repository: &Repository,
    request: &Request,
    attempts: &Attempts,
) -> Result<(Plan, String)> {
    let found = read(programs, repository, request).await?;
    let mut plan = fitting(programs, repository, request, (&found, attempts)).await?;
    let label = &plan.backup.label;
    let instead = attempts.failed.last();
    let instead = instead.map(|damaged| format!(" instead of the damaged {}", damaged.label));
    let activity = format!("restoring backup {label}{}", instead.unwrap_or_default());
    programs.doing(activity.as_str());
    let mapped = (request.purpose != Purpose::Cluster).then(|| tablespaces::below(&request.dir));
    let progress = |now: Progress| {
        let (done, total) = (now.done_bytes >> 20, now.total_bytes >> 20);
        programs.doing(format!("{activity}: {done} of {total} MB"));
    };
    let destination = Destination {
        dir: &request.dir,
        tablespaces: mapped.as_deref(),
        locks: &request.work.join("locks"),
        accept_damage: request.preference.accept_damage,
    };
    let restored = repository.restore(label, &destination, &progress, &programs.cancel);
    restored.await.map_err(|error| match error.downcast() {
        Ok(Unreadable(cause)) => fallback::blame(&plan.backup, Damage::Failed(cause)),
        Err(error) => error,
    })?;
    let copy = request.server(programs).programs;
    files::adopt(&copy, request).await?;
    let archive = found.archive(controldata::read_all(&copy.ctx).await?.wal_segment);
    plan.archived = archive.end_of(&plan.history);
    if request.target.time().is_some() {
        let dated = found.backups.iter().filter(|backup| !backup.is_misdated);
        plan.marks.extend(dated.map(Mark::from));
        let system = plan.marks.first().map(|mark| mark.system);
        let last = repository.mark(&programs.cancel).await;
        plan.marks.extend(
            last.filter(|it| Some(it.system) == system && !is_future(it.at, crate::clock::wall())),
        );
    }
    damaged_wal::forget(&request.work)?;
    let command = damaged_wal::skipping(&repository.restore_command(), &request.work);
    Ok((plan, command))
}

/// The plan, unless its backup is known not to fit on the disk.
async fn fitting(
    programs: &Programs,
    repository: &Repository,
    request: &Request,
    (found, attempts): (&Found, &Attempts),
) -> Result<Plan> {
    let mut archive = found.archive(found.segment_bytes());
    for backup in &mut archive.backups {
        if let Some(failed) = attempts.failed.iter().find(|it| it.label == backup.label) {
            backup.damage.clone_from(&failed.damage);
        }
    }
    let (whose, target) = (&request.history, request.target.time());
    let plan = choose_with(
        &archive,
        whose,
        target,
        attempts.too_late,
        &request.preference,
    )?;
    if let Err(error) = fits(&request.dir, plan.backup.bytes) {
        // The size includes the tablespaces, which a cluster has on other disks.
        let has_tablespaces = repository.has_tablespaces(&plan.backup.label, &programs.cancel);
        if request.purpose != Purpose::Cluster || !has_tablespaces.await? {
            return Err(error);
        }
    }
    Ok(plan)
}

async fn read(programs: &Programs, repository: &Repository, request: &Request) -> Result<Found> {
    programs.doing("reading the repository");
    let cancel = &programs.cancel;
    let catalog = repository.survey(cancel).await?.catalog;
    ensure!(
        !catalog.backups.is_empty(),
        "{} in {}, stanza {}",
        Refusal::Empty,
        repository.location(),
        repository.stanza()
    );
    let (chosen, owner) = tokio::try_join!(
        system(programs, repository, request, &catalog),
        repository.owner(cancel)
    )?;
    let (system, timelines) = chosen;
    let backups = Vec::from_iter(
        catalog
            .backups
            .into_iter()
            .filter(|backup| backup.system == system),
    );
    let installed = programs.ctx.major_version().await?;
    let version = backups.last().map_or(installed, |backup| backup.version);
    files::same_version(version, installed)?;
    let led = owner
        .iter()
        .flat_map(|owner| &owner.led)
        .filter(|led| led.system == system);
    let mut led = Vec::from_iter(led.map(|led| (led.timeline, time(led.began))));
    led.sort_unstable();
    Ok(Found {
        backups,
        timelines,
        led,
    })
}

/// The database system to recover, with its archive. Fails if only another one has a backup from before the target.
async fn system(
    programs: &Programs,
    repository: &Repository,
    request: &Request,
    catalog: &Catalog,
) -> Result<(SystemId, Vec<ArchivedTimeline>)> {
    let archive = |system| repository.timelines_in(catalog, system, &programs.cancel);
    if let Some(label) = &request.preference.backup {
        let named = catalog.backups.iter().find(|backup| backup.label == *label);
        let system = request.system().or(named.map(|backup| backup.system));
        let system = system.filter(|system| catalog.knows(*system));
        let system = system.ok_or_else(|| Refusal::NoSuchBackup(label.clone()))?;
        return Ok((system, archive(system).await?));
    }
    let target = request.target.time();
    let until = WallTime(target.map_or(i64::MAX, Timestamp::as_millisecond));
    let is_earlier = |it: &&Backup| target.is_none() || it.stop <= until && !it.is_misdated;
    let earlier = || catalog.backups.iter().filter(is_earlier);
    let last = earlier().next_back();
    let mut archives = Vec::new();
    if let Some(last) = last.filter(|_| request.system().is_none() && target.is_some()) {
        let databases = catalog.databases.iter().map(|database| database.system);
        for system in databases.skip_while(|system| *system != last.system) {
            if archives.iter().all(|(known, _)| *known != system) {
                archives.push((system, archive(system).await?));
            }
        }
    }
    let then = systems::in_use(&archives, last.map(|backup| backup.system), until);
    let oldest = catalog.backups.first().filter(|_| last.is_none());
    let system = (request.system().or(then))
        .or(oldest.map(|backup| backup.system))
        .or(catalog.current().map(|database| database.system))
        .context(Refusal::Empty)?;
    let mut databases = catalog.databases.iter();
    let Some(database) = databases.find(|database| database.system == system) else {
        bail!(
            "the repository belongs to another cluster: it has nothing of the system identifier {system}"
        );
    };
    if let Some(other) = last.filter(|_| earlier().all(|backup| backup.system != system)) {
        let timelines = archive(other.system).await?;
        let is_reachable = systems::in_use(&[(other.system, timelines.clone())], None, until);
        let is_reachable = is_reachable.is_some() && request.system().is_some();
        let end = systems::left_at(&timelines, until).filter(|_| !is_reachable);
        bail!(
            "a major upgrade has changed the cluster to PostgreSQL {new}, of which there is no backup from before the target. \
             For the data of PostgreSQL {old}, without any commit of version {new}, run \
             `garden-agent recover --to {to} --accept-short --into DIR --bin-dir PROGRAMS_OF_{old} CONFIG`",
            new = database.version,
            old = other.version,
            to = end.map(time).or(target).unwrap_or(time(other.stop)),
        );
    }
    match archives.into_iter().find(|(known, _)| *known == system) {
        Some(read) => Ok(read),
        None => Ok((system, archive(system).await?)),
    }
}

fn time(wall: WallTime) -> Timestamp {
    Timestamp::from_millisecond(wall.0).unwrap_or(Timestamp::MAX)
}

impl Found {
    /// The catalog lacks the size of a segment. Almost always, only one size fits the names of the backups' files.
    fn segment_bytes(&self) -> u64 {
        const USUAL: u64 = 16 << 20;
        let fits = |size: &u64| {
            let mut backups = self.backups.iter();
            backups.all(|backup| {
                segment(backup.timeline, backup.start_lsn, *size) == backup.first_segment
            })
        };
        let mut sizes = [USUAL].into_iter().chain((20..=30).map(|bits| 1 << bits));
        sizes.find(fits).unwrap_or(USUAL)
    }

    fn archive(&self, segment_bytes: u64) -> Archive {
        let begin = |name: &String| {
            let hex = |at: usize| u64::from_str_radix(name.get(at..at + 8)?, 16).ok();
            Some(Lsn((hex(8)? << 32).saturating_add(hex(16)? * segment_bytes)))
        };
        let backups = self.backups.iter().map(Base::from);
        let branches = self.timelines.iter().map(|archived| Branch {
            timeline: archived.timeline,
            history: archived.history.clone(),
            began: archived.began.map(time),
            last: archived.last.as_ref().and_then(begin),
            last_at: archived.last_at.map(time),
        });
        Archive {
            backups: backups.collect(),
            branches: branches.collect(),
            led: self.led.clone(),
        }
    }
}
