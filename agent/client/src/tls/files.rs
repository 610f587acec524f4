//! Reloads the TLS files of a long-lived client when they change.

use super::{ClientTls, TlsError, Trust, client_config};
use rustls::ClientConfig;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

/// How long a new connection waits for the check whether the TLS files have changed. After this
/// timeout, the connection uses the cached TLS configuration.
const LOOK_LIMIT: Duration = Duration::from_millis(500);

/// The modification time and length of a file; `None` if they cannot be read.
type Version = Option<(SystemTime, u64)>;

/// A client's TLS configuration that is reloaded automatically: after a change, the next connection
/// uses the new files. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientFiles(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The section of the configuration that names the files.
    section: &'static str,
    tls: ClientTls,
    /// The ALPN protocols to offer.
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
    /// A file cannot be read or is invalid.
    pub fn new(
        section: &'static str,
        tls: ClientTls,
        protocols: Vec<Vec<u8>>,
    ) -> Result<Self, TlsError> {
        // Record the files' modification times and sizes before reading, so that a change during
        // the read is detected later.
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

    /// The configuration for a new connection.
    pub async fn current(&self) -> Arc<ClientConfig> {
        let this = self.0.clone();
        let look = tokio::task::spawn_blocking(move || this.refresh());
        // A stalled disk must not block connections to etcd.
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
                "{section}: the TLS files have changed and cannot be used, so the previous certificates and keys stay in use: {err}"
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
    if let Trust::Ca(path) | Trust::WithoutCommonName(Some(path)) = &tls.trust {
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
