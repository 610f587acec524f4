//! Whether what the primary archives can be fetched again on this member.

use super::profile::session;
use crate::archive::fetch::{Found, fetch};
use crate::postgres::PgContext;
use crate::postgres::jobs::archive;
use garden_report::rest::preflight::{Problem, Topic};

const LAST: &str = "SELECT current_setting('archive_command'), last_archived_wal, pg_is_in_recovery() FROM pg_stat_archiver \
    WHERE current_setting('archive_mode') <> 'off'";

pub(super) async fn problem(ctx: &PgContext) -> Option<Problem> {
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
    let text = format!(
        "restore_command {what} {name}, which was archived last. Check that both commands use the same archive on all members"
    );
    Some(Problem::new(Topic::Setting, text))
}
