//! The certificate and key of the REST API. A renewed certificate is used without a reload.

use crate::clock;
use crate::log::Pauses;
use garden_client::tls::{TlsError, server_config, validity};
use garden_config::{AgentConfig, RestApiConfig, ServerTls};
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How often the files are checked for changes.
const POLL: Duration = Duration::from_secs(5);

/// Loads the TLS configuration, and returns the modification time and size of its files. These
/// values are read before the files, so that a file that changes meanwhile is read again.
pub(super) async fn load(config: &RestApiConfig) -> (Vec<Version>, Loaded) {
    let files = versions(config).await;
    let Some(tls) = config.tls.clone() else {
        return (files, Ok((None, None)));
    };
    warn_about(&tls);
    // Reading files and running openssl for an encrypted key may block.
    let loaded = tokio::task::spawn_blocking(move || {
        Ok((Some(server_config(&tls)?), end_of(&tls.certfile)))
    })
    .await;
    let loaded = loaded
        .unwrap_or_else(|_| Err(rustls::Error::General("loading was cancelled".into()).into()));
    (files, loaded)
}

/// The TLS configuration and the expiry of its certificate. Both are `None` if TLS is off.
pub(super) type Loaded = Result<(Option<Arc<ServerConfig>>, Option<u64>), TlsError>;

/// When the first certificate of the file expires, in seconds since 1970. Blocks on the disk.
fn end_of(certfile: &Path) -> Option<u64> {
    let certificate = CertificateDer::from_pem_file(certfile).ok()?;
    validity(&certificate).map(|(_, until)| until)
}

fn warn_about(tls: &ServerTls) {
    if tls.ciphers.is_some() {
        tracing::warn!(
            "restapi.ciphers is an OpenSSL cipher list and is ignored: only modern suites are offered"
        );
    }
}

/// The version of a file: when it was last changed, and its length. `None` when it cannot be read.
pub(super) type Version = Option<(SystemTime, u64)>;

/// The modification time and size of each configured TLS file.
async fn versions(config: &RestApiConfig) -> Vec<Version> {
    let mut found = Vec::new();
    if let Some(tls) = &config.tls {
        let files = [
            Some(&tls.certfile),
            tls.keyfile.as_ref(),
            tls.cafile.as_ref(),
        ];
        for file in files.into_iter().flatten() {
            let meta = tokio::fs::metadata(file).await.ok();
            found.push(meta.and_then(|meta| Some((meta.modified().ok()?, meta.len()))));
        }
    }
    found
}

/// Returns when one of the files has changed.
pub(super) async fn change(config: &RestApiConfig, before: &[Version]) {
    if config.tls.is_none() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(POLL).await;
        if versions(config).await != before {
            return;
        }
    }
}

/// Warnings begin this many days before the certificate expires.
const DAYS_BEFORE: u64 = 7;

/// First pause between two expiry warnings; it doubles.
const TELL: Duration = Duration::from_secs(600);

/// Warns before and after the certificate expires. Otherwise only this member's clients would notice.
pub(super) async fn warn_before_end(
    mut config: watch::Receiver<Arc<AgentConfig>>,
    stop: CancellationToken,
) {
    let mut told = Pauses::default();
    let looks = async {
        while config
            .wait_for(|now| now.restapi.tls.is_some())
            .await
            .is_ok()
        {
            let tls = config.borrow().restapi.tls.clone();
            if let Some(ServerTls { certfile, .. }) = tls {
                let found = tokio::task::spawn_blocking(move || warning(&certfile)).await;
                if let Some(text) = found.ok().flatten()
                    && told.problem(&text, clock::now(), TELL)
                {
                    tracing::warn!("{text}");
                }
            }
            tokio::time::sleep(POLL).await;
        }
    };
    stop.run_until_cancelled(looks).await;
}

/// The expiry warning for this certificate, if one is due. Blocks on the disk.
fn warning(certfile: &Path) -> Option<String> {
    let until = end_of(certfile)?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let left = until.checked_sub(now.ok()?.as_secs());
    let end = match left.map(|seconds| seconds / (24 * 3600)) {
        Some(days) if days >= DAYS_BEFORE => return None,
        Some(0 | 1) => String::from("expires within two days"),
        Some(days) => format!("expires in {days} days"),
        None => String::from("has expired"),
    };
    Some(format!(
        "the certificate of the REST API {end}. Renew {}; the new file is used within seconds",
        certfile.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn an_expired_certificate_gives_a_warning_and_a_valid_one_does_not() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join("server.crt");
        let told = |year: i32| {
            let mut params = CertificateParams::new(["a".to_owned()]).expect("a name");
            params.not_before = date_time_ymd(2000, 1, 1);
            params.not_after = date_time_ymd(year, 1, 1);
            let key = KeyPair::generate().expect("a key");
            let certificate = params.self_signed(&key).expect("a certificate");
            std::fs::write(&path, certificate.pem()).expect("write");
            warning(&path)
        };
        let old = told(2001).expect("a warning");
        assert!(old.contains("has expired. Renew"), "{old}");
        assert_eq!(told(2999), None);
    }
}
