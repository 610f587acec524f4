//! The events of this member that etcd does not have yet. A file keeps them across a restart of the agent.

use crate::postgres::pgdata::{remove_durably, write_durably};
use garden_client::disk::{on_disk, read_small};
use garden_config::layout::beside;
use garden_report::events::Event;
use std::path::{Path, PathBuf};
use tokio::task::JoinHandle;

/// How many events may wait. Beyond that, the oldest are dropped.
pub(super) const EVENTS_MAX: usize = 128;

const FILE: &str = "events.json";

pub(super) struct Outbox {
    path: PathBuf,
    pub(super) events: Vec<Event>,
    /// What the file contains when `saving` has ended.
    saved: Vec<Event>,
    saving: Option<JoinHandle<()>>,
}

impl Outbox {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self {
            path: beside(data_dir, FILE),
            events: Vec::new(),
            saved: Vec::new(),
            saving: None,
        }
    }

    /// Reads what was left when the agent stopped.
    pub(super) async fn load(&mut self) {
        let path = self.path.clone();
        let read = on_disk(move || match read_small(&path)? {
            Some(content) => Ok(serde_json::from_slice(&content)?),
            None => std::io::Result::<Vec<Event>>::Ok(Vec::new()),
        });
        match read
            .await
            .unwrap_or(Err(std::io::ErrorKind::TimedOut.into()))
        {
            Ok(events) => self.events = events,
            Err(err) => tracing::warn!("cannot read the events in {}: {err}", self.path.display()),
        }
        self.saved.clone_from(&self.events);
    }

    pub(super) fn push(&mut self, event: Event) {
        if self.events.len() >= EVENTS_MAX {
            self.events.remove(0);
        }
        self.events.push(event);
    }

    /// Begins to update the file, unless the last write is still waiting for the disk.
    pub(super) fn save(&mut self) {
        let is_busy = self.saving.as_ref().is_some_and(|job| !job.is_finished());
        if is_busy || self.events == self.saved {
            return;
        }
        self.saved.clone_from(&self.events);
        let (path, events) = (self.path.clone(), self.events.clone());
        self.saving = Some(tokio::task::spawn_blocking(move || {
            let written = match events.is_empty() {
                true => remove_durably(&path),
                false => write_durably(
                    &path,
                    serde_json::json!(events).to_string().as_bytes(),
                    0o600,
                ),
            };
            // The events are still in memory, and the journal reports a directory that cannot be written.
            if let Err(err) = written {
                tracing::debug!("cannot write {}: {err}", path.display());
            }
        }));
    }
}
