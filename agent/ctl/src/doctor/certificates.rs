//! Checks the expiry of the server certificates of the members and of etcd, and of the configured certificate files.

use super::Patient;
use super::evidence::Evidence;
use super::notes::Notes;
use garden_client::dns;
use garden_client::tls::{ClientTls, Trust, client_config, validity};
use garden_config::ControlConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A certificate is reported this many days before it expires.
const DAYS_BEFORE: u64 = 30;

/// Timeout of the TLS handshake with one etcd endpoint.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(2);

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The server or file that the certificate belongs to.
    pub of: String,
    /// When the certificate expires, in seconds since 1970.
    pub until: u64,
}

/// Reports certificates that have expired or expire soon. A missing certificate is reported by the code that needs it.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let now = u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0);
    report(
        &patient.certificates,
        now,
        patient.profiles().evidence,
        notes,
    );
}

fn report(certificates: &[Certificate], now: u64, evidence: Evidence, notes: &mut Notes) {
    const CHECK: &str = "certificates";
    for Certificate { of, until } in certificates {
        let days = until.saturating_sub(now) / (24 * 3600);
        if *until < now {
            notes.fail(
                CHECK,
                format!("the certificate of {of} has expired: renew it"),
            );
        } else if days < DAYS_BEFORE {
            let when = match days {
                0 | 1 => String::from("within two days"),
                _ => format!("in {days} days"),
            };
            notes.warn(
                CHECK,
                format!("the certificate of {of} expires {when}: renew it"),
            );
        }
    }
    notes.else_pass(
        CHECK,
        evidence,
        match certificates.len() {
            0 => String::from("no certificate is in use"),
            count => format!("all {count} are valid for another {DAYS_BEFORE} days"),
        },
    );
}

/// The certificates that this configuration uses.
pub fn of_files(config: &ControlConfig) -> Vec<Certificate> {
    let files = [
        ("ctl.cacert", &config.ctl.cacert),
        ("ctl.certfile", &config.ctl.certfile),
        ("etcd3.cacert", &config.etcd.cacert),
        ("etcd3.cert", &config.etcd.cert),
    ];
    let read = |(key, path): (&str, &Option<PathBuf>)| {
        let path = path.as_ref()?;
        let certificates = CertificateDer::pem_file_iter(path).ok()?;
        // A file may contain several certificates (a CA bundle). Use the earliest expiry.
        let ends = certificates.flatten().filter_map(|cert| validity(&cert));
        Some(Certificate {
            of: format!("{key} ({})", path.display()),
            until: ends.map(|(_, until)| until).min()?,
        })
    };
    files.into_iter().filter_map(read).collect()
}

/// The certificates of each member's PostgreSQL and logins.
pub fn of_members(cluster: &crate::access::cluster::Cluster) -> impl Iterator<Item = Certificate> {
    cluster.profiles.iter().flat_map(|(name, profile)| {
        profile
            .certificates
            .iter()
            .map(move |(key, until)| Certificate {
                of: format!("{key} on {name}"),
                until: *until,
            })
    })
}

/// The server certificates of the configured etcd endpoints.
pub async fn of_etcd(config: &ControlConfig) -> Vec<Certificate> {
    let mut found = Vec::new();
    for endpoint in &config.etcd.endpoints {
        let Some(address) = endpoint.strip_prefix("https://") else {
            continue;
        };
        dns::prepare(endpoint).await;
        let shown = tokio::time::timeout(HANDSHAKE_LIMIT, end_of(address, config)).await;
        found.extend(shown.ok().flatten().map(|until| Certificate {
            of: format!("etcd at {address}"),
            until,
        }));
    }
    found
}

/// When the certificate of this endpoint expires. The certificate is not verified here; the etcd client does that.
async fn end_of(address: &str, config: &ControlConfig) -> Option<u64> {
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
    validity(&certificate).map(|(_, until)| until)
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::super::notes::Notes;
    use super::*;

    #[test]
    fn a_certificate_is_reported_before_it_expires() {
        let day = 24 * 3600;
        let levels = |until: u64| {
            let certificate = Certificate {
                of: String::from("x"),
                until,
            };
            let mut notes = Notes::default();
            report(
                &[certificate],
                100 * day,
                Evidence::first_hand(),
                &mut notes,
            );
            notes.levels()
        };
        assert_eq!(levels(99 * day), [Level::Fail]);
        assert_eq!(levels(129 * day), [Level::Warn]);
        assert_eq!(levels(131 * day), [Level::Ok]);
    }
}
