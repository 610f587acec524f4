//! A client that lives long, whose files are renewed while it does.

use super::{ClientTls, TlsError, Trust, client_config};
use rustls::ClientConfig;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

/// How long a new connection may wait for the look at the files. After that it uses what is known.
const LOOK_LIMIT: Duration = Duration::from_millis(500);

/// Which version of a file: moment of the last change, and length. `None` when it cannot be seen.
type Version = Option<(SystemTime, u64)>;

/// TLS of a client, as its files have it: when they have changed, the next connection uses the new ones. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientFiles(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The section of the configuration that names the files.
    section: &'static str,
    tls: ClientTls,
    /// What is offered as the protocol inside TLS.
    protocols: Vec<Vec<u8>>,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    versions: Vec<Version>,
    config: Arc<ClientConfig>,
}

impl ClientFiles {
    /// Reads the files for the first time. Blocks for as long as that takes.
    ///
    /// # Errors
    /// They cannot be used.
    pub fn new(
        section: &'static str,
        tls: ClientTls,
        protocols: Vec<Vec<u8>>,
    ) -> Result<Self, TlsError> {
        // The versions come first: what changes while the files are read is noticed later.
        let versions = versions(&tls);
        let config = build(&tls, &protocols)?;
        let known = Mutex::new(Known { versions, config });
        Ok(Self(Arc::new(Inner {
            section,
            tls,
            protocols,
            known,
        })))
    }

    /// What a new connection uses.
    pub async fn current(&self) -> Arc<ClientConfig> {
        let this = self.0.clone();
        let look = tokio::task::spawn_blocking(move || this.refresh());
        // A disk that hangs must not keep anybody from etcd.
        let _ = tokio::time::timeout(LOOK_LIMIT, look).await;
        self.0.known().config.clone()
    }
}

impl Inner {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refresh(&self) {
        let versions = versions(&self.tls);
        if self.known().versions == versions {
            return;
        }
        let section = self.section;
        let built = build(&self.tls, &self.protocols);
        let mut known = self.known();
        known.versions = versions;
        match built {
            Ok(config) => {
                known.config = config;
                tracing::info!(
                    "{section}: the TLS files have changed and are used for new connections"
                );
            }
            Err(err) => tracing::warn!(
                "{section}: the TLS files have changed and cannot be used, the earlier ones stay in use: {err}"
            ),
        }
    }
}

fn build(tls: &ClientTls, protocols: &[Vec<u8>]) -> Result<Arc<ClientConfig>, TlsError> {
    let mut config = Arc::unwrap_or_clone(client_config(tls)?);
    config.alpn_protocols = protocols.to_vec();
    Ok(Arc::new(config))
}

fn versions(tls: &ClientTls) -> Vec<Version> {
    let mut paths: Vec<&PathBuf> = Vec::new();
    if let Trust::Ca(path) = &tls.trust {
        paths.push(path);
    }
    if let Some((certificate, key)) = &tls.certificate {
        paths.push(certificate);
        paths.extend(key);
    }
    paths.into_iter().map(|path| version(path)).collect()
}

fn version(path: &Path) -> Version {
    let meta = std::fs::metadata(path).ok()?;
    Some((meta.modified().ok()?, meta.len()))
}
