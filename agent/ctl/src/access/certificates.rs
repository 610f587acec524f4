//! Reads when the configured certificate files, and the certificates of the etcd servers, expire.

use garden_client::dns;
use garden_client::tls::{ClientTls, Trust, client_config, validity};
use garden_config::ControlConfig;
use proto::ids::MemberName;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Timeout of the TLS handshake with one etcd endpoint.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(2);

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The server or file that the certificate belongs to.
    pub of: String,
    /// The member that uses it, if that is known.
    pub member: Option<MemberName>,
    /// From when until when it is valid, in seconds since 1970.
    pub validity: (u64, u64),
}

impl Certificate {
    /// The certificate of a server or a file.
    pub fn new(of: String, validity: (u64, u64)) -> Self {
        Self {
            of,
            member: None,
            validity,
        }
    }

    /// The same one, as that of a member.
    pub fn on(self, name: &MemberName) -> Self {
        Self {
            member: Some(name.clone()),
            ..self
        }
    }

    /// Whether it has expired.
    pub fn is_expired(&self) -> bool {
        self.validity.1 < now()
    }
}

/// The time, in seconds since 1970.
pub fn now() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0)
}

/// The certificates that can be seen without the help of etcd or a member.
pub async fn of_this_host(config: &ControlConfig) -> Vec<Certificate> {
    let mut certificates = of_files(config);
    certificates.extend(of_etcd(config).await);
    certificates
}

/// What the expired ones among them belong to.
pub async fn expired(config: &ControlConfig) -> Vec<String> {
    let all = of_this_host(config).await.into_iter();
    all.filter(Certificate::is_expired)
        .map(|one| one.of)
        .collect()
}

/// The certificates that this configuration uses.
fn of_files(config: &ControlConfig) -> Vec<Certificate> {
    let files = [
        ("ctl.cacert", &config.ctl.cacert),
        ("ctl.certfile", &config.ctl.certfile),
        ("etcd3.cacert", &config.etcd.cacert),
        ("etcd3.cert", &config.etcd.cert),
    ];
    let read = |(key, path): (&str, &Option<PathBuf>)| {
        let path = path.as_ref()?;
        let certificates = CertificateDer::pem_file_iter(path).ok()?;
        let all = certificates.flatten().filter_map(|cert| validity(&cert));
        // A chain needs all its certificates, but a bundle of authorities may keep expired ones.
        let validity = match key.ends_with("cacert") {
            true => all.max_by_key(|(_, until)| *until),
            false => all.min_by_key(|(_, until)| *until),
        };
        Some(Certificate::new(
            format!("{key} ({})", path.display()),
            validity?,
        ))
    };
    files.into_iter().filter_map(read).collect()
}

/// The server certificates of the configured etcd endpoints.
async fn of_etcd(config: &ControlConfig) -> Vec<Certificate> {
    let mut found = Vec::new();
    for endpoint in &config.etcd.endpoints {
        let Some(address) = endpoint.strip_prefix("https://") else {
            continue;
        };
        dns::prepare(endpoint).await;
        let shown = tokio::time::timeout(HANDSHAKE_LIMIT, validity_at(address, config)).await;
        let certificate = |validity| Certificate::new(format!("etcd at {address}"), validity);
        found.extend(shown.ok().flatten().map(certificate));
    }
    found
}

/// When the certificate of this endpoint is valid. The certificate is not verified here; the etcd client does that.
async fn validity_at(address: &str, config: &ControlConfig) -> Option<(u64, u64)> {
    let own = config.etcd.cert.clone();
    let tls = client_config(&ClientTls {
        trust: Trust::Anybody,
        any_host_name: true,
        certificate: own.map(|cert| (cert, config.etcd.key.clone())),
        key_password: None,
    });
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).ok()?;
    let found = dns::lookup(host, port.parse().ok()?).await.ok()?;
    let stream = TcpStream::connect(found.addresses.as_slice()).await.ok()?;
    let stream = TlsConnector::from(tls.ok()?)
        .connect(name, stream)
        .await
        .ok()?;
    let certificate = stream.get_ref().1.peer_certificates()?.first()?.clone();
    validity(&certificate)
}
