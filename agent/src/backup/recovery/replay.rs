//! Replays the archive, and compares where recovery has ended with where it should have ended.

use super::{
    History, Leash, Private, Purpose, Request, Source, Target, damaged_wal, examine, files, method,
    tablespaces,
};
use crate::postgres::fetch_wal;
use crate::postgres::pgdata::wal_end::segment;
use crate::postgres::pgdata::{controldata, history};
use anyhow::{Error, Result, bail, ensure};
use garden_backup::choice::{Base, Plan};
use jiff::{SignedDuration, Timestamp};
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::path::Path;

/// Without `hot_standby`, the server accepts connections only once it has reached the target. With `archive_mode` and no
/// command, it keeps its first files for the cluster that it may become, and none of those that it has fetched. The
/// SQLSTATE in its log shows whether the data has caused a failure.
const RECOVERY: [&str; 5] = [
    "log_line_prefix=%e ",
    "hot_standby=off",
    "archive_mode=on",
    "recovery_target_action=promote",
    "default_transaction_read_only=on",
];

/// The server keeps no WAL beyond its last checkpoint.
const RECYCLING: [&str; 2] = ["archive_mode=off", "wal_keep_size=0"];

const SHORT: &str = "recovery ended before configured recovery target";

/// Where a recovery has ended.
pub(super) struct End {
    pub system: SystemId,
    /// That of the copy's own timeline.
    pub history: TimelineHistory,
    pub position: Lsn,
    /// The timeline of the last replayed record. `history` may name the target timeline instead.
    replayed: Timeline,
    pub last_commit: Option<Timestamp>,
    /// What the copy lacks, if the operator has accepted that.
    pub shortfall: Option<String>,
}

/// Starts a recovered copy, unless it runs.
pub async fn reopen(copy: &Private, purpose: Purpose) -> Result<()> {
    let mut settings = settings(purpose);
    // It has marked its history file for a later archive, and needs none of the WAL that it writes from now on.
    if purpose == Purpose::Copy {
        settings.extend(RECYCLING);
    }
    copy.start(&settings).await
}

fn settings<'a>(purpose: Purpose) -> Vec<&'a str> {
    let mut settings = Vec::from(RECOVERY);
    if purpose == Purpose::Scratch {
        settings.extend(RECYCLING);
        // A query sets hint bits, which would write each page that it reads to the WAL.
        settings.push("full_page_writes=off");
    }
    settings
}

/// Recovers the copy, and leaves it running.
pub(super) async fn run(copy: &Private, request: &Request, plan: &Plan) -> Result<End> {
    let replay = async {
        tokio::select! {
            end = compared(copy, request, plan) => end,
            never = damaged_wal::watch(copy, request) => match never {},
        }
    };
    guarded(&request.dir, replay).await.map_err(|err| {
        let damaged = damaged_wal::found(&copy.work).into_iter();
        damaged.fold(err, |err, name| {
            err.context(format!("the WAL file {name} is damaged"))
        })
    })
}

/// Runs `replay`, during which the server in `dir` ends with this process, and cannot add a tablespace.
pub async fn guarded<T>(dir: &Path, replay: impl Future<Output = Result<T>>) -> Result<T> {
    let leash = Leash::on(dir)?;
    tablespaces::lock(dir)?;
    let end = replay.await?;
    tablespaces::unlock(dir);
    leash.release().await?;
    Ok(end)
}

async fn compared(copy: &Private, request: &Request, plan: &Plan) -> Result<End> {
    let (mut last_commit, mut shortfall) = (None, None);
    if !reaches(copy, request, request.target).await? {
        last_commit = examine::last_commit(copy);
        let text = match stopped_at(copy).filter(|at| has_more(plan, *at)) {
            Some(_) => format!(
                "the archive has a gap, and nothing after {} can be reached",
                since(last_commit)
            ),
            None => format!("the archive has no commit after {}", since(last_commit)),
        };
        shortfall = (!is_covered(copy, request, plan)).then_some(text);
        if let Some(text) = shortfall.as_ref().filter(|_| !request.accept_short) {
            bail!(
                "{text}: give an earlier time or `latest`, or add --accept-short to keep the data up to there{}",
                beyond_gap(plan)
            );
        }
        reaches(copy, request, Target::Latest).await?;
    }
    let mut end = ended(copy).await?;
    end.last_commit = end.last_commit.or(last_commit);
    let replayed = end.replayed;
    // PostgreSQL reads on in a parent's segment if that of the child is missing.
    ensure!(
        plan.history.contains(replayed, end.position),
        "the archive lacks the first WAL of the timeline after {replayed}, so recovery has run on in timeline {replayed}. \
         Wait until it is archived, give an earlier time, or accept that with --timeline {replayed}"
    );
    if let Target::Time(target) = request.target {
        ensure!(
            end.last_commit <= Some(target),
            "the archive has grown beyond the target meanwhile: repeat the command"
        );
        // Within the second of a method's backup, only a replayed commit shows that it began before the target.
        let is_before = end.last_commit.is_some()
            || matches!(request.source, Source::Repository(_))
            || plan.backup.from + SignedDuration::from_secs(1) <= target;
        ensure!(is_before, method::too_new(plan.backup.from));
    } else if request.target == Target::Latest
        && let Some(text) = missing(copy, request, plan, &end).await?
    {
        ensure!(
            request.accept_short,
            "{text}. Add --accept-short to keep the data up to there{}",
            beyond_gap(plan)
        );
        shortfall = Some(text);
    }
    Ok(End { shortfall, ..end })
}

/// Runs recovery. Returns `false` if the archive ends before the target; the server has then stopped.
async fn reaches(copy: &Private, request: &Request, target: Target) -> Result<bool> {
    let stop = match target {
        Target::Latest => None,
        Target::Time(time) => Some(format!("recovery_target_time={}", files::time_text(time))),
        Target::Before(position, _) => Some(format!("recovery_target_lsn={position}")),
    };
    let mut settings = settings(request.purpose);
    settings.extend(stop.as_deref());
    settings
        .extend(matches!(target, Target::Before(..)).then_some("recovery_target_inclusive=off"));
    copy.programs.doing("recovering");
    let mut started = copy.start(&settings).await;
    if started.is_err() && tablespaces::may_create(copy, request)? {
        tablespaces::unlock(&request.dir);
        started = copy.start(&settings).await;
    }
    match started {
        Ok(()) => Ok(true),
        Err(_) if stop.is_some() && !copy.logged(SHORT).is_empty() => Ok(false),
        Err(error) => Err(explained(copy, error)),
    }
}

/// Adds the cause of a failed recovery.
fn explained(copy: &Private, error: Error) -> Error {
    let has_logged = |text| !copy.logged(text).is_empty();
    let failure = fetch_wal::failure(&copy.work).filter(|_| has_logged("could not restore file"));
    if let Some(cause) = failure {
        Error::msg(format!("the archive has failed: {cause}"))
    } else if has_logged("stat() failed") {
        error.context(method::WRITES_ELSEWHERE)
    } else if lacks_own_wal(copy) {
        error.context(
            "the archive lacks WAL that the backup itself needs: choose a time before that backup",
        )
    } else {
        error
    }
}

/// Whether recovery has failed because the WAL from the time of the backup is missing.
pub(super) fn lacks_own_wal(copy: &Private) -> bool {
    let signs = ["could not locate required checkpoint", "WAL ends before"];
    signs.iter().any(|sign| !copy.logged(sign).is_empty())
}

async fn ended(copy: &Private) -> Result<End> {
    // The checkpoint at the end of recovery has both timelines, and the copy has had no reason for another.
    const TIMELINES: &str = "SELECT pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), \
        timeline_id::oid, prev_timeline_id::oid FROM pg_catalog.pg_control_checkpoint()";
    let row = copy.session().await?.query_one(TIMELINES, &[]).await?;
    let file: &str = row.try_get(0)?;
    let own = Timeline(u32::from_str_radix(file.get(..8).unwrap_or_default(), 16)?);
    let history = history::read(&copy.programs.ctx.data_dir(), own)?;
    let Some(fork) = history.switches.last() else {
        bail!("the copy has no timeline history");
    };
    let (checkpoint, previous) = (Timeline(row.try_get(1)?), Timeline(row.try_get(2)?));
    let has_switched = checkpoint == own && previous < own;
    Ok(End {
        system: copy.programs.identity().await?.0,
        position: fork.switch,
        replayed: if has_switched { previous } else { fork.parent },
        history,
        last_commit: examine::last_commit(copy),
        shortfall: None,
    })
}

/// The beginning of the last record that a stopped recovery has replayed.
fn stopped_at(copy: &Private) -> Option<Lsn> {
    let text = copy.logged("redo done at").pop()?;
    text.split(' ').next()?.parse().ok()
}

/// Names a damaged backup that needs less WAL than the sound one which has fallen short.
fn beyond_gap(plan: &Plan) -> String {
    let advice = |later: &Base| {
        format!(
            ". A later, damaged backup may reach further: --backup {} --accept-damage",
            later.label
        )
    };
    plan.skipped.first().map(advice).unwrap_or_default()
}

/// Whether a recovery that has stopped before its target has all commits up to that time nevertheless.
fn is_covered(copy: &Private, request: &Request, plan: &Plan) -> bool {
    let (Target::Time(time), Some(reached)) = (request.target, stopped_at(copy)) else {
        return false;
    };
    let mut marks = plan.marks.iter();
    marks.any(|mark| mark.covers(&plan.history, reached, WallTime(time.as_millisecond())))
}

/// Whether the archive has a segment after the one in which recovery has ended.
fn has_more(plan: &Plan, position: Lsn) -> bool {
    plan.archived.is_some_and(|archived| position <= archived)
}

fn since(last_commit: Option<Timestamp>) -> String {
    last_commit.map_or("the backup".into(), |time| time.to_string())
}

/// What a recovery without a target lacks. PostgreSQL takes any missing file for the end of the archive.
async fn missing(
    copy: &Private,
    request: &Request,
    plan: &Plan,
    end: &End,
) -> Result<Option<String>> {
    let must_reach = match request.history {
        History::Own { must_reach, .. } => must_reach,
        _ => None,
    };
    let is_short = match (&request.source, must_reach) {
        (_, Some(position)) if end.position < position => true,
        (Source::Method(_), None) => method::has_gap(copy, plan, end.position).await?,
        _ => has_more(plan, end.position),
    };
    if !is_short {
        return Ok(None);
    }
    let size = controldata::read_all(&copy.programs.ctx).await?.wal_segment;
    let timeline = end.history.switches.last().map(|last| last.parent);
    Ok(Some(format!(
        "the archive has a gap at the WAL file {} or the next, and nothing after {} can be reached",
        segment(timeline.unwrap_or_default(), end.position, size),
        since(end.last_commit)
    )))
}
