//! Whether what the primary archives can be fetched again.

use super::profile::session;
use crate::postgres::PgContext;
use crate::postgres::jobs::archive;
use garden_report::rest::preflight::{Problem, Topic};
use std::os::unix::fs::DirBuilderExt;
use tokio_util::sync::CancellationToken;

const LAST: &str = "SELECT current_setting('archive_command'), last_archived_wal FROM pg_stat_archiver \
    WHERE current_setting('archive_mode') <> 'off' AND NOT pg_is_in_recovery()";

pub(super) async fn problem(ctx: &PgContext) -> Option<Problem> {
    let row = session(ctx, None)
        .await?
        .query_opt(LAST, &[])
        .await
        .ok()??;
    let command: &str = row.try_get(0).ok()?;
    if !command.is_empty() && archive::is_placeholder(command) {
        return Some(Problem::new(
            Topic::Setting,
            "archive_mode is on, but archive_command discards the WAL, so there is no point-in-time recovery",
        ));
    }
    // Some tools do not return backup labels and partial segments.
    let name = row
        .try_get::<_, String>(1)
        .ok()
        .filter(|name| name.len() == 24)?;
    let (restore, dir) = (archive::restore_command(ctx)?, ctx.data_dir());
    let text = format!(
        "restore_command cannot fetch {name}, which was archived last. Check that both commands use the same archive"
    );
    // A task of its own removes the file even if the caller stops waiting.
    let fetch = tokio::spawn(async move {
        let to = std::env::temp_dir().join(format!("garden-wal-{:016x}", fastrand::u64(..)));
        std::fs::DirBuilder::new().mode(0o700).create(&to).ok()?;
        let file = to.join(&name);
        let fetched = archive::fetched_bytes(
            &dir,
            &restore,
            (&name, file.to_str()?),
            archive::ONE_FILE_LIMIT,
            &CancellationToken::new(),
        )
        .await;
        // An empty directory that stays behind does no harm.
        let _ = std::fs::remove_dir_all(to);
        fetched.ok()
    });
    fetch
        .await
        .ok()??
        .is_none()
        .then(|| Problem::new(Topic::Setting, text))
}
