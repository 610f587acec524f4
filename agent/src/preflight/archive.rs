//! Whether what the primary archives can be fetched again on this member, and whether another server archives there.

use super::query::{Failed, session};
use crate::backup::archive::fetch::{Found, fetch};
use crate::postgres::PgContext;
use crate::postgres::jobs::archive;
use crate::postgres::pgdata::history;
use garden_report::rest::preflight::{Problem, Topic};
use proto::ids::SystemId;
use proto::wal::Timeline;

const LAST: &str = "SELECT current_setting('archive_command'), last_archived_wal, pg_is_in_recovery() FROM pg_stat_archiver \
    WHERE current_setting('archive_mode') <> 'off'";

/// A WAL file's name begins with its timeline.
const TIMELINE: &str = "SELECT CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END";

pub(super) async fn problem(ctx: &PgContext) -> Result<Option<Problem>, Failed> {
    match unusable(ctx).await? {
        // The history file may be missing for the same reason.
        Some(problem) => Ok(Some(problem)),
        // The timelines in another cluster's repository are that cluster's.
        None if crate::backup::repository::only_reads(&ctx.config()).await => Ok(None),
        None => foreign_timeline(ctx).await,
    }
}

/// Runs `restore`. A task of its own removes the file even if the caller stops waiting.
async fn try_to_fetch(
    ctx: &PgContext,
    restore: String,
    name: String,
    system: Option<SystemId>,
) -> Result<Found, Failed> {
    let dir = ctx.data_dir();
    let found = tokio::spawn(async move { fetch(&dir, &restore, &name, system).await });
    found
        .await
        .ok()
        .and_then(Result::ok)
        .ok_or_else(Failed::silent)
}

/// Looks for the timeline after the primary's. Every promotion takes the first number that the archive lacks.
async fn foreign_timeline(ctx: &PgContext) -> Result<Option<Problem>, Failed> {
    let Some(restore) = archive::restore_command(ctx) else {
        return Ok(None);
    };
    let row = session(ctx, None).await?.query_one(TIMELINE, &[]).await?;
    let own: Option<&str> = row.try_get(0)?;
    let Some(own) = own
        .and_then(|hex| u32::from_str_radix(hex, 16).ok())
        .map(Timeline)
    else {
        return Ok(None);
    };
    let found = try_to_fetch(ctx, restore, history::name(own.next()), None).await?;
    let text = format!(
        "the archive has timeline {}, which no leader created; the cluster is on timeline {own}. A copy or a manually promoted \
         server archives there, and a recovery to the latest timeline would return its data. Stop its archiving. \
         `gardenctl switchover` then begins a later timeline",
        own.next()
    );
    Ok((found == Found::Whole).then(|| Problem::new(Topic::Archive, text)))
}

async fn unusable(ctx: &PgContext) -> Result<Option<Problem>, Failed> {
    let Some(row) = session(ctx, None).await?.query_opt(LAST, &[]).await? else {
        return Ok(None);
    };
    let command: &str = row.try_get(0)?;
    let is_standby: bool = row.try_get(2)?;
    if !command.is_empty() && archive::is_placeholder(command) {
        let text = "archive_mode is on, but archive_command discards the WAL, so there is no point-in-time recovery";
        return Ok((!is_standby).then(|| Problem::new(Topic::Setting, text)));
    }
    if crate::backup::repository::only_reads(&ctx.config()).await {
        return Ok(None);
    }
    let name: Option<String> = match is_standby {
        true => ctx.archiving.state().leaders_last.clone(),
        false => row.try_get(1)?,
    };
    // Some tools do not return backup labels and partial segments.
    let name = name.filter(|name| name.len() == 24);
    let Some((name, restore)) = name.zip(archive::restore_command(ctx)) else {
        return Ok(None);
    };
    let system = ctx.archiving.state().report.ledger.system();
    let what = match try_to_fetch(ctx, restore, name.clone(), system).await? {
        Found::Whole => return Ok(None),
        Found::Nothing => String::from("cannot fetch"),
        Found::Short(bytes) => format!("fetches only {bytes} bytes of"),
        Found::Foreign => String::from("fetches another cluster's file for"),
    };
    let advice = match crate::backup::repository::is_gate(command) {
        true => "`gardenctl backup list` checks the repository",
        false => "Check that both commands use the same archive on all members",
    };
    let text = format!("restore_command {what} {name}, which was archived last. {advice}");
    Ok(Some(Problem::new(Topic::Archive, text)))
}
