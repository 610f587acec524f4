//! Archives placeholder history files for skipped timeline numbers.
//!
//! A restore with `recovery_target_timeline = latest` tries the history files in the archive one after the other, and
//! stops at the first number that is missing (PostgreSQL source, `findNewestTimeLine`). A promotion may skip a number
//! ([`history::occupy`]); the restore would then end before that failover, without an error. PostgreSQL archives only
//! files that it has made itself, so the agent of the primary archives a file for each number that was skipped.
//!
//! If that search ended on a skipped number, no restore would work and no standby would start. So the agent archives
//! these files only after the history of the primary's own timeline, and the highest first.

use super::archive;
use crate::postgres::conf::limited;
use crate::postgres::connect;
use crate::postgres::context::PgContext;
use crate::postgres::context::chain;
use crate::postgres::pgdata::history;
use crate::postgres::shared::FIRST_COMMITS;
use crate::postgres::shared::Shared;
use crate::postgres::shared::tool;
use garden_client::disk;
use proto::wal::Timeline;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The first pause between attempts. It doubles each time.
const PAUSE: Duration = Duration::from_millis(100);

/// The longest pause between attempts.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Most archive commands reject a file that is already archived, and without a `restore_command`
/// the agent cannot check whether the file is archived. After this many attempts it assumes that
/// the file is in the archive.
const TRIES_MAX: u32 = 10;

/// The primary's timeline and archive settings.
struct Archive {
    timeline: Timeline,
    store: String,
    library: bool,
    restore: String,
}

/// Starts archiving the missing history files in the background, unless that is already in progress.
pub(crate) fn fill(shared: &Shared) {
    if shared.filling.swap(true, Ordering::Relaxed) {
        return;
    }
    let (ctx, filling) = (shared.ctx.clone(), shared.filling.clone());
    tokio::spawn(async move {
        tokio::time::sleep(FIRST_COMMITS).await;
        until_whole(&ctx).await;
        filling.store(false, Ordering::Relaxed);
    });
}

async fn until_whole(ctx: &PgContext) {
    let (mut pause, mut told) = (PAUSE, String::new());
    for tries in 1.. {
        match attempt(ctx, tries).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(why) if why == told => {}
            Err(why) => {
                tracing::warn!(
                    "a timeline history file may be missing from the archive, so a restore may end on an old timeline. The agent will retry; \
                     checking or archiving the file failed: {why}"
                );
                told = why;
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Returns `true` when no history file is missing, and `false` if the caller must try again later.
async fn attempt(ctx: &PgContext, tries: u32) -> Result<bool, String> {
    let Ok(asked) = ask(ctx).await else {
        return Ok(false);
    };
    let Some(archive) = asked else {
        return Ok(true);
    };
    let dir = ctx.data_dir();
    let (looked, timeline) = (dir.clone(), archive.timeline);
    let gaps = on_disk(move || history::gaps(&looked, timeline)).await?;
    let Some(gaps) = gaps else {
        return Ok(false);
    };
    for number in gaps.into_iter().rev() {
        if !is_there(&dir, &archive, number).await? && !store(&dir, &archive, number, tries).await?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Queries the timeline and the archive settings. `None` for a standby, or a server that does not archive.
async fn ask(ctx: &PgContext) -> Result<Option<Archive>, Box<dyn std::error::Error + Send + Sync>> {
    let client = connect::superuser(ctx).await?;
    let setting = |name| format!("COALESCE(pg_catalog.current_setting('{name}', true), '')");
    let sql = format!(
        "SELECT CASE WHEN NOT pg_catalog.pg_is_in_recovery() THEN \
           pg_catalog.left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 8) END, {}, {}, {}, {}",
        setting("archive_mode"),
        setting("archive_command"),
        setting("archive_library"),
        setting("restore_command"),
    );
    let row = client.query_one(&sql, &[]).await?;
    let timeline: Option<String> = row.try_get(0)?;
    let text = |i: usize| row.try_get::<_, String>(i);
    let timeline = timeline.and_then(|hex| u32::from_str_radix(&hex, 16).ok());
    let off = text(1)? == "off";
    Ok(timeline.filter(|_| !off).map(|timeline| Archive {
        timeline: Timeline(timeline),
        store: text(2).unwrap_or_default(),
        library: text(3).is_ok_and(|library| !library.is_empty()),
        restore: limited::owners(&text(4).unwrap_or_default()),
    }))
}

/// The path of the history file's `.ready` or `.done` file in `archive_status`.
fn status(dir: &Path, number: Timeline, mark: &str) -> PathBuf {
    let name = history::name(number);
    dir.join(format!("pg_wal/archive_status/{name}.{mark}"))
}

async fn is_there(dir: &Path, archive: &Archive, number: Timeline) -> Result<bool, String> {
    if archive.restore.is_empty() {
        let done = status(dir, number, "done");
        return on_disk(move || Ok(done.exists())).await;
    }
    let (name, limit) = (history::name(number), archive::ONE_FILE_LIMIT);
    let never = CancellationToken::new();
    let found = archive::has(dir, &archive.restore, &name, limit, &never).await;
    found.map_err(|err| chain(&err))
}

/// Archives one history file. Returns `false` if it is not archived yet, for example because it is queued for
/// PostgreSQL's archiver.
async fn store(
    dir: &Path,
    archive: &Archive,
    number: Timeline,
    tries: u32,
) -> Result<bool, String> {
    let (name, taken) = (history::name(number), dir.to_owned());
    on_disk(move || history::prepare_for_archive(&taken, number)).await?;
    if archive.library {
        // The archiver gets stuck on a file that the archive has with different content, so only files known to be
        // missing are queued.
        let mark = status(dir, number, "ready");
        let known = !archive.restore.is_empty();
        on_disk(move || {
            if known {
                std::fs::write(mark, "")
            } else {
                Ok(())
            }
        })
        .await?;
        return match known {
            true => Ok(false),
            false if tries >= TRIES_MAX => Ok(true),
            false => Err(format!(
                "cannot check without a restore_command whether {name} is archived: copy it from pg_wal to the archive"
            )),
        };
    }
    if archive.store.is_empty() {
        return Ok(false);
    }
    let script = archive::script(dir, &archive.store, &format!("pg_wal/{name}"), &name);
    match tool::succeed(script, &CancellationToken::new()).await {
        Ok(_) => {
            tracing::info!("archived {name}, a placeholder for a skipped timeline number");
        }
        Err(_) if archive.restore.is_empty() && tries >= TRIES_MAX => {}
        Err(err) => {
            return Err(format!(
                "archive_command failed for {name}: {}",
                chain(&err)
            ));
        }
    }
    let done = status(dir, number, "done");
    on_disk(move || std::fs::write(done, "")).await?;
    Ok(true)
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let done = disk::on_disk(work).await;
    done.ok_or("the disk does not answer")?
        .map_err(|err| chain(&err))
}
