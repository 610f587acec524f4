//! Lets a backup wait for its WAL as long as the archiver makes progress. pgBackRest's own limit is a fixed time.
//!
//! The worst case: an archiver that is slow but steady keeps a backup running for up to a day for each segment.

use super::{Repository, blocking, failure};
use crate::postgres::observe::archiver;
use anyhow::{Result, ensure};
use garden_backup::catalog::ArchivedTimeline;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The highest value that pgBackRest accepts.
pub(super) const NO_TIMEOUT: &str = "--archive-timeout=86400";

/// How long the archiver may finish no file, unless `options` has an `archive-timeout`.
const PATIENCE: Duration = Duration::from_secs(60);

const EVERY: Duration = Duration::from_secs(2);

/// The names of the first and the last segment for which pgBackRest waits.
pub(super) type Awaited = (String, String);

/// Reads a line such as `INFO: check archive for segment(s) A:B`.
pub(super) fn awaited(line: &str) -> Option<Awaited> {
    let names = line
        .split_once("INFO: check archive for ")?
        .1
        .split_whitespace()
        .last()?;
    let (first, last) = names.split_once(':').unwrap_or((names, names));
    Some((first.to_owned(), last.to_owned()))
}

fn has_all(archived: &ArchivedTimeline, (first, last): &Awaited) -> bool {
    let mut holes = archived.holes.iter();
    archived.first.as_ref().is_some_and(|it| it <= first)
        && archived.last.as_ref() >= Some(last)
        && holes.all(|hole| hole.after >= *last || hole.before <= *first)
}

/// Why the WAL is missing, if the archiver has `left` files to finish. `is_ours`: the agent has supplied its command.
fn not_archived(is_ours: bool, left: usize, patience: Duration, said: Option<String>) -> String {
    let why = match (is_ours, left) {
        (false, _) => String::from("check archive_command"),
        (true, 0) => String::from(
            "it was dropped above garden.backup.wal_limit, or a setting in PostgreSQL's own files has sent it elsewhere",
        ),
        (true, _) => format!(
            "no file could be stored there for {}",
            proto::time::human(patience)
        ),
    };
    let said = said.map(|said| format!(". The last attempt has failed: {said}"));
    format!(
        "{}: {why}{}",
        failure::NOT_ARCHIVED,
        said.unwrap_or_default()
    )
}

/// How many files the archiver has yet to finish, up to this segment.
async fn queued(data_dir: &Path, last: &str) -> Result<usize> {
    let (dir, last) = (
        data_dir.join("pg_wal/archive_status"),
        format!("{last}.ready"),
    );
    blocking(move || {
        let names = std::fs::read_dir(dir)?
            .flatten()
            .map(|entry| entry.file_name().to_string_lossy().into_owned());
        Ok(names
            .filter(|name| name.ends_with(".ready") && *name <= last)
            .count())
    })
    .await
}

impl Repository {
    /// Ends only with an error. Sets `is_busy` while pgBackRest has a reason to be silent.
    pub(super) async fn until_stuck(
        &self,
        data_dir: &Path,
        mut awaited: watch::Receiver<Option<Awaited>>,
        is_busy: &AtomicBool,
        cancel: &CancellationToken,
    ) -> Result<()> {
        loop {
            let segments = awaited.borrow_and_update().clone();
            let Some(segments) = segments else {
                awaited.changed().await?;
                continue;
            };
            tokio::select! {
                changed = awaited.changed() => changed?,
                result = self.attend(data_dir, &segments, is_busy, cancel) => {
                    result?;
                    awaited.changed().await?;
                }
            }
        }
    }

    /// Ends when the segments have arrived, and pgBackRest has had the time to notice that.
    async fn attend(
        &self,
        data_dir: &Path,
        segments: &Awaited,
        is_busy: &AtomicBool,
        cancel: &CancellationToken,
    ) -> Result<()> {
        let mut options = self.settings.options.iter();
        let own = options.find(|(name, _)| name == "archive-timeout");
        // The configuration has converted any unit.
        let own = own.and_then(|(_, seconds)| seconds.reveal().parse().ok());
        let patience = own.map_or(PATIENCE, Duration::from_secs);
        let began = Instant::now();
        let (mut left, mut moved) = (usize::MAX, began);
        while moved.elapsed() < patience {
            is_busy.store(true, Ordering::Relaxed);
            tokio::time::sleep(EVERY).await;
            let now = queued(data_dir, &segments.1).await?;
            if now < std::mem::replace(&mut left, now) {
                moved = Instant::now();
            }
        }
        // pgBackRest prints nothing when it has found them, so it may be copying already.
        let archive = self.timelines(cancel).await?;
        let is_ours = self.settings.supplied.contains(&"archive_command");
        ensure!(
            archive.iter().any(|it| has_all(it, segments)),
            not_archived(
                is_ours,
                left,
                patience,
                archiver::last_error(data_dir.into()).await
            )
        );
        // Its pauses between two looks grow with the time that it has waited.
        let until = Instant::now() + began.elapsed();
        while Instant::now() < until {
            is_busy.store(true, Ordering::Relaxed);
            tokio::time::sleep(EVERY).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_backup::listing::Listing;
    use proto::time::WallTime;

    #[test]
    fn only_the_operators_own_archive_command_is_blamed() {
        for (is_ours, left) in [(true, 0), (true, 3), (false, 0), (false, 3)] {
            let told = not_archived(is_ours, left, PATIENCE, None);
            assert_eq!(told.contains("archive_command"), !is_ours, "{told}");
        }
    }

    #[test]
    fn a_backup_needs_each_segment_of_its_range() {
        let name = |number: u32| format!("00000001{number:016X}");
        let mut listing = Listing::default();
        for number in [2, 3, 5, 6] {
            listing.add(&format!("{}-ab.zst", name(number)), WallTime(0));
        }
        let archive = listing.finish(Vec::new());
        for (text, expected) in [
            (format!("prior segment {}", name(3)), true),
            (format!("segment {}", name(4)), false),
            (format!("segment(s) {}:{}", name(5), name(6)), true),
            (format!("segment(s) {}:{}", name(3), name(5)), false),
            (format!("segment(s) {}:{}", name(6), name(7)), false),
        ] {
            let segments =
                awaited(&format!("P00   INFO: check archive for {text}\n")).expect("read");
            assert_eq!(has_all(&archive[0], &segments), expected, "{text}");
        }
    }
}
