//! Saves and counts diverged WAL before a rewind or a reinitialization discards it.
//!
//! `segments` finds the WAL, `copy` saves it, `count` reads it, `names` names its tables, and `store` keeps a report on
//! each divergence. `last_wal` saves WAL that cannot be compared.

mod copy;
mod count;
pub(super) mod last_wal;
mod names;
mod segments;
mod store;

pub(in crate::postgres) use store::expire;

use super::stop::{self, Stop};
use super::wipe::By;
use crate::clock;
use crate::postgres::connect::{self, lineage};
use crate::postgres::pgdata::{self, controldata};
use crate::postgres::shared::{JobCx, JobError, ProcessSet};
use garden_report::lost::Tail;
use proto::core::seen::{DataDir, Failure, Upstream};
use proto::ids::MemberName;
use proto::time::WallTime;
use segments::Diverged;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The timeout for the query in [`adds_wal`].
const QUERY_LIMIT: Duration = Duration::from_secs(2);

/// The WAL that only this member has.
pub(crate) enum Found {
    /// There is none.
    Nothing,
    /// The report on it.
    Diverged(Box<Tail>),
    /// The data directory is incomplete, or the check has failed.
    Unknown,
}

/// Saves and counts the local WAL that `leader` lacks. A server that still writes or receives WAL is stopped first, as
/// `stop` says. Any other server keeps running, so that table names can be looked up.
///
/// # Errors
/// [`JobError::Cancelled`] also if the operator must first approve discarding the WAL; the
/// monitoring samples then report the pending approval. An unreadable data directory or an
/// unreachable leader is always an error. Other failures are errors only if approval is required.
pub(crate) async fn keep(
    job: &JobCx,
    leader: &Upstream,
    by: By<'_>,
    stop: &Stop,
) -> Result<Found, JobError> {
    let ctx = job.ctx();
    let asks = by != By::Operator && ctx.cluster().native.rewind_needs_approval;
    ctx.lost.load(ctx).await;
    match pgdata::inspect(ctx).await {
        DataDir::Initialised => {}
        // The disk may only be slow. The HA rules retry this kind of failure, and do not count it
        // as a failed rewind.
        DataDir::Unreadable(why) => {
            let why = format!("cannot check the local data directory for diverged WAL: {why}");
            return Err(JobError::Failed(Failure::SourceUnavailable(why)));
        }
        // After an interrupted rewind, `pg_wal` mixes the WAL of two servers. The diverged WAL was recorded before that
        // rewind.
        DataDir::Unfinished(_) | DataDir::Empty | DataDir::Unknown => {
            return job.check().map(|()| Found::Unknown);
        }
    }
    let tail = match examine(job, leader, by, stop).await {
        Ok(tail) => tail,
        Err(JobError::Failed(why) | JobError::Diagnosed(why, _))
            if !asks && !matches!(why, Failure::SourceUnavailable(_)) =>
        {
            tracing::warn!(%why, "cannot check for WAL that only this member has; none is saved");
            return job.check().map(|()| Found::Unknown);
        }
        Err(err) => return Err(err),
    };
    job.check()?;
    let Some(mut tail) = tail else {
        return Ok(Found::Nothing);
    };
    tail.approved |= by == By::Operator;
    tail.awaits_approval = asks && tail.may_hold_commits() && !tail.approved;
    tail.expires = expiry(ctx.cluster().native.lost_wal_keep_days);
    let waits = tail.awaits_approval;
    ctx.lost.put(ctx, tail.clone()).await;
    if waits {
        return Err(JobError::Cancelled);
    }
    Ok(Found::Diverged(Box::new(tail)))
}

/// When a new report on discarded WAL expires. It lasts at least a day, because the next job reads the operator's
/// approval from it.
fn expiry(days: u64) -> WallTime {
    let millis = i64::try_from(days.max(1).saturating_mul(86_400_000)).unwrap_or(i64::MAX);
    WallTime(clock::wall().0.saturating_add(millis))
}

/// Returns the report on the diverged WAL, new or from an earlier attempt; `None` if no WAL has diverged.
async fn examine(
    job: &JobCx,
    leader: &Upstream,
    by: By<'_>,
    stop: &Stop,
) -> Result<Option<Tail>, JobError> {
    let ctx = job.ctx();
    let theirs = lineage::ask(ctx, MemberName::from("leader"), leader).await;
    let theirs = theirs.map_err(|err| JobError::source(&err))?;
    let find = async || {
        let control = controldata::read_all(ctx).await?;
        if control.data.system_id != theirs.system_id {
            return Ok(None);
        }
        let (dir, history) = (ctx.data_dir(), theirs.history.clone());
        job.blocking(move || segments::find(&dir, &control, &history))
            .await
    };
    let mut found = find().await?;
    if found.is_some() && adds_wal(job).await {
        stop::halt(job, stop).await?;
        found = find().await?;
    }
    let Some(wal) = found else {
        return Ok(None);
    };
    job.phase("saving diverged WAL").await;
    let until = Instant::now() + ctx.cluster().native.lost_wal_timeout.duration();
    let name = store::name(wal.fork.timeline, wal.fork.at, wal.end_timeline);
    if let Some(known) = ctx.lost.named(&name) {
        // Keep the earlier attempt's report unless more commits are found now: crash recovery may have removed segments
        // since.
        let has_more = async {
            if !known.complete {
                return false;
            }
            let now = count::run(job, &wal, until).await.0.tail();
            (now.commits, now.prepared) > (known.commits, known.prepared)
        };
        let saving = save_again(job, &wal, &name, known.clone(), by, until);
        if let (false, tail) = tokio::join!(has_more, saving) {
            return Ok(Some(tail));
        }
    }
    record(job, leader, &wal, &name, until).await
}

/// Saves the diverged segments again if some were left out: the operator may have freed space or raised a limit since.
async fn save_again(
    job: &JobCx,
    wal: &Diverged,
    name: &str,
    mut tail: Tail,
    by: By<'_>,
    until: Instant,
) -> Tail {
    // Save again if nothing was saved. Repeat a partial save only if an approval or an automatic reinit depends on it,
    // because repeating it would delay every retry of a rewind.
    let decides = tail.approved || tail.awaits_approval || matches!(by, By::AutoReinit(_));
    let is_useful = tail.saved_bytes == 0 || (wal.whole && decides);
    if is_useful && tail.not_kept.is_some() && tail.may_hold_commits() {
        let dir = store::root(job.ctx()).join(name);
        let saved = copy::run(job, wal, &dir, until).await;
        if saved.bytes > tail.saved_bytes {
            note_saved(job, wal, &dir, saved, &mut tail);
        }
    }
    tail
}

fn note_saved(job: &JobCx, wal: &Diverged, dir: &Path, saved: copy::Saved, tail: &mut Tail) {
    (tail.saved_bytes, tail.not_kept) = (saved.bytes, saved.not_kept);
    if saved.bytes > 0 {
        tail.directory = Some(dir.display().to_string());
        tail.inspect = Some(count::command_line(job.ctx(), wal, dir, saved.bytes));
    }
}

/// Whether the local server is a primary or receives WAL. Also `true` if it does not respond.
async fn adds_wal(job: &JobCx) -> bool {
    let query = "SELECT NOT pg_catalog.pg_is_in_recovery() \
        OR EXISTS (SELECT FROM pg_catalog.pg_stat_wal_receiver)";
    let ask = async {
        let client = connect::superuser(job.ctx()).await.ok()?;
        client.query_one(query, &[]).await.ok()?.try_get(0).ok()
    };
    job.shared.process_set() != ProcessSet::Empty
        && timeout(QUERY_LIMIT, ask).await != Ok(Some(false))
}

async fn record(
    job: &JobCx,
    leader: &Upstream,
    wal: &Diverged,
    name: &str,
    until: Instant,
) -> Result<Option<Tail>, JobError> {
    let ctx = job.ctx();
    let dir = store::root(ctx).join(name);
    let (mut saved, (counter, complete)) = tokio::join!(
        copy::run(job, wal, &dir, until),
        count::run(job, wal, until)
    );
    job.check()?;
    let mut tail = Tail {
        member: ctx.config().name.as_str().into(),
        timeline: wal.fork.timeline,
        end_timeline: wal.end_timeline,
        complete,
        recorded: clock::wall(),
        ..counter.tail()
    };
    if !tail.may_hold_commits() {
        store::remove(dir.clone()).await;
        if tail.end.some().is_none() {
            return Ok(None);
        }
        saved = copy::Saved::nothing("it contains no commit");
    }
    tail.end = tail.end.max(tail.fork);
    note_saved(job, wal, &dir, saved, &mut tail);
    let leader = complete.then_some(leader);
    names::fill_in(job, leader, &counter, &mut tail.tables).await;
    log(&tail);
    Ok(Some(tail))
}

fn log(tail: &Tail) {
    let (timeline, from, to) = (tail.timeline.0, tail.fork, tail.end);
    if !tail.may_hold_commits() {
        tracing::info!(timeline, %from, %to, "the WAL that only this member has contains no commit");
        return;
    }
    tracing::warn!(
        timeline,
        %from,
        %to,
        commits = tail.commits,
        prepared = tail.prepared,
        complete = tail.complete,
        first = tail.first_commit.map(WallTime::to_iso),
        last = tail.last_commit.map(WallTime::to_iso),
        saved_in = tail.directory,
        not_kept = tail.not_kept,
        "rejoining discards commits that only this member has; see `gardenctl lost`"
    );
}
