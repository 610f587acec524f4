//! Parses the parts of a certificate that verification needs, and checks each part by OpenSSL's rules.

use rustls::CertificateError;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls_pki_types::{SubjectPublicKeyInfoDer, UnixTime};
use webpki::RawPublicKeyEntity;
use x509_cert::der::asn1::{BitStringRef, ObjectIdentifier};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};
use x509_cert::der::{Decode, ErrorKind, Header, Reader, Result, SliceReader, Tag, TagNumber};
use x509_cert::ext::pkix::{
    BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName,
};
use x509_cert::{TbsCertificate, Version};

/// What a certificate is presented for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The certificate authenticates a server.
    Server,
    /// The certificate authenticates a client.
    Client,
}

impl Purpose {
    fn id(self) -> ObjectIdentifier {
        match self {
            Self::Server => ID_KP_SERVER_AUTH,
            Self::Client => ID_KP_CLIENT_AUTH,
        }
    }
}

/// The signed envelope of a certificate or revocation list: content, algorithm and signature.
pub(super) struct Signed<'a> {
    /// The bytes that the issuer signed.
    pub(super) content: &'a [u8],
    /// The signature's algorithm, without the outer tag, as `rustls` compares it.
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    /// Reads the DER form.
    pub(super) fn read(der: &'a [u8]) -> Result<Self> {
        let mut reader = SliceReader::new(der)?;
        Header::decode(&mut reader)?;
        let content = reader.tlv_bytes()?;
        let algorithm = Header::decode(&mut reader)?;
        let algorithm = reader.read_slice(algorithm.length())?;
        let signature = BitStringRef::decode(&mut reader)?.as_bytes();
        let no_bytes = ErrorKind::Value {
            tag: Tag::BitString,
        };
        Ok(Self {
            content,
            algorithm,
            signature: signature.ok_or(no_bytes)?,
        })
    }

    /// Whether the owner of the certificate `issuer`, in DER form, made the signature.
    pub(super) fn is_by(&self, issuer: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let Ok(key) = public_key(issuer) else {
            return false;
        };
        let Ok(key) = RawPublicKeyEntity::try_from(&key) else {
            return false;
        };
        let mut fitting = algorithms
            .all
            .iter()
            .filter(|algorithm| algorithm.signature_alg_id().as_ref() == self.algorithm);
        fitting.any(|algorithm| {
            key.verify_signature(*algorithm, self.content, self.signature)
                .is_ok()
        })
    }
}

/// A parsed X.509 certificate.
pub(super) struct Certificate<'a> {
    pub(super) fields: TbsCertificate,
    signed: Signed<'a>,
}

impl<'a> Certificate<'a> {
    /// Reads the DER form.
    pub(super) fn read(der: &'a [u8]) -> Result<Self> {
        let signed = Signed::read(der)?;
        Ok(Self {
            fields: TbsCertificate::from_der(signed.content)?,
            signed,
        })
    }

    /// The certificate's `notBefore` and `notAfter`, in seconds since 1970.
    pub(super) fn validity(&self) -> (u64, u64) {
        let validity = self.fields.validity();
        (
            validity.not_before.to_unix_duration().as_secs(),
            validity.not_after.to_unix_duration().as_secs(),
        )
    }

    /// Checks that the certificate is valid at `now`.
    pub(super) fn check_validity(
        &self,
        now: UnixTime,
    ) -> std::result::Result<(), CertificateError> {
        let (begin, end) = self.validity();
        if now.as_secs() < begin {
            Err(CertificateError::NotValidYet)
        } else if now.as_secs() > end {
            Err(CertificateError::Expired)
        } else {
            Ok(())
        }
    }

    /// Whether this module supports all critical extensions of the certificate. Name constraints are not supported.
    pub(super) fn is_understood(&self) -> bool {
        let known = [
            BasicConstraints::OID,
            ExtendedKeyUsage::OID,
            KeyUsage::OID,
            SubjectAltName::OID,
        ];
        let mut extensions = self.fields.extensions().into_iter().flatten();
        extensions.all(|extension| {
            let demands = extension.critical || extension.extn_id == NameConstraints::OID;
            !demands || known.contains(&extension.extn_id)
        })
    }

    /// Whether the key usage extensions allow the certificate for `purpose`. Without those extensions, any use is
    /// allowed.
    pub(super) fn serves(&self, purpose: Purpose) -> bool {
        let by_usage = match self.fields.get_extension::<KeyUsage>() {
            Ok(None) => true,
            Ok(Some((_, usage))) => {
                usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()
            }
            Err(_) => false,
        };
        let by_purpose = match self.fields.get_extension::<ExtendedKeyUsage>() {
            Ok(None) => true,
            Ok(Some((_, purposes))) => purposes.0.contains(&purpose.id()),
            Err(_) => false,
        };
        by_usage && by_purpose
    }

    /// Whether the certificate may act as a CA with `below` intermediate CAs under it. Version 1 has no CA flag, so a
    /// self-issued certificate counts as a CA.
    pub(super) fn is_authority(&self, below: usize) -> bool {
        if self.fields.version() == Version::V1 {
            return self.fields.issuer() == self.fields.subject();
        }
        let by_usage = match self.fields.get_extension::<KeyUsage>() {
            Ok(None) => true,
            Ok(Some((_, usage))) => usage.key_cert_sign(),
            Err(_) => false,
        };
        let by_constraints = match self.fields.get_extension::<BasicConstraints>() {
            Ok(Some((_, constraints))) => {
                let longest = constraints
                    .path_len_constraint
                    .map_or(usize::MAX, usize::from);
                constraints.ca && below <= longest
            }
            Ok(None) | Err(_) => false,
        };
        by_usage && by_constraints
    }

    /// Whether the owner of `issuer`, in DER form, signed this certificate.
    pub(super) fn is_signed_by(
        &self,
        issuer: &[u8],
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        self.signed.is_by(issuer, algorithms)
    }
}

/// Extracts the public key without parsing the other fields, so that any certificate works when verification is off.
pub(super) fn public_key(der: &[u8]) -> Result<SubjectPublicKeyInfoDer<'_>> {
    const VERSION: Tag = Tag::ContextSpecific {
        constructed: true,
        number: TagNumber(0),
    };
    let mut reader = SliceReader::new(der)?;
    Header::decode(&mut reader)?;
    Header::decode(&mut reader)?;
    if Tag::peek(&reader)? == VERSION {
        reader.tlv_bytes()?;
    }
    // Skip serial number, algorithm, issuer, validity and subject.
    for _ in 0..5 {
        reader.tlv_bytes()?;
    }
    Ok(reader.tlv_bytes()?.into())
}

/// `notBefore` and `notAfter` in seconds since 1970; `None` when the bytes are not a certificate.
pub fn validity(der: &[u8]) -> Option<(u64, u64)> {
    Some(Certificate::read(der).ok()?.validity())
}
