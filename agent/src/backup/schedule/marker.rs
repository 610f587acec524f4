//! Records in the repository up to which time the archive is complete. The printed range ends there, so a recovery to
//! its end needs no later commit.
//!
//! The worst case: a former writer replaces the mark until its next claim. A recovery to the last seconds then asks for
//! `--accept-short`.

use super::job::{Job, Timer};
use super::{Service, reading};
use garden_backup::mark::Mark;
use std::time::Duration;

/// The pause after a write, and the longest one after failures.
const PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));

const LIMIT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Marker {
    /// The last mark that the repository has confirmed.
    pub stored: Option<Mark>,
    /// Why the last write has failed.
    pub error: Option<String>,
    writing: Option<Job<Mark>>,
    pause: Timer,
}

impl Service {
    pub(super) fn mark_archive(&mut self) {
        let marker = &mut self.marker;
        if let Some(result) = marker.writing.as_mut().and_then(Job::ended) {
            marker.writing = None;
            marker.error = result.as_ref().err().map(super::described);
            match result {
                Ok(mark) => {
                    marker.stored = Some(mark);
                    marker.pause.set(PAUSES.0);
                }
                Err(_) => marker.pause.back_off(PAUSES),
            }
        }
        let is_free = marker.writing.is_none() && marker.pause.is_due();
        let mark = self.primary.server().and_then(|server| server.mark);
        let is_new =
            |mark: &Mark| is_free && self.coverage.is_some() && marker.stored != Some(*mark);
        let Some(mark) = mark.filter(is_new) else {
            return;
        };
        let config = self.config.clone();
        marker.writing = Some(Job::spawn(&self.wake, LIMIT, |cancel| async move {
            let (repository, data_dir) = (reading::open(&config)?, &config.postgresql.data_dir);
            repository.store_mark(&mark, data_dir, &cancel).await?;
            Ok(mark)
        }));
    }
}
