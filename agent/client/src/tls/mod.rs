//! TLS for everything that this program serves and talks to: the REST API, other members, etcd and PostgreSQL.
//!
//! Users migrate from Patroni with their existing certificates. So each verification mode accepts
//! what OpenSSL and libpq accept in that mode, even if `rustls` alone would reject it: X.509
//! version 1, one self-signed certificate for everything, the host in the common name only, keys on
//! P-521, encrypted keys.
//!
//! `keys` reads files, `provider` has the cryptography, `verify` verifies the peer with the help of `chain`, `names`,
//! `revocation` and `certificate`, `explain` says why a handshake failed, and `files` notices that files have changed.

mod certificate;
mod chain;
mod explain;
mod files;
mod keys;
mod names;
mod provider;
mod revocation;
mod verify;

pub use certificate::validity;
pub(crate) use explain::explain;
pub use files::ClientFiles;
pub use names::host_names;
pub use revocation::RevocationFiles;

use garden_config::secret::Secret;
use garden_config::{CertificateCheck, CtlConfig, EtcdConfig, ServerTls, VerifyClient};
use provider::provider;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig};
use std::path::PathBuf;
use std::sync::Arc;

/// Why TLS cannot be set up. Messages name the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A PEM file could not be read, or lacks the expected certificate or key.
    #[error("read {what} from {path}: {problem}")]
    Pem {
        /// `certificates` or `private key`.
        what: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// What was wrong.
        problem: String,
    },
    /// An encrypted key that cannot be decrypted.
    #[error("decrypt private key {path}: {problem}")]
    EncryptedKey {
        /// The path of the key file.
        path: PathBuf,
        /// What was wrong.
        problem: String,
    },
    /// Certificate and key do not belong together.
    #[error("use certificate {certificate}: {key} is the key of another certificate")]
    OtherKey {
        /// Where the certificate is.
        certificate: PathBuf,
        /// Where the key is.
        key: PathBuf,
    },
    /// rustls rejected the configuration.
    #[error("set up TLS")]
    Rustls(#[from] rustls::Error),
}

/// Which server certificates a client trusts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// Any certificate: encryption without authentication.
    Anybody,
    /// The system's CAs.
    #[default]
    System,
    /// The CAs of a PEM file, or of all files of a directory.
    Ca(PathBuf),
    /// These CAs, or else the system's, but no certificate that has the host only in its common name.
    WithoutCommonName(Option<PathBuf>),
}

/// TLS of a client.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientTls {
    /// Whose certificates are accepted.
    pub trust: Trust,
    /// Accept a trusted certificate for any host name (`sslmode=verify-ca`; calls between agents).
    pub any_host_name: bool,
    /// The client's certificate file and key file. Without a key file, the certificate file must
    /// contain the key.
    pub certificate: Option<(PathBuf, Option<PathBuf>)>,
    /// Password of the key.
    pub key_password: Option<Secret>,
}

impl ClientTls {
    /// The settings for requests between agents. The server is verified only if a client certificate is configured, and
    /// then only its chain, not its host name.
    pub fn between_agents(ctl: &CtlConfig) -> Self {
        let verified = ctl.certfile.is_some() && !ctl.insecure;
        Self {
            any_host_name: true,
            ..Self::of(ctl, verified)
        }
    }

    /// The settings for `gardenctl`.
    pub fn for_operator(ctl: &CtlConfig) -> Self {
        Self::of(ctl, !ctl.insecure)
    }

    /// The settings for connections to etcd.
    pub fn for_etcd(etcd: &EtcdConfig) -> Self {
        Self {
            trust: match etcd.check {
                CertificateCheck::Nothing => Trust::Anybody,
                CertificateCheck::AlternativeName => Trust::WithoutCommonName(etcd.cacert.clone()),
                _ => etcd.cacert.clone().map_or(Trust::System, Trust::Ca),
            },
            any_host_name: etcd.check == CertificateCheck::Chain,
            certificate: etcd.cert.clone().map(|cert| (cert, etcd.key.clone())),
            key_password: None,
        }
    }

    fn of(ctl: &CtlConfig, verified: bool) -> Self {
        let trust = match &ctl.cacert {
            _ if !verified => Trust::Anybody,
            Some(path) => Trust::Ca(path.clone()),
            None => Trust::System,
        };
        Self {
            trust,
            any_host_name: false,
            certificate: client_certificate(ctl),
            key_password: ctl.keyfile_password.clone(),
        }
    }
}

/// The client certificate and key files. A certificate without a key is skipped with a warning
/// instead of an error, because only members with `restapi.verify_client` require a client
/// certificate.
fn client_certificate(ctl: &CtlConfig) -> Option<(PathBuf, Option<PathBuf>)> {
    let certificate = ctl.certfile.clone()?;
    if ctl.keyfile.is_none() && certificate.exists() && !keys::holds_key(&certificate) {
        tracing::warn!(
            "ctl.certfile {} holds no private key and ctl.keyfile is not set: other members are called without a \
             client certificate",
            certificate.display()
        );
        return None;
    }
    Some((certificate, ctl.keyfile.clone()))
}

/// The rustls configuration of a client. Reads the files; blocks for as long as that takes.
pub fn client_config(tls: &ClientTls) -> Result<Arc<ClientConfig>, TlsError> {
    client_config_checking(tls, &RevocationFiles::default())
}

/// Like [`client_config`], but also refuses revoked certificates. Revocation is checked only if a CA file is
/// configured.
pub fn client_config_checking(
    tls: &ClientTls,
    revocation: &RevocationFiles,
) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = provider();
    let mut verifier = match &tls.trust {
        Trust::Anybody => verify::Server::anybody(&provider),
        Trust::System | Trust::WithoutCommonName(None) => {
            let anchors = rustls_native_certs::load_native_certs().certs;
            verify::Server::trusting(&provider, anchors, tls.any_host_name)?
        }
        Trust::Ca(path) | Trust::WithoutCommonName(Some(path)) => {
            let anchors = keys::anchors(path)?;
            let mut verifier = verify::Server::trusting(&provider, anchors, tls.any_host_name)?;
            verifier.revocation_lists = revocation.read();
            verifier
        }
    };
    verifier.no_common_name = matches!(tls.trust, Trust::WithoutCommonName(_));
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let config = match &tls.certificate {
        Some((certificate, key)) => {
            let own = keys::certified_key(certificate, key.as_deref(), tls.key_password.as_ref())?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
        }
        None => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

/// The rustls configuration of the REST server. Reads the files; blocks for as long as that takes.
pub fn server_config(tls: &ServerTls) -> Result<Arc<ServerConfig>, TlsError> {
    let provider = provider();
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?;
    let builder = match tls.verify_client {
        VerifyClient::None => builder.with_no_client_auth(),
        VerifyClient::Optional | VerifyClient::Required => {
            let anchors = match &tls.cafile {
                Some(path) => keys::anchors(path)?,
                None => rustls_native_certs::load_native_certs().certs,
            };
            let mandatory = tls.verify_client == VerifyClient::Required;
            let verifier = verify::Client::trusting(&provider, anchors, mandatory)?;
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };
    let own = keys::certified_key(
        &tls.certfile,
        tls.keyfile.as_deref(),
        tls.keyfile_password.as_ref(),
    )?;
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
