//! Keeps the dynamic configuration in force when a restored etcd shows an older one. The leader then writes it back.
//!
//! The worst cases: an operator who has restored etcd to undo a change must undo it with `edit-config`. And while the
//! leader does not know the newer configuration, the members differ until `/config` is written again; `doctor` fails then.

use super::Member;
use super::settings::meaning;
use crate::postgres::pgdata::config_versions::{
    Age, Cloned, PREVIOUS_FILE, VERSIONS_FILE, Version, Versions, save,
};
use garden_config::accepted::{accepted, not_applied};
use proto::dcs::ConfigRecord;
use serde::Serialize;
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};
use tokio::sync::watch;

/// What this member knows of the past of `/config`.
pub(super) struct Past {
    /// A task writes each change to the data directory.
    versions: watch::Sender<Versions>,
    /// The key as it was last examined.
    last_read: ConfigRecord,
    /// The keys in which the settings in force are newer than that.
    pub(super) newer: Vec<String>,
}

impl Past {
    /// Reads the versions that the data directory remembers.
    pub(super) fn open(dir: &Path, in_force: &Map<String, Value>) -> Self {
        let known = Versions::read(dir, in_force).unwrap_or_default();
        let (versions, mut changes) = watch::channel(known);
        let dir = dir.to_owned();
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                let latest = changes.borrow_and_update().clone();
                store(dir.clone(), VERSIONS_FILE, latest).await;
            }
        });
        Self {
            versions,
            last_read: ConfigRecord::Absent,
            newer: Vec::new(),
        }
    }
}

async fn store(dir: PathBuf, name: &'static str, content: impl Serialize + Send + 'static) {
    let saved = tokio::task::spawn_blocking(move || save(&dir, name, &content));
    if let Ok(Err(err)) = saved.await {
        tracing::warn!("could not write {name} in the data directory: {err}");
    }
}

impl Member {
    /// Applies a new `/config`, unless it comes from a backup.
    pub(super) fn config_was_read(&mut self) {
        let view = self.observation.dcs.view.as_ref();
        let Some(view) = view.filter(|view| view.config != self.past.last_read) else {
            return;
        };
        self.past.last_read = view.config.clone();
        let newer = std::mem::take(&mut self.past.newer);
        let was_outdated = self.observation.dcs.outdated_config.take().is_some();
        let Some((document, modified)) = view.config.document().zip(view.config.modified()) else {
            return;
        };
        let version = Version::of(modified, document);
        let age = self.past.versions.borrow().age(version);
        let keys = match age == Age::Current && !was_outdated {
            true => Vec::new(),
            false => not_applied(document, &self.settings.dynamic),
        };
        if age == Age::Superseded && !keys.is_empty() {
            tracing::warn!(
                "etcd has an older dynamic configuration, as after a restore from a backup. The newer one stays in \
                 force, and the leader writes it back. They differ in: {}",
                keys.join(", ")
            );
            self.observation.dcs.outdated_config = Some(modified);
            self.past.newer = keys;
            return;
        }
        // An edit of the older document cannot be told from a deliberate return to it. A pause belongs to every restore.
        let may_be_old = |key: &String| key != "pause" && (!was_outdated || newer.contains(key));
        if keys.iter().any(may_be_old) {
            tracing::error!(
                "the dynamic configuration in etcd may come from a backup, and is applied. The previous one is saved \
                 as {PREVIOUS_FILE} in the data directory. They differ in: {}",
                keys.join(", ")
            );
            let previous = self.settings.dynamic.clone();
            tokio::spawn(store(self.context.data_dir(), PREVIOUS_FILE, previous));
        }
        self.dynamic_may_have_changed();
        self.past
            .versions
            .send_modify(|versions| versions.note(version, &self.settings.dynamic));
    }

    /// Takes over what the source of a clone knows: the last accepted values, and the earlier versions of `/config`.
    pub(super) fn learn_from_clone(&mut self, source: &Cloned) {
        let stored = self.past.last_read.clone();
        let is_outdated = self.observation.dcs.outdated_config.is_some();
        let current = stored.document().zip(stored.modified());
        let Some((document, modified)) = current.filter(|_| !is_outdated) else {
            return;
        };
        // Without a stored configuration, this member's earlier values are only those of `bootstrap.dcs`.
        let (usable, _) = accepted(document, &source.dynamic);
        if self.observation.no_stored_config
            && usable != self.settings.dynamic
            && let Ok(meaning) = meaning(&self.local, &usable, self.settings.conf_generation + 1)
        {
            self.apply(meaning, false);
        }
        self.past.versions.send_modify(|versions| {
            versions.inherit(&source.versions);
            versions.note(Version::of(modified, document), &self.settings.dynamic);
        });
    }
}
