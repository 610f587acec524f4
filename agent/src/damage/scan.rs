//! Reads all pages of a database slowly, and notes those with a wrong checksum as suspects.

use super::files::Directory;
use super::page::Reading;
use super::{Server, Status, blocking};
use crate::postgres::PgContext;
use crate::postgres::context::damage::{Findings, Page, Scope};
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pages that are read at once.
const BATCH: u32 = 256;

/// The least time for a page: 64 MB a second with the usual size.
const PAGE_TIME: Duration = Duration::from_micros(128);

/// How many pages are kept of one file, and in all. A few are enough to name a table.
const OF_FILE_MAX: usize = 16;
const KEPT_MAX: usize = 1024;

/// The pause before a scan is repeated that could not read everything.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Runs the scans that become due, one at a time.
pub(super) async fn run(ctx: &PgContext, mut status: Status) {
    let mut findings = ctx.damage.subscribe();
    while findings
        .wait_for(|found| !found.due.is_empty())
        .await
        .is_ok()
        && is_up(&mut status).await
    {
        ctx.damage
            .change(|found| found.running = found.due.pop_first());
        let Some(scope) = ctx.damage.findings().running else {
            continue;
        };
        let what = match scope {
            Scope::Database(0) => String::from("the shared catalogs"),
            Scope::Database(oid) => format!("the database with OID {oid}"),
            Scope::All => String::from("all databases"),
        };
        tracing::info!("a checksum failure was reported: scanning {what}");
        let failure = match scan(ctx, scope, &mut status).await {
            Ok(pages) => {
                tracing::info!("the scan of {what} has read {pages} pages");
                None
            }
            Err(error) => {
                tracing::warn!("the scan of {what} is incomplete, and will be repeated: {error}");
                Some(error.to_string())
            }
        };
        let has_failed = failure.is_some();
        ctx.damage.change(|found| {
            let ended = found.running.take();
            found.due.extend(ended.filter(|_| has_failed));
            found.failure = failure;
        });
        if has_failed {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Waits until PostgreSQL runs, and no planned stop needs the disk. False if the agent exits.
async fn is_up(status: &mut Status) -> bool {
    let waited = status.wait_for(|now| Server::of(now).is_some() && now.preparation.is_none());
    waited.await.is_ok()
}

/// Returns the number of pages. An unreadable file fails the scan only at its end.
async fn scan(ctx: &PgContext, scope: Scope, status: &mut Status) -> io::Result<usize> {
    let Some(data) = Directory::of(ctx).await? else {
        return Ok(0);
    };
    let lister = data.clone();
    let (mut pages, mut failure) = (0, None);
    for file in blocking(move || lister.list(scope)).await? {
        match scan_file(ctx, &data, &file, status).await {
            Ok(count) => pages += count,
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    failure.map_or(Ok(pages), Err)
}

/// Whether each page of these files is valid now. One that is being written gets a second to become so.
pub(crate) async fn are_intact(ctx: &PgContext, files: Vec<String>) -> io::Result<bool> {
    let Some(data) = Directory::of(ctx).await? else {
        return Ok(false);
    };
    let read = move || {
        for file in files {
            for (block, mut reading) in (0..).zip(data.read(&file, 0..u32::MAX)?) {
                if let Reading::Wrong(_) = reading {
                    std::thread::sleep(Duration::from_secs(1));
                    let file = file.clone();
                    reading = data.reread(&Page { file, block })?;
                }
                if let Reading::Wrong(_) = reading {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    };
    blocking(read).await
}

async fn scan_file(
    ctx: &PgContext,
    data: &Directory,
    file: &str,
    status: &mut Status,
) -> io::Result<usize> {
    let mut pages = 0;
    for first in (0..u32::MAX - BATCH).step_by(BATCH as usize) {
        if !is_up(status).await {
            return Err(io::Error::other("the agent exits"));
        }
        let (began, data, path) = (Instant::now(), data.clone(), file.to_owned());
        let readings = blocking(move || data.read(&path, first..first + BATCH)).await?;
        pages += readings.len();
        let is_wrong = |(_, reading): &(u32, &Reading)| matches!(reading, Reading::Wrong(_));
        let wrong = Vec::from_iter(
            (first..)
                .zip(&readings)
                .filter(is_wrong)
                .map(|(block, _)| block),
        );
        if !wrong.is_empty() {
            ctx.damage.change(|found| note(found, file, &wrong));
        }
        // A slow disk is left alone for half of the time.
        let (took, count) = (
            began.elapsed(),
            u32::try_from(readings.len()).unwrap_or(BATCH),
        );
        sleep(took.max((PAGE_TIME * count).saturating_sub(took))).await;
        if count < BATCH {
            break;
        }
    }
    Ok(pages)
}

fn note(found: &mut Findings, file: &str, wrong: &[u32]) {
    let known = || found.confirmed.iter().chain(&found.suspects);
    let room = OF_FILE_MAX.saturating_sub(known().filter(|page| page.file == file).count());
    let room = room.min(KEPT_MAX.saturating_sub(known().count()));
    let pages = wrong.iter().map(|block| Page {
        file: file.to_owned(),
        block: *block,
    });
    let new = Vec::from_iter(
        pages.filter(|page| !found.confirmed.contains(page) && !found.suspects.contains(page)),
    );
    found.is_partial |= new.len() > room;
    found.suspects.extend(new.into_iter().take(room));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ruined_file_leaves_room_for_other_tables() {
        let mut found = Findings::default();
        note(&mut found, "base/5/10", &[1, 2]);
        assert!(!found.is_partial);
        note(&mut found, "base/5/10", &Vec::from_iter(0..5000));
        note(&mut found, "base/5/11", &[1]);
        assert_eq!(
            (found.suspects.len(), found.is_partial),
            (OF_FILE_MAX + 1, true)
        );
    }
}
