//! Checks the expiry of the server certificates of the members and of etcd, and of the configured certificate files.

use super::Patient;
use super::notes::{Concern, Notes};
use garden_client::dns;
use garden_client::tls::{ClientTls, Trust, client_config, validity};
use garden_config::ControlConfig;
use garden_report::diagnosis::{Check, Diagnosis, Origin, Sight};
use proto::ids::MemberName;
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

/// In its last week, and in the last tenth of its life, a certificate is a failure. One that lives for a day and is
/// renewed automatically must not be one all the time.
const LAST_SECONDS: u64 = 7 * DAY;

const DAY: u64 = 24 * 3600;

const CHECK: Check = Check::Certificates;

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The server or file that the certificate belongs to.
    pub of: String,
    /// The member that uses it, if that is known.
    member: Option<MemberName>,
    /// From when until when it is valid, in seconds since 1970.
    validity: (u64, u64),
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

    fn is_expired(&self) -> bool {
        self.validity.1 < now()
    }
}

fn now() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0)
}

/// Whether one of them has expired.
pub fn any_expired(certificates: &[Certificate]) -> bool {
    certificates.iter().any(Certificate::is_expired)
}

/// Reports certificates that have expired or expire soon. A missing certificate is reported by the code that needs it.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    report(&patient.certificates, now(), notes);
    let text = match patient.certificates.len() {
        0 => String::from("no certificate is in use"),
        count => format!("all {count} are valid for another {DAYS_BEFORE} days"),
    };
    notes.else_pass(CHECK, patient.profiles().evidence, text);
}

fn report(certificates: &[Certificate], now: u64, notes: &mut Notes) {
    for Certificate {
        of,
        member,
        validity: (since, until),
    } in certificates
    {
        let left = until.saturating_sub(now);
        let when = match left / DAY {
            0 | 1 => String::from("expires within two days"),
            days => format!("expires in {days} days"),
        };
        let (concern, origin, when) = match left {
            _ if *until < now => (Concern::Fail, Origin::Cause, String::from("has expired")),
            _ if left < LAST_SECONDS.min(until.saturating_sub(*since) / 10) => {
                (Concern::Fail, Origin::Fault, when)
            }
            _ if left < DAYS_BEFORE * DAY => (Concern::Warn, Origin::Fault, when),
            _ => continue,
        };
        let added = notes
            .add(
                CHECK,
                concern,
                format!("the certificate of {of} {when}: renew it"),
            )
            .from(origin);
        if let Some(name) = member {
            added.of(name);
        }
    }
}

/// The findings while expired certificates keep the checks from the cluster. Any other would be a guess.
pub fn explain_lockout(certificates: &[Certificate], notes: &mut Notes) {
    report(certificates, now(), notes);
    let text = "the state of the cluster is unknown, because it cannot be read with an expired certificate. Open sessions \
                and replication may continue, but new logins and a failover can fail";
    notes.fail(CHECK, text);
}

/// The certificates that can be seen without the help of etcd or a member.
async fn of_this_host(config: &ControlConfig) -> Vec<Certificate> {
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

/// The diagnosis of a cluster that cannot be read because of those.
pub async fn locked_out(config: &ControlConfig) -> Diagnosis {
    let mut notes = Notes::default();
    explain_lockout(&of_this_host(config).await, &mut notes);
    Diagnosis {
        findings: notes.into_findings(),
        sight: Sight::LockedOut,
        ..Diagnosis::default()
    }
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

/// The certificates of each member's PostgreSQL and logins.
pub fn of_members(cluster: &crate::access::cluster::Cluster) -> impl Iterator<Item = Certificate> {
    cluster.profiles.iter().flat_map(|(name, profile)| {
        profile.certificates.iter().map(move |(key, until)| {
            // An older agent does not say when it has begun, so only its expiry is a failure.
            let since = profile.certificates_since.get(key).unwrap_or(until);
            Certificate::new(format!("{key} on {name}"), (*since, *until)).on(name)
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

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::super::notes::Notes;
    use super::*;

    #[test]
    fn a_certificate_is_reported_before_it_expires() {
        let levels = |since: u64, until: u64| {
            let mut notes = Notes::default();
            report(
                &[Certificate::new(
                    String::from("x"),
                    (since * DAY, until * DAY),
                )],
                100 * DAY,
                &mut notes,
            );
            notes.levels()
        };
        assert_eq!(levels(0, 99), [Level::Fail]);
        assert_eq!(levels(0, 106), [Level::Fail]);
        assert_eq!(levels(0, 108), [Level::Warn]);
        assert_eq!(levels(99, 101), [Level::Warn], "half of its life is left");
        assert_eq!(levels(0, 129), [Level::Warn]);
        assert_eq!(levels(0, 131), []);
    }
}
