//! The authorities in this host's `ca.crt`, and its certificates.

use super::change::Change;
use crate::error::{CtlResult, says};
use crate::proxy::{self, HAPROXY_CFG, HAPROXY_UNIT, RUN_DIR};
use crate::setup::authority::Certificate;
use crate::setup::files::{self, Access};
use crate::setup::host::{self, AUTHORITY, SERVER_CERTIFICATE, systemd};
use crate::setup::renewal;
use std::path::Path;

/// How a certificate ends in a PEM file.
const END: &str = "-----END CERTIFICATE-----";

/// Whether `ca.crt` has this authority.
pub fn has(authority: &str) -> CtlResult<bool> {
    let trusted = files::read_if_there(AUTHORITY)?;
    let trusted = trusted
        .map(|pem| Certificate::all_from_pem(&pem))
        .transpose()?;
    Ok(trusted
        .unwrap_or_default()
        .contains(&Certificate::from_pem(authority)?))
}

/// Whether this authority has signed the installed server certificate.
pub fn is_in_use(authority: &str) -> CtlResult<bool> {
    let own = Certificate::from_pem(&files::read(SERVER_CERTIFICATE)?)?;
    Ok(own.is_signed_by(&Certificate::from_pem(authority)?))
}

/// Puts an authority first, where `add` and `replace` expect the one that signs.
pub fn add(authority: &str) -> CtlResult<()> {
    let others = without(&files::read(AUTHORITY)?, authority)?;
    put(&format!("{authority}{others}"))
}

/// Removes an authority.
pub fn remove(authority: &str) -> CtlResult<()> {
    put(&without(&files::read(AUTHORITY)?, authority)?)
}

fn put(trusted: &str) -> CtlResult<()> {
    files::put(AUTHORITY, trusted, Access::PUBLIC)?;
    renewal::reload()
}

/// These certificates without one. Others that the owner has added stay.
fn without(trusted: &str, authority: &str) -> CtlResult<String> {
    let authority = Certificate::from_pem(authority)?;
    let parts = trusted.split_inclusive(END).map(str::trim);
    let stays = |part: &&str| {
        !part.is_empty() && Certificate::from_pem(part).ok().as_ref() != Some(&authority)
    };
    Ok(parts.filter(stays).flat_map(|part| [part, "\n"]).collect())
}

/// Waits until the follower has given `ca.crt` to HAProxy.
pub async fn until_haproxy_has_it() -> CtlResult<()> {
    if !systemd::runs(HAPROXY_UNIT.name)? {
        return Ok(());
    }
    let loaded = proxy::until_authorities_loaded(Path::new(HAPROXY_CFG), Path::new(RUN_DIR));
    loaded.await.or_else(|why| {
        says(
            why,
            "see `journalctl -u garden-follow`. If haproxy.cfg is your own, reload HAProxy. Then repeat the command",
        )
    })
}

/// Installs the new certificates, and keeps `ca.crt`.
pub fn use_new_certificates(change: &Change) -> CtlResult<()> {
    let mut certs = change.certs.clone();
    certs.insert(String::from("ca.crt"), files::read(AUTHORITY)?);
    if !host::has_certs(&certs) {
        renewal::owe_reload()?;
        host::put_certs(&certs)?;
    }
    renewal::reload_if_owed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::authority::Authority;

    #[test]
    fn only_the_named_authority_is_removed() {
        let [a, b, c] = [(); 3].map(|()| Authority::generate().expect("made").pem);
        let trusted = format!("{a}{}\n# ours\n{c}", b.replace('\n', "\r\n"));
        assert_eq!(
            without(&trusted, &b).expect("read"),
            format!("{a}# ours\n{c}")
        );
    }
}
