//! Whether a kept directory has the secrets that its cluster has used last. A copy from before `rotate` has not.

use super::authority::{Certificate, fingerprint, is_random};
use super::host::CERTS;
use crate::error::{CtlResult, says};
use garden_backup::contents::{Contents, SecretsInUse};
use garden_config::AgentConfig;
use std::io::{self, ErrorKind};
use std::path::Path;

/// What a leader records in the repository. It reads a file, so it can block.
///
/// The certificate is the one for etcd, because the owner may give applications a `server.crt` of another authority.
///
/// # Errors
/// When the installed certificate cannot be read.
pub fn secrets_in_use(config: &AgentConfig) -> io::Result<SecretsInUse> {
    let installed = Path::new(CERTS).join("client.crt");
    let file = config.etcd.cert.as_ref().filter(|file| **file == installed);
    let text = file.map(std::fs::read_to_string).transpose()?;
    let password = config.postgresql.superuser.password.as_ref();
    describe(text.as_deref(), password.map(|it| it.reveal()))
}

fn describe(pem: Option<&str>, password: Option<&str>) -> io::Result<SecretsInUse> {
    const MARKS: [&str; 2] = ["-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"];
    // The file may have the key, too.
    let body = pem.and_then(|pem| pem.split_once(MARKS[0])?.1.split_once(MARKS[1]));
    if pem.is_some() && body.is_none() {
        return Err(io::Error::new(
            ErrorKind::InvalidData,
            "the file has no certificate",
        ));
    }
    Ok(SecretsInUse {
        certificate: body.map(|(body, _)| MARKS.join(body)),
        password: password.filter(|text| is_random(text)).map(fingerprint),
    })
}

/// Fails if the cluster has replaced this `ca.crt` or this password of the superuser.
pub fn must_be_current(
    contents: &Contents,
    authorities: &str,
    password: Option<&str>,
) -> CtlResult<()> {
    let Some(used) = contents.settings.as_ref().map(|it| &it.secrets) else {
        return Ok(());
    };
    let authorities = Certificate::all_from_pem(authorities)?;
    let certificate = used
        .certificate
        .as_deref()
        .map(Certificate::from_pem)
        .transpose()?;
    let what = if certificate.is_some_and(|own| !authorities.iter().any(|it| own.is_signed_by(it)))
    {
        "certificate authority"
    } else if used.password.is_some() && used.password != password.map(fingerprint) {
        "password of the superuser"
    } else {
        return Ok(());
    };
    says(
        format!("the kept directory is outdated: the cluster has last used another {what}"),
        "nothing was changed. Use the present copy of the directory. Without one, `gardenctl rotate save` writes it on a \
         host of the cluster, and `gardenctl init --passphrase-file` restores with new secrets",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::authority::{Authority, HOST_DAYS, secret, server_names};
    use crate::setup::names;
    use garden_backup::contents::StoredSettings;

    #[test]
    fn a_replaced_authority_or_password_is_refused_and_no_secret_is_recorded() {
        let [present, former] = [(); 2].map(|()| Authority::generate().expect("made"));
        let [new, old] = [(); 2].map(|()| secret().expect("made"));
        let hosts = names::list("a=10.0.0.1").expect("a host");
        let certs = present.issue(&hosts[0], &server_names(&hosts, []), HOST_DAYS);
        let certs = certs.expect("issued");
        let with_key = format!("{}{}", certs["client.key"], certs["client.crt"]);
        let secrets = describe(Some(&with_key), Some(&new)).expect("read");
        let recorded = format!("{secrets:?}");
        assert!(!recorded.contains("PRIVATE KEY") && !recorded.contains(&new));
        assert_eq!(
            describe(None, Some("chosen")).ok(),
            Some(SecretsInUse::default())
        );
        assert!(describe(Some(""), Some(&new)).is_err());
        let settings = Some(StoredSettings {
            secrets,
            ..StoredSettings::default()
        });
        let contents = Contents {
            settings,
            ..Contents::default()
        };
        let passes =
            |ca: &Authority, password| must_be_current(&contents, &ca.pem, Some(password)).is_ok();
        assert!(passes(&present, &new));
        assert!(!passes(&former, &new) && !passes(&present, &old));
    }
}
