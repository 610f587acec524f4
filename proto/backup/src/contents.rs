//! What new hosts need to know about a repository, before any cluster exists.

use crate::Backup;
use proto::dcs::ClusterView;
use proto::time::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The writing cluster's settings, as its leader keeps them in the repository. A backup has them only as of its start,
/// and only in a file that cannot be read without restoring all others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredSettings {
    /// The dynamic configuration.
    pub config: Map<String, Value>,
    /// The URL of each member's REST API, by the member's name.
    pub members: BTreeMap<String, String>,
    /// Which secrets the leader uses.
    #[serde(default)]
    pub secrets: SecretsInUse,
}

/// Identifies the secrets of `gardenctl init` without revealing them, so that no restore brings back replaced ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SecretsInUse {
    /// The leader's client certificate, in PEM form.
    pub certificate: Option<String>,
    /// A hash of the superuser's password, if that is too long to be guessed.
    pub password: Option<String>,
}

impl StoredSettings {
    /// `None` while etcd has no usable configuration.
    pub fn of(view: &ClusterView, secrets: SecretsInUse) -> Option<Self> {
        let listed = view.failsafe.iter().flat_map(|list| &list.members);
        let running = view.members.iter();
        let running = running.filter_map(|(name, it)| Some((name, it.record.api_url.as_ref()?)));
        let members = listed.chain(running);
        Some(Self {
            config: view.config.document()?.clone(),
            members: BTreeMap::from_iter(
                members.map(|(name, url)| (name.to_string(), url.clone())),
            ),
            secrets,
        })
    }
}

/// One stanza.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Contents {
    /// A cluster has created the stanza, even if it has made no backup.
    pub exists: bool,
    /// The backups, oldest first.
    pub backups: Vec<Backup>,
    /// The token of the writing cluster; empty for a writer without one.
    pub writer: String,
    /// The archive has all commits up to this time.
    pub archived: Option<WallTime>,
    /// `None` if only agents before 0.7.0 have written to the repository.
    pub settings: Option<StoredSettings>,
}

impl Contents {
    /// PostgreSQL's major version at that time, or at the end of the archive, as far as the backups show it.
    pub fn version(&self, at: Option<WallTime>) -> Option<u32> {
        let is_earlier = |it: &&Backup| at.is_none_or(|at| it.stop <= at && !it.is_misdated);
        let backup = self.backups.iter().rfind(is_earlier);
        Some(backup.or(self.backups.first())?.version)
    }
}
