//! Whether what the primary archives can be fetched again on this member, and whether another server archives there.

use super::profile::session;
use crate::archive::fetch::{Found, fetch};
use crate::postgres::PgContext;
use crate::postgres::jobs::archive;
use crate::postgres::pgdata::history;
use garden_report::rest::preflight::{Problem, Topic};
use proto::wal::Timeline;

const LAST: &str = "SELECT current_setting('archive_command'), last_archived_wal, pg_is_in_recovery() FROM pg_stat_archiver \
    WHERE current_setting('archive_mode') <> 'off'";

/// A WAL file's name begins with its timeline.
const TIMELINE: &str = "SELECT CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END";

pub(super) async fn problem(ctx: &PgContext) -> Option<Problem> {
    match unusable(ctx).await {
        // The history file may be missing for the same reason.
        Some(problem) => Some(problem),
        // The timelines in another cluster's repository are that cluster's.
        None if crate::repository::only_reads(&ctx.config()).await => None,
        None => foreign_timeline(ctx).await,
    }
}

/// Looks for the timeline after the primary's. Every promotion takes the first number that the archive lacks.
async fn foreign_timeline(ctx: &PgContext) -> Option<Problem> {
    let (restore, dir) = (archive::restore_command(ctx)?, ctx.data_dir());
    let row = session(ctx, None)
        .await?
        .query_one(TIMELINE, &[])
        .await
        .ok()?;
    let own = Timeline(u32::from_str_radix(row.try_get::<_, &str>(0).ok()?, 16).ok()?);
    let name = history::name(own.next());
    let found = tokio::spawn(async move { fetch(&dir, &restore, &name, None).await });
    let text = format!(
        "the archive has timeline {}, which no leader created; the cluster is on timeline {own}. A copy or a manually promoted \
         server archives there, and a recovery to the latest timeline would return its data. Stop its archiving. \
         `gardenctl switchover` then begins a later timeline",
        own.next()
    );
    (found.await.ok()?.ok()? == Found::Whole).then(|| Problem::new(Topic::Archive, text))
}

async fn unusable(ctx: &PgContext) -> Option<Problem> {
    let row = session(ctx, None)
        .await?
        .query_opt(LAST, &[])
        .await
        .ok()??;
    let command: &str = row.try_get(0).ok()?;
    let is_standby: bool = row.try_get(2).ok()?;
    if !command.is_empty() && archive::is_placeholder(command) {
        let text = "archive_mode is on, but archive_command discards the WAL, so there is no point-in-time recovery";
        return (!is_standby).then(|| Problem::new(Topic::Setting, text));
    }
    if crate::repository::only_reads(&ctx.config()).await {
        return None;
    }
    let name = match is_standby {
        true => ctx.archiving.state().leaders_last.clone(),
        false => row.try_get::<_, String>(1).ok(),
    };
    // Some tools do not return backup labels and partial segments.
    let name = name.filter(|name| name.len() == 24)?;
    let (restore, dir, wanted) = (archive::restore_command(ctx)?, ctx.data_dir(), name.clone());
    let system = ctx.archiving.state().report.ledger.system();
    // A task of its own removes the file even if the caller stops waiting.
    let found = tokio::spawn(async move { fetch(&dir, &restore, &wanted, system).await });
    let what = match found.await.ok()?.ok()? {
        Found::Whole => return None,
        Found::Nothing => String::from("cannot fetch"),
        Found::Short(bytes) => format!("fetches only {bytes} bytes of"),
        Found::Foreign => String::from("fetches another cluster's file for"),
    };
    let advice = match crate::repository::is_gate(command) {
        true => "`gardenctl backup list` checks the repository",
        false => "Check that both commands use the same archive on all members",
    };
    let text = format!("restore_command {what} {name}, which was archived last. {advice}");
    Some(Problem::new(Topic::Archive, text))
}
