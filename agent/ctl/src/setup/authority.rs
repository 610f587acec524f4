//! The cluster's certificate authority, and the three certificates of a host.

use crate::error::{CtlError, CtlResult, says};
use proto::dcs::hosts::Host;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SubjectPublicKeyInfo,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::server::ParsedCertificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

const DAY: Duration = Duration::from_hours(24);

/// How long a host's certificates are valid by default: five years.
pub const HOST_DAYS: u32 = 1825;

/// How long the authority is valid: twenty years.
const AUTHORITY_DAYS: u32 = 7305;

/// The agent connects to its own PostgreSQL as localhost, and PgBouncer to its own HAProxy as 127.0.0.1.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The files of a host's directory `certs`.
pub const FILES: [&str; 7] = [
    "etcd.key",
    "client.key",
    "server.key",
    "ca.crt",
    "etcd.crt",
    "server.crt",
    "client.crt",
];

/// The host names and addresses for which a certificate is valid.
pub type Names = BTreeSet<String>;

/// The names of a server certificate. A client that connects to the HAProxy of one host reaches the PostgreSQL of any.
pub fn server_names(hosts: &[Host], also: impl IntoIterator<Item = String>) -> Names {
    let of_hosts = hosts
        .iter()
        .flat_map(|host| [host.name.clone(), host.address.clone()]);
    let loopback = LOOPBACK.map(String::from);
    of_hosts.chain(loopback).chain(also).collect()
}

/// 160 random bits as hexadecimal digits, which need no quoting anywhere.
pub fn secret() -> CtlResult<String> {
    Ok(random::<20>()?.map(|byte| format!("{byte:02x}")).concat())
}

/// Identifies a random secret without revealing it.
pub fn fingerprint(secret: &str) -> String {
    let sum = ring::digest::digest(&ring::digest::SHA256, secret.trim().as_bytes());
    let bytes = sum.as_ref().iter();
    bytes.map(|byte| format!("{byte:02x}")).collect()
}

/// Whether the text has the form of a [`secret`], which nobody can guess.
pub fn is_random(text: &str) -> bool {
    text.len() >= 32 && text.bytes().all(|it| it.is_ascii_hexdigit())
}

fn random<const N: usize>() -> CtlResult<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(unusable)?;
    Ok(bytes)
}

fn unusable(err: impl std::fmt::Display) -> CtlError {
    CtlError::Says {
        text: format!("a certificate or key cannot be used: {err}"),
        advice: String::from(
            "use the files as `gardenctl init` or `gardenctl make-certs` has written them",
        ),
    }
}

/// What the commands need to know about a certificate.
#[derive(Clone, Debug, PartialEq)]
pub struct Certificate {
    der: Vec<u8>,
    /// The subject's public key, in DER form.
    pub public_key: Vec<u8>,
    /// The subject's alternative names.
    pub names: Names,
    expires: SystemTime,
}

impl Certificate {
    /// Parses the first certificate of a PEM text.
    pub fn from_pem(text: &str) -> CtlResult<Self> {
        Self::from_der(&CertificateDer::from_pem_slice(text.as_bytes()).map_err(unusable)?)
    }

    /// Parses all certificates of a PEM text.
    pub fn all_from_pem(text: &str) -> CtlResult<Vec<Self>> {
        let all = CertificateDer::pem_slice_iter(text.as_bytes());
        all.map(|der| Self::from_der(&der.map_err(unusable)?))
            .collect()
    }

    /// Whether its end has passed.
    pub fn has_expired(&self) -> bool {
        self.expires < SystemTime::now()
    }

    /// Parses the DER form.
    pub fn from_der(der: &[u8]) -> CtlResult<Self> {
        let (_, parsed) = parse_x509_certificate(der).map_err(unusable)?;
        let names = parsed.subject_alternative_name().map_err(unusable)?;
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let name = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            GeneralName::IPAddress(bytes) => <[u8; 4]>::try_from(*bytes)
                .map(IpAddr::from)
                .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                .ok()
                .map(|address| address.to_string()),
            _ => None,
        };
        Ok(Self {
            der: der.to_vec(),
            public_key: parsed.public_key().raw.to_vec(),
            names: names.filter_map(name).collect(),
            expires: parsed.validity().not_after.to_datetime().into(),
        })
    }

    /// Whether an alternative name, which may have a wildcard, fits this host name or address.
    pub fn is_for(&self, host: &str) -> bool {
        let der = CertificateDer::from(self.der.as_slice());
        let parsed = ParsedCertificate::try_from(&der);
        match (parsed, ServerName::try_from(host)) {
            (Ok(parsed), Ok(name)) => verify_server_name(&parsed, &name).is_ok(),
            _ => false,
        }
    }

    /// Whether the key of this authority has made the signature.
    pub fn is_signed_by(&self, authority: &Self) -> bool {
        match (
            parse_x509_certificate(&self.der),
            parse_x509_certificate(&authority.der),
        ) {
            (Ok((_, own)), Ok((_, issuer))) => {
                own.verify_signature(Some(issuer.public_key())).is_ok()
            }
            _ => false,
        }
    }
}

/// A certificate authority with its key.
pub struct Authority {
    /// The content of `ca.crt`.
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Makes a new one.
    pub fn generate() -> CtlResult<Self> {
        let key = KeyPair::generate().map_err(unusable)?;
        let name = format!("garden-agent CA {:08x}", u32::from_be_bytes(random()?));
        let mut params = parameters(&name, SystemTime::now() + DAY * AUTHORITY_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self {
            pem: params.self_signed(&key).map_err(unusable)?.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Takes the contents of `ca.crt` and `ca.key`, which must belong together.
    pub fn load(pem: String, key: &str) -> CtlResult<Self> {
        let key = KeyPair::from_pem(key).map_err(unusable)?;
        if Certificate::from_pem(&pem)?.public_key != key.subject_public_key_info() {
            return says(
                "the key is not that of the cluster's certificate authority",
                "use ca.key from the directory that `gardenctl init` or `make-certs` has written for this cluster",
            );
        }
        let issuer = Issuer::from_ca_cert_pem(&pem, key).map_err(unusable)?;
        Ok(Self { pem, issuer })
    }

    /// The content of `ca.key`.
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// The [`FILES`] of a host, with new keys.
    pub fn issue(
        &self,
        host: &Host,
        server: &Names,
        days: u32,
    ) -> CtlResult<BTreeMap<String, String>> {
        let own = server_names(std::slice::from_ref(host), []);
        let name = Names::from([host.name.clone()]);
        // The members of etcd are each other's clients, too.
        let kinds = [
            ("etcd", "etcd", &own, vec![ServerAuth, ClientAuth]),
            ("server", host.name.as_str(), server, vec![ServerAuth]),
            ("client", "garden-agent", &name, vec![ClientAuth]),
        ];
        let mut files = BTreeMap::from([(String::from("ca.crt"), self.pem.clone())]);
        for (file, subject, names, uses) in kinds {
            let key = KeyPair::generate().map_err(unusable)?;
            let params = parameters(subject, SystemTime::now() + DAY * days)?;
            files.insert(format!("{file}.crt"), self.sign(params, &key, names, uses)?);
            files.insert(format!("{file}.key"), key.serialize_pem());
        }
        Ok(files)
    }

    /// A member's server certificate with these names. It has the same key and end, so the key need not travel.
    pub fn rename(&self, member: &str, former: &Certificate, names: &Names) -> CtlResult<String> {
        let key = SubjectPublicKeyInfo::from_der(&former.public_key).map_err(unusable)?;
        self.sign(
            parameters(member, former.expires)?,
            &key,
            names,
            vec![ServerAuth],
        )
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
        names: &Names,
        uses: Vec<ExtendedKeyUsagePurpose>,
    ) -> CtlResult<String> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = uses;
        params.use_authority_key_identifier_extension = true;
        for name in names {
            let address = name.parse::<IpAddr>().ok();
            params
                .subject_alt_names
                .extend(address.map(SanType::IpAddress));
            // Before version 15, libpq looks for an address only among the DNS names.
            if address.is_none_or(|address| address.is_ipv4()) {
                let name = Ia5String::try_from(name.as_str()).map_err(unusable)?;
                params.subject_alt_names.push(SanType::DnsName(name));
            }
        }
        Ok(params.signed_by(key, &self.issuer).map_err(unusable)?.pem())
    }
}

fn parameters(subject: &str, expires: SystemTime) -> CtlResult<CertificateParams> {
    /// The limit of a common name in RFC 5280.
    const SUBJECT_MAX: usize = 64;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let subject: String = subject.chars().take(SUBJECT_MAX).collect();
    params.distinguished_name.push(DnType::CommonName, subject);
    // The clock of a new host may be behind.
    params.not_before = (SystemTime::now() - DAY).into();
    params.not_after = expires.into();
    params.serial_number = Some(SerialNumber::from_slice(&random::<16>()?));
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::names;

    #[test]
    fn a_renamed_certificate_keeps_its_key_and_its_end() {
        let hosts = names::list("a=10.0.0.1,b=fd00::2").expect("hosts");
        let made = Authority::generate().expect("an authority");
        let files = made
            .issue(&hosts[0], &server_names(&hosts[..1], []), 30)
            .expect("files");
        let former = Certificate::from_pem(&files["server.crt"]).expect("valid");

        let loaded =
            Authority::load(made.pem.clone(), &made.key().replace('\n', "\r\n")).expect("loaded");
        let all = server_names(&hosts, []);
        let new = Certificate::from_pem(&loaded.rename("a", &former, &all).expect("signed"))
            .expect("valid");
        assert_eq!(
            (&new.public_key, new.expires, &new.names),
            (&former.public_key, former.expires, &all)
        );
        assert!(new.is_signed_by(&Certificate::from_pem(&made.pem).expect("valid")));

        let other = Authority::generate().expect("an authority");
        assert!(!new.is_signed_by(&Certificate::from_pem(&other.pem).expect("valid")));
        assert!(Authority::load(made.pem, &other.key()).is_err());
    }
}
