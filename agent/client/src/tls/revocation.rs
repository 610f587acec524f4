//! Certificate revocation lists (CRLs), with libpq's rules: if CRLs are configured, each certificate in the server's
//! chain needs a current CRL from its issuer, and must not be on it. `webpki` cannot be used, because it rejects
//! version 1 CRLs and certificates, which OpenSSL writes by default.

use super::certificate::{Certificate, Signed};
use super::chain::{AUTHORITIES_MAX, SENT_MAX, Trusted};
use rustls::CertificateError;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use std::path::{Path, PathBuf};
use x509_cert::crl::RevokedCert;
use x509_cert::der::{self, Decode, Header, Reader, SliceReader};
use x509_cert::name::Name;
use x509_cert::time::Time;

/// The certificate revocation lists for a connection, in DER form.
pub(super) type Lists = Vec<CertificateRevocationListDer<'static>>;

/// Where the revocation lists are: libpq's `sslcrl` and `sslcrldir`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationFiles {
    /// A PEM file with revocation lists. If it cannot be read, revocation is not checked, as in libpq.
    pub file: Option<PathBuf>,
    /// A directory that `openssl rehash` has prepared.
    pub directory: Option<PathBuf>,
}

impl RevocationFiles {
    /// Reads the lists; `None` if certificates are not to be checked.
    pub(super) fn read(&self) -> Option<Lists> {
        let mut lists = match &self.file {
            Some(file) => of_file(file)?,
            None => self.directory.as_ref().map(|_| Vec::new())?,
        };
        // Skip unreadable lists in the directory. A certificate whose issuer then has no list is refused.
        let entries = self.directory.iter().flat_map(std::fs::read_dir).flatten();
        let paths = entries.flatten().map(|entry| entry.path());
        for path in paths.filter(|path| is_hashed(path)) {
            lists.extend(of_file(&path).unwrap_or_default());
        }
        Some(lists)
    }
}

/// OpenSSL finds the lists of a directory only under names such as `5d30f3c5.r0`.
fn is_hashed(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    let number = extension.and_then(|extension| extension.strip_prefix('r'));
    number.is_some_and(|number| number.parse::<u32>().is_ok())
}

fn of_file(path: &Path) -> Option<Lists> {
    let lists = CertificateRevocationListDer::pem_file_iter(path).ok()?;
    let lists: Lists = lists.map_while(Result::ok).collect();
    (!lists.is_empty()).then_some(lists)
}

/// A parsed certificate revocation list (RFC 5280, section 5.1).
struct List<'a> {
    signed: Signed<'a>,
    issuer: Name,
    this_update: Time,
    next_update: Option<Time>,
    revoked: Vec<RevokedCert>,
}

impl<'a> List<'a> {
    fn read(bytes: &'a [u8]) -> der::Result<Self> {
        let signed = Signed::read(bytes)?;
        let mut reader = SliceReader::new(signed.content)?;
        Header::decode(&mut reader)?;
        let _version = Option::<u8>::decode(&mut reader)?;
        let _algorithm = reader.tlv_bytes()?;
        Ok(Self {
            issuer: Name::decode(&mut reader)?,
            this_update: Time::decode(&mut reader)?,
            next_update: Option::<Time>::decode(&mut reader)?,
            revoked: Option::<Vec<RevokedCert>>::decode(&mut reader)?.unwrap_or_default(),
            signed,
        })
    }

    /// Whether the revocation list is valid at `now`, in seconds since 1970.
    fn is_current(&self, now: u64) -> bool {
        let seconds = |time: Time| time.to_unix_duration().as_secs();
        seconds(self.this_update) <= now && self.next_update.is_none_or(|end| now <= seconds(end))
    }
}

/// Checks that no certificate from `leaf` up to the root is revoked. The chain itself must already be verified.
pub(super) fn check(
    trusted: &Trusted<'_>,
    lists: &Lists,
    leaf: &CertificateDer<'_>,
    sent: &[CertificateDer<'_>],
) -> Result<(), CertificateError> {
    let lists: Vec<List<'_>> = lists
        .iter()
        .filter_map(|der| List::read(der).ok())
        .collect();
    let anchors = trusted.anchors.iter().map(|der| der.as_ref());
    let sent = sent.iter().take(SENT_MAX).map(|der| der.as_ref());
    let candidates: Vec<&[u8]> = anchors.chain(sent).collect();
    let mut current: &[u8] = leaf.as_ref();
    // Add two for the leaf and the root.
    for _ in 0..AUTHORITIES_MAX + 2 {
        let certificate = Certificate::read(current).map_err(|_| CertificateError::BadEncoding)?;
        let issuer = candidates.iter().copied().find(|candidate| {
            Certificate::read(candidate)
                .is_ok_and(|issuer| issuer.fields.subject() == certificate.fields.issuer())
                && certificate.is_signed_by(candidate, trusted.algorithms)
        });
        if let Some(issuer) = issuer {
            check_one(trusted, &lists, &certificate, issuer)?;
        }
        match issuer {
            Some(issuer) if issuer != current => current = issuer,
            _ if trusted.anchors.iter().any(|der| der.as_ref() == current) => return Ok(()),
            _ => break,
        }
    }
    Err(CertificateError::UnknownIssuer)
}

fn check_one(
    trusted: &Trusted<'_>,
    lists: &[List<'_>],
    certificate: &Certificate<'_>,
    issuer: &[u8],
) -> Result<(), CertificateError> {
    let mut verdict = Err(CertificateError::UnknownRevocationStatus);
    let of_issuer = lists.iter().filter(|list| {
        list.issuer == *certificate.fields.issuer() && list.signed.is_by(issuer, trusted.algorithms)
    });
    for list in of_issuer {
        let serial = certificate.fields.serial_number();
        if !list.is_current(trusted.now.as_secs()) {
            verdict = verdict.or(Err(CertificateError::ExpiredRevocationList));
        } else if list
            .revoked
            .iter()
            .any(|entry| entry.serial_number == *serial)
        {
            return Err(CertificateError::Revoked);
        } else {
            verdict = Ok(());
        }
    }
    verdict
}
