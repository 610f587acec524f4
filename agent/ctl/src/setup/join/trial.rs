//! The bundle's files in a temporary place, with which the checks reach etcd and the repository before anything is installed.

use crate::error::CtlResult;
use crate::setup::bundle::{Bundle, move_paths};
use crate::setup::files::{self, Access};
use crate::setup::host::ETC;
use garden_client::etcd::EtcdClient;
use garden_config::{Loader, yaml};
use proto::dcs::Keyspace;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// It is in memory, and only the agent's group may read its files.
const DIR: &str = "/run/garden-join";

/// The files exist until this is dropped.
pub struct Trial {
    /// The host has its files already, so paths keep leading to those.
    is_installed: bool,
}

impl Trial {
    /// Writes the certificates and the other files.
    pub fn new(bundle: &Bundle, is_installed: bool) -> CtlResult<Self> {
        let trial = Self { is_installed };
        files::remove(DIR)?;
        files::make_dir(DIR, 0o755)?;
        let certs = bundle.certs.iter();
        let certs = certs.map(|(name, text)| (format!("certs/{name}"), text));
        let others = bundle.files.iter().map(|(name, text)| (name.clone(), text));
        for (name, text) in certs.chain(others) {
            let path = Path::new(DIR).join(name);
            files::make_dir(path.parent().unwrap_or(&path), 0o755)?;
            files::write(path, text, Access::group("postgres")?)?;
        }
        Ok(trial)
    }

    /// The bundle's configuration, with paths that lead to existing files.
    pub fn config(&self, bundle: &Bundle) -> Value {
        let mut config = bundle.config.clone();
        if !self.is_installed {
            move_paths(&mut config, ETC, DIR);
        }
        config
    }

    /// Writes [`Self::config`], and returns its path.
    pub fn file(&self, bundle: &Bundle) -> CtlResult<PathBuf> {
        let (path, text) = (
            Path::new(DIR).join("patroni.yml"),
            yaml::to_string(&self.config(bundle)),
        );
        files::write(&path, text, Access::group("postgres")?)?;
        Ok(path)
    }

    /// A client of the cluster's etcd.
    pub fn client(&self, bundle: &Bundle) -> CtlResult<EtcdClient> {
        let loader = Loader::new(Some(&self.file(bundle)?), Default::default())?;
        let (config, _) = loader.load_any()?.control()?;
        let keyspace = Keyspace::new(&config.namespace, bundle.scope());
        Ok(EtcdClient::open(&config.etcd, keyspace)?)
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        // The next `join` removes what is left, and so does a reboot.
        let _ = files::remove(DIR);
    }
}
