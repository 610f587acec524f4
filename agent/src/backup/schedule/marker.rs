//! Keeps two small files in the repository current.
//!
//! The mark says up to which time the archive is complete. The printed range ends there, so a recovery to its end needs
//! no later commit. The settings are for a restore after the loss of all hosts.
//!
//! The worst case: a former writer replaces a file until its next claim. A recovery to the last seconds then asks for
//! `--accept-short`, or new hosts get that writer's settings.

use super::job::{Job, Timer};
use super::{Service, reading};
use garden_backup::contents::StoredSettings;
use garden_client::disk;
use std::io::ErrorKind;
use std::time::Duration;

/// The pause after a write, and the longest one after failures.
const PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));

const LIMIT: Duration = Duration::from_secs(120);

/// One of the files.
pub(super) struct Marker<T> {
    /// The last content that the repository has confirmed.
    pub stored: Option<T>,
    /// Why the last write has failed.
    pub error: Option<String>,
    writing: Option<Job<T>>,
    pause: Timer,
}

impl<T> Default for Marker<T> {
    fn default() -> Self {
        Self {
            stored: None,
            error: None,
            writing: None,
            pause: Timer::default(),
        }
    }
}

impl<T: PartialEq + Send + 'static> Marker<T> {
    /// Collects the last write. Returns `wanted` if it is to be written now.
    fn due(&mut self, wanted: Option<T>) -> Option<T> {
        if let Some(result) = self.writing.as_mut().and_then(Job::ended) {
            self.writing = None;
            self.error = result.as_ref().err().map(super::described);
            match result {
                Ok(content) => {
                    self.stored = Some(content);
                    self.pause.set(PAUSES.0);
                }
                Err(_) => self.pause.back_off(PAUSES),
            }
        }
        let is_free = self.writing.is_none() && self.pause.is_due();
        wanted.filter(|wanted| is_free && self.stored.as_ref() != Some(wanted))
    }

    /// The content cannot be made. The next one is written even if it is the same, which ends the error.
    fn fail(&mut self, why: String) {
        (self.stored, self.error) = (None, Some(why));
    }
}

impl Service {
    pub(super) fn mark_archive(&mut self) {
        let mark = self.primary.server().and_then(|server| server.mark);
        let Some(mark) = self.marker.due(self.coverage.as_ref().and(mark)) else {
            return;
        };
        let config = self.config.clone();
        self.marker.writing = Some(Job::spawn(&self.wake, LIMIT, |cancel| async move {
            let (repository, data_dir) = (reading::open(&config)?, &config.postgresql.data_dir);
            repository.store_mark(&mark, data_dir, &cancel).await?;
            Ok(mark)
        }));
    }

    pub(super) async fn store_settings(&mut self) {
        // An etcd from a backup has older settings than those in force.
        let is_current = self.coverage.is_some() && self.status.newer_settings.is_empty();
        let (mut wanted, mut unread) = (None, None);
        if let Some(view) = self.status.view.clone().filter(|_| is_current) {
            let config = self.config.clone();
            let read = disk::on_disk(move || garden_ctl::secrets_in_use(&config)).await;
            // Settings without the certificate would let an outdated kept directory pass.
            match read.unwrap_or_else(|| Err(ErrorKind::TimedOut.into())) {
                Ok(secrets) => wanted = StoredSettings::of(&view, secrets),
                Err(err) => unread = Some(err),
            }
        }
        let due = self.settings.due(wanted);
        if let Some(err) = unread {
            self.settings.fail(format!(
                "the settings are not stored, because client.crt cannot be read: {err}"
            ));
        }
        let Some(settings) = due else {
            return;
        };
        let config = self.config.clone();
        self.settings.writing = Some(Job::spawn(&self.wake, LIMIT, |cancel| async move {
            let (repository, data_dir) = (reading::open(&config)?, &config.postgresql.data_dir);
            let stored = repository.store_settings(&settings, data_dir, &cancel);
            stored.await.map(|()| settings)
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_content_is_written_again_after_a_failure() {
        let mut marker = Marker {
            stored: Some(1),
            ..Marker::default()
        };
        assert_eq!(marker.due(Some(1)), None);
        marker.fail("unreadable".into());
        assert_eq!(marker.due(None), None);
        assert_eq!(marker.error.as_deref(), Some("unreadable"));
        assert_eq!(marker.due(Some(1)), Some(1));
    }
}
