//! The cryptography for TLS. It comes from `ring`, except for the curve P-521, which `ring` lacks
//! and the crate `p521` provides.

use p521::SecretKey;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::{DerSignature, SigningKey, VerifyingKey};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::sign::public_key_to_spki;
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::sync::{Arc, LazyLock};

/// The crypto provider of this process, built once.
pub(super) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        #[expect(
            deprecated,
            reason = "only for lack of a post-quantum key exchange, which would need the large C library AWS-LC"
        )]
        let mut provider = ring::default_provider();
        let known = provider.signature_verification_algorithms;
        provider.signature_verification_algorithms = with_p521(&known);
        Arc::new(provider)
    });
    PROVIDER.clone()
}

/// ECDSA on P-521 with one of the digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum P521 {
    Sha256,
    Sha384,
    Sha512,
}

static P521_SHA256: &dyn SignatureVerificationAlgorithm = &P521::Sha256;
static P521_SHA384: &dyn SignatureVerificationAlgorithm = &P521::Sha384;
static P521_SHA512: &dyn SignatureVerificationAlgorithm = &P521::Sha512;

/// Adds P-521 to the signature algorithms. TLS 1.2 specifies only the digest, so a P-521 signature may be labelled with
/// the scheme of another curve.
fn with_p521(known: &WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    let all = known.all.iter().copied();
    let all: Vec<_> = all.chain([P521_SHA256, P521_SHA384, P521_SHA512]).collect();
    let mut mapping: Vec<_> = known
        .mapping
        .iter()
        .map(|(scheme, algorithms)| {
            let more: &[_] = match scheme {
                SignatureScheme::ECDSA_NISTP256_SHA256 => &[P521_SHA256],
                SignatureScheme::ECDSA_NISTP384_SHA384 => &[P521_SHA384],
                _ => &[],
            };
            (*scheme, leak([*algorithms, more].concat()))
        })
        .collect();
    mapping.push((
        SignatureScheme::ECDSA_NISTP521_SHA512,
        leak(vec![P521_SHA512]),
    ));
    WebPkiSupportedAlgorithms {
        all: leak(all),
        mapping: leak(mapping),
    }
}

/// Leaks a list, because `rustls` requires a `'static` lifetime.
fn leak<T>(list: Vec<T>) -> &'static [T] {
    Vec::leak(list)
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let digest = match self {
            Self::Sha256 => Sha256::digest(message).to_vec(),
            Self::Sha384 => Sha384::digest(message).to_vec(),
            Self::Sha512 => Sha512::digest(message).to_vec(),
        };
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = DerSignature::from_bytes(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(&digest, &signature)
            .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::Sha256 => alg_id::ECDSA_SHA256,
            Self::Sha384 => alg_id::ECDSA_SHA384,
            Self::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// A private key that can sign handshakes.
pub(super) fn signing_key(
    der: &PrivateKeyDer<'_>,
) -> Result<Arc<dyn rustls::sign::SigningKey>, Error> {
    ring::sign::any_supported_type(der).or_else(|err| {
        let secret = SecretKey::from_der(der.secret_der()).map_err(|_| err)?;
        Ok(Arc::new(P521Key(Arc::new(SigningKey::from(secret)))))
    })
}

#[derive(Debug, Clone)]
struct P521Key(Arc<SigningKey>);

impl rustls::sign::SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn rustls::sign::Signer>> {
        let scheme = rustls::sign::Signer::scheme(self);
        offered
            .contains(&scheme)
            .then(|| Box::new(self.clone()) as Box<_>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl rustls::sign::Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed: Result<DerSignature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|err| Error::General(err.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
