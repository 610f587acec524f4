//! Chain validation for two kinds of certificates that OpenSSL accepts and `webpki` rejects:
//!
//! - X.509 version 1 certificates, which `openssl x509 -req` creates by default;
//! - server or client certificates that are marked as a CA, which `openssl req -x509` creates.

use super::certificate::{Certificate, Purpose};
use rustls::CertificateError;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls_pki_types::{CertificateDer, UnixTime};

/// Maximum number of intermediate CAs in a chain.
pub(super) const AUTHORITIES_MAX: usize = 8;

/// Maximum number of certificates from a peer that are searched for an issuer.
pub(super) const SENT_MAX: usize = 16;

/// The inputs of a validation: trust anchors, signature algorithms and the current time.
pub(super) struct Trusted<'a> {
    pub(super) anchors: &'a [CertificateDer<'static>],
    pub(super) algorithms: &'a WebPkiSupportedAlgorithms,
    pub(super) now: UnixTime,
}

impl Trusted<'_> {
    /// Checks that `leaf` is a trusted certificate or chains to one. `sent` are the intermediate certificates from the
    /// peer.
    pub(super) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        purpose: Purpose,
    ) -> Result<(), CertificateError> {
        let mut current = read(leaf)?;
        current.check_validity(self.now)?;
        if self
            .anchors
            .iter()
            .any(|anchor| anchor.as_ref() == leaf.as_ref())
        {
            return Ok(());
        }
        if !current.serves(purpose) {
            return Err(CertificateError::InvalidPurpose);
        }
        for below in 0..=AUTHORITIES_MAX {
            if !current.is_understood() {
                return Err(CertificateError::UnhandledCriticalExtension);
            }
            if let Some(anchor) = self.issuer(&current, self.anchors, below) {
                return anchor.check_validity(self.now);
            }
            let sent = sent.get(..SENT_MAX.min(sent.len())).unwrap_or_default();
            let Some(next) = self.issuer(&current, sent, below) else {
                break;
            };
            next.check_validity(self.now)?;
            current = next;
        }
        Err(CertificateError::UnknownIssuer)
    }

    /// The authority among `candidates` that issued a certificate.
    fn issuer<'c>(
        &self,
        issued: &Certificate<'_>,
        candidates: &'c [CertificateDer<'_>],
        below: usize,
    ) -> Option<Certificate<'c>> {
        candidates.iter().find_map(|candidate| {
            let issuer = Certificate::read(candidate).ok()?;
            let is_issuer = issuer.fields.subject() == issued.fields.issuer()
                && issuer.is_authority(below)
                && issued.is_signed_by(candidate, self.algorithms);
            is_issuer.then_some(issuer)
        })
    }
}

fn read<'c>(der: &'c CertificateDer<'_>) -> Result<Certificate<'c>, CertificateError> {
    Certificate::read(der).map_err(|_| CertificateError::BadEncoding)
}
