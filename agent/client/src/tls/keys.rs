//! Certificates and private keys from PEM files, in the forms that OpenSSL writes.

use super::TlsError;
use super::certificate::public_key;
use super::provider::signing_key;
use base64::Engine as _;
use garden_config::secret::Secret;
use pkcs8::{EncryptedPrivateKeyInfoRef, pkcs5};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

/// Loads a certificate chain and its private key; without `key_file`, both are in one file. This function checks that
/// they match, because the check in `rustls` rejects some certificates that peers accept.
pub(super) fn certified_key(
    certificate_file: &Path,
    key_file: Option<&Path>,
    password: Option<&Secret>,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates(certificate_file)?;
    let key_file = key_file.unwrap_or(certificate_file);
    let key = signing_key(&private_key(key_file, password)?)
        .map_err(|err| unreadable("private key", key_file, err))?;
    let certified = chain.first().and_then(|leaf| public_key(leaf).ok());
    let differ = |(one, other)| one != other;
    if key.public_key().zip(certified).is_some_and(differ) {
        return Err(TlsError::OtherKey {
            certificate: certificate_file.to_owned(),
            key: key_file.to_owned(),
        });
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Whether a file holds a private key, encrypted or not.
pub(super) fn holds_key(path: &Path) -> bool {
    std::fs::read(path).is_ok_and(|pem| String::from_utf8_lossy(&pem).contains("PRIVATE KEY-----"))
}

fn unreadable(what: &'static str, path: &Path, problem: impl ToString) -> TlsError {
    TlsError::Pem {
        what,
        path: path.to_owned(),
        problem: problem.to_string(),
    }
}

/// The certificates of a file.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let what = "certificates";
    let found: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .map_err(|err| unreadable(what, path, err))?;
    if found.is_empty() {
        Err(unreadable(what, path, "the file contains none"))
    } else {
        Ok(found)
    }
}

/// Loads the trusted CA certificates from a file, or from all certificate files in a directory.
pub(super) fn anchors(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    if !path.is_dir() {
        return certificates(path);
    }
    let what = "certificates";
    let entries = std::fs::read_dir(path).map_err(|err| unreadable(what, path, err))?;
    let mut found = Vec::new();
    for entry in entries.flatten() {
        found.extend(certificates(&entry.path()).unwrap_or_default());
    }
    if found.is_empty() {
        Err(unreadable(
            what,
            path,
            "no file in the directory contains a certificate",
        ))
    } else {
        Ok(found)
    }
}

fn private_key(path: &Path, password: Option<&Secret>) -> Result<PrivateKeyDer<'static>, TlsError> {
    let pem = std::fs::read(path).map_err(|err| unreadable("private key", path, err))?;
    let text = String::from_utf8_lossy(&pem);
    let encrypted = section(&text, "ENCRYPTED PRIVATE KEY");
    let failed = |problem: String| TlsError::EncryptedKey {
        path: path.to_owned(),
        problem,
    };
    if encrypted.is_none() && !text.contains("\nProc-Type: 4,ENCRYPTED") {
        return PrivateKeyDer::from_pem_slice(&pem).map_err(|err| match err {
            rustls_pki_types::pem::Error::NoItemsFound => {
                unreadable("private key", path, "the file contains none")
            }
            err => unreadable("private key", path, err),
        });
    }
    let password = password.ok_or_else(|| failed(String::from("no password is configured")))?;
    if let Some(der) = encrypted
        && let Some(decrypted) = decrypt(&der, password)
    {
        return decrypted.map_err(failed);
    }
    let pem = decrypt_by_program(path, password).map_err(failed)?;
    PrivateKeyDer::from_pem_slice(&pem).map_err(|err| unreadable("private key", path, err))
}

/// The decoded content of the first PEM section with this name.
fn section(pem: &str, name: &str) -> Option<Vec<u8>> {
    let (_, rest) = pem.split_once(&format!("-----BEGIN {name}-----"))?;
    let (body, _) = rest.split_once("-----END ")?;
    let body: String = body.split_whitespace().collect();
    base64::engine::general_purpose::STANDARD.decode(body).ok()
}

/// Decrypts a key in the form of PKCS #8; `None` when its cipher is too old for the crates of this program.
fn decrypt(der: &[u8], password: &Secret) -> Option<Result<PrivateKeyDer<'static>, String>> {
    use pkcs5::Error::{AlgorithmParametersInvalid, NoPbes1CryptSupport, UnsupportedAlgorithm};
    let info = EncryptedPrivateKeyInfoRef::try_from(der).ok()?;
    match info.decrypt(password.reveal()) {
        Ok(key) => {
            let key = PrivatePkcs8KeyDer::from(key.as_bytes().to_vec());
            Some(Ok(PrivateKeyDer::Pkcs8(key)))
        }
        Err(pkcs8::Error::EncryptedPrivateKey(
            AlgorithmParametersInvalid { .. } | NoPbes1CryptSupport | UnsupportedAlgorithm { .. },
        )) => None,
        Err(_) => Some(Err(String::from("the password is wrong"))),
    }
}

/// Decrypts a key in a legacy format with the `openssl` program. The password goes through a pipe, so that it shows in
/// no process list.
fn decrypt_by_program(path: &Path, password: &Secret) -> Result<Vec<u8>, String> {
    let missing = |err| {
        format!(
            "the key's format needs the program openssl, which cannot be run ({err}); \
             `openssl pkcs8 -topk8 -in KEY -out NEWKEY` converts the key to a supported format"
        )
    };
    let mut child = Command::new("openssl")
        .args(["pkey", "-passin", "stdin", "-in"])
        .arg(path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(missing)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A write error is ignored: if `openssl` does not read the password, its exit status reports the failure.
        let _ = writeln!(stdin, "{}", password.reveal());
    }
    let output = child.wait_with_output().map_err(|err| err.to_string())?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        let text = String::from_utf8_lossy(&output.stderr);
        Err(text.lines().next().unwrap_or("no message").to_owned())
    }
}
