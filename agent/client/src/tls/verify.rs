//! The certificate verifiers of client and server. Like OpenSSL, and unlike plain `rustls`, they
//! also accept certificates of X.509 version 1, one self-signed certificate for everything
//! ([`super::chain`]), and the host in the common name only ([`super::names`]).

use super::certificate::{Certificate, Purpose, public_key};
use super::chain::Trusted;
use super::revocation::{self, Lists};
use super::{TlsError, names};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use std::sync::Arc;
use webpki::RawPublicKeyEntity;

/// Whether the peer's certificate was refused only for its X.509 version, or because it is marked as a CA.
fn only_the_form(err: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = err else {
        return false;
    };
    matches!(
        other.0.downcast_ref(),
        Some(webpki::Error::UnsupportedCertVersion | webpki::Error::CaUsedAsEndEntity)
    )
}

/// Whether only the host name was refused. `rustls` checks the name last, so all other checks have passed.
fn only_the_name(err: &Error) -> bool {
    matches!(
        err,
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        )
    )
}

fn key_of<'c>(certificate: &'c CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'c>, Error> {
    public_key(certificate).map_err(|_| CertificateError::BadEncoding.into())
}

/// Checks that the peer owns the key of its certificate. The equivalent function of `rustls` cannot
/// be used, because it parses the whole certificate and rejects X.509 version 1.
fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let spki = key_of(certificate)?;
    let key = RawPublicKeyEntity::try_from(&spki).map_err(|_| CertificateError::BadEncoding)?;
    let (_, candidates) = algorithms
        .mapping
        .iter()
        .find(|(scheme, _)| *scheme == signed.scheme)
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    // In TLS 1.2 a signature scheme does not fully specify the key type, so try each algorithm of the scheme.
    let valid = candidates.iter().any(|algorithm| {
        key.verify_signature(*algorithm, message, signed.signature())
            .is_ok()
    });
    if valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls12_signature(message, certificate, signed, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            let key = key_of(certificate)?;
            verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
}

fn root_store(anchors: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut store = RootCertStore::empty();
    let (_, refused) = store.add_parsable_certificates(anchors.iter().cloned());
    if store.is_empty() {
        let text = format!("none of {refused} CA certificates can be used");
        return Err(TlsError::Rustls(Error::General(text)));
    }
    Ok(Arc::new(store))
}

/// Whose certificates a client accepts.
#[derive(Debug)]
enum Accepted {
    /// Any certificate whose key the server owns.
    Any,
    /// Certificates that chain to one of these trust anchors.
    Trusted(Vec<CertificateDer<'static>>, Arc<WebPkiServerVerifier>),
    /// No certificate is accepted, because this system has no CA certificates.
    None,
}

/// Verifies a server's certificate.
#[derive(Debug)]
pub(super) struct Server {
    provider: Arc<CryptoProvider>,
    accepted: Accepted,
    any_host_name: bool,
    pub(super) no_common_name: bool,
    /// `None`: revocation is not checked.
    pub(super) revocation_lists: Option<Lists>,
}

impl Server {
    /// Accepts every certificate whose key the server holds.
    pub(super) fn anybody(provider: &Arc<CryptoProvider>) -> Self {
        Self {
            provider: provider.clone(),
            accepted: Accepted::Any,
            any_host_name: true,
            no_common_name: false,
            revocation_lists: None,
        }
    }

    /// Accepts certificates that chain to one of the anchors. An empty list is not an error yet, because the client may
    /// never use TLS.
    pub(super) fn trusting(
        provider: &Arc<CryptoProvider>,
        anchors: Vec<CertificateDer<'static>>,
        any_host_name: bool,
    ) -> Result<Self, TlsError> {
        let accepted = if anchors.is_empty() {
            Accepted::None
        } else {
            let roots = root_store(&anchors)?;
            let chain = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
                .build()
                .map_err(|err| Error::General(err.to_string()))?;
            Accepted::Trusted(anchors, chain)
        };
        Ok(Self {
            provider: provider.clone(),
            accepted,
            any_host_name,
            no_common_name: false,
            revocation_lists: None,
        })
    }

    /// Checks the host name by libpq's rules, for a certificate that `rustls` has refused.
    fn check_name(&self, leaf: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
        let is_for = |certificate| names::is_for(&certificate, host, !self.no_common_name);
        if self.any_host_name || Certificate::read(leaf).is_ok_and(is_for) {
            Ok(())
        } else {
            Err(CertificateError::NotValidForName.into())
        }
    }
}

impl ServerCertVerifier for Server {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (anchors, chain) = match &self.accepted {
            Accepted::Any => return Ok(ServerCertVerified::assertion()),
            Accepted::None => return Err(CertificateError::UnknownIssuer.into()),
            Accepted::Trusted(anchors, chain) => (anchors, chain),
        };
        let trusted = Trusted {
            anchors,
            algorithms: &self.provider.signature_verification_algorithms,
            now,
        };
        match chain.verify_server_cert(leaf, sent, host, ocsp, now) {
            Ok(_) => {}
            Err(err) if only_the_name(&err) => self.check_name(leaf, host).map_err(|_| err)?,
            // `rustls` refuses a certificate that is itself a trust anchor but is not marked as a CA.
            Err(err) if only_the_form(&err) || anchors.contains(leaf) => {
                trusted.check(leaf, sent, Purpose::Server)?;
                self.check_name(leaf, host)?;
            }
            Err(err) => return Err(err),
        }
        if let Some(lists) = &self.revocation_lists {
            revocation::check(&trusted, lists, leaf, sent)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    check_signatures!();
}

/// Verifies a client's certificate.
#[derive(Debug)]
pub(super) struct Client {
    provider: Arc<CryptoProvider>,
    anchors: Vec<CertificateDer<'static>>,
    chain: Arc<dyn ClientCertVerifier>,
    mandatory: bool,
}

impl Client {
    /// Accepts certificates that chain to one of the anchors and, unless `mandatory`, clients without a certificate.
    pub(super) fn trusting(
        provider: &Arc<CryptoProvider>,
        anchors: Vec<CertificateDer<'static>>,
        mandatory: bool,
    ) -> Result<Self, TlsError> {
        let roots = root_store(&anchors)?;
        let chain = WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|err| Error::General(err.to_string()))?;
        Ok(Self {
            provider: provider.clone(),
            anchors,
            chain,
            mandatory,
        })
    }
}

impl ClientCertVerifier for Client {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.chain.verify_client_cert(leaf, sent, now) {
            Err(err) if only_the_form(&err) || self.anchors.contains(leaf) => {
                let trusted = Trusted {
                    anchors: &self.anchors,
                    algorithms: &self.provider.signature_verification_algorithms,
                    now,
                };
                trusted.check(leaf, sent, Purpose::Client)?;
                Ok(ClientCertVerified::assertion())
            }
            other => other,
        }
    }

    check_signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cluster without TLS also runs where the package of CA certificates is not installed.
    #[test]
    fn without_any_ca_a_client_can_be_made_and_trusts_nobody() {
        let provider = super::super::provider::provider();
        let server = Server::trusting(&provider, Vec::new(), false).expect("no error yet");
        let leaf = CertificateDer::from(vec![0x30, 0x00]);
        let host = ServerName::try_from("db").expect("a name");
        let verdict = server.verify_server_cert(&leaf, &[], &host, &[], UnixTime::now());
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        assert_eq!(verdict.err(), Some(unknown));
    }
}
